//! Permissions guard the data: every remoting request and console action, with users who lack one
//! right. The sidecar's suite does the same for gRPC, in `grpc/access.rs`.

mod audit;
mod body_tags;
mod decisions;
mod http;
mod logins;
pub(crate) mod managed;
mod origins;
mod pulled_queues;
mod repeats;
mod results;
mod rig;
mod teams;
mod walk;
