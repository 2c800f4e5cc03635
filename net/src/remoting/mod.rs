//! Both ends of a connection that speaks RocketMQ's remoting protocol.

pub mod client;
mod incoming;
mod transport;

pub use self::{
    incoming::{FromBrokers, OnRequest},
    transport::{Transport, TransportError},
};
