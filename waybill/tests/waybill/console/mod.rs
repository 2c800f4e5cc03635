//! The console over HTTP, and `waybill top`. tests/conformance/console runs the console in a browser.

mod access;
mod actions;
mod base_path;
mod dead_letters;
mod on_call;
mod pages;
mod previews;
mod queue_changes;
mod queues;
pub(crate) mod rig;
mod schedules;
mod traps;
mod waiting;
