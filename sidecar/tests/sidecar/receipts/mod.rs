//! The receipt manager: its pure core and its driver.

mod adoption;
mod buffer_time;
mod cases;
mod common;
mod driver;
mod isolation;
mod model;
mod overload;
mod races;
mod release;
mod rules;
mod stuck;
