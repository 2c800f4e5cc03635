//! The receipt manager: its pure core and its driver.

mod cases;
mod common;
mod driver;
mod leave;
mod model;
mod overload;
mod races;
mod rules;
