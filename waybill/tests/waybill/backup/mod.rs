//! `waybill backup` with a directory. `tests/conformance/objects` checks it with a bucket.

mod late_listing;
mod reading;
mod repository;
mod rig;
mod under_load;
