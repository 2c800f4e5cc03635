//! The administrative requests to Waybill's and Apache's brokers, without I/O.
//!
//! Each function returns a [`Request`]: a command, and the way to read its response. A program
//! sends it over its own connection, with its own timeouts, and words the [`Error`] for its users.
#![forbid(unsafe_code)]

pub mod cluster;
pub mod config;
pub mod drain;
pub mod groups;
pub mod jobs;
pub mod leases;
pub mod logs;
pub mod messages;
pub mod offsets;
mod pages;
pub mod queues;
mod request;
pub mod schedules;
pub mod search;
pub mod status;
pub mod topics;
pub mod views;

pub use pages::{PAGES_MAX, Page, collect};
pub use request::{Error, Request, code_name};
