//! Both ends of a connection that speaks RocketMQ's remoting protocol.

mod channel;
pub mod client;
pub mod cluster;
pub mod decisions;
mod frames;
mod incoming;
mod memory;
mod patient;
pub mod route_memory;
pub mod server;
mod signing;
mod transport;

pub use self::{
    incoming::{IncomingRequests, OnRequest},
    patient::PatientTransport,
    signing::SigningTransport,
    transport::{Transport, TransportError},
};
