//! Leases of many messages on their way from the sidecar to a broker, both real, over TCP: how many requests they cost,
//! as the broker counts them.

mod acks;
mod callers;
mod cut;
mod gates;
mod grpc;
mod mixed;
mod rig;
mod switches;
