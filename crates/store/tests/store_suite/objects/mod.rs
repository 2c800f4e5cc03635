//! The log in an object store.

mod cache;
mod damage;
mod disk;
mod faults;
mod identity;
mod keys;
mod pace;
mod postgres;
mod proof;
mod repair;
mod rig;
pub(crate) mod second_run;
mod takeover;
mod troubles;
