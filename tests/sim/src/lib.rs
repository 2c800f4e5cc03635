//! Deterministic simulation: the real broker and the real sidecar under simulated time, network and
//! disk. See `tests/sim/README.md`.

pub mod apache_handles;
pub mod audit;
pub mod broker;
pub mod client;
pub mod clock;
mod cluster;
pub mod disk;
pub mod entropy;
pub mod expectations;
pub mod faults;
mod homes;
mod job_life;
mod joins;
pub mod known_bugs;
mod lite;
pub mod mixes;
pub mod net;
mod objects;
mod outages;
pub mod plan;
mod reasons;
pub mod report;
mod reports;
pub mod rng;
pub mod run;
mod schedules;
pub mod scripts;
pub mod sidecar;
pub mod sim;
mod stored;
mod tap;
pub mod transport;
