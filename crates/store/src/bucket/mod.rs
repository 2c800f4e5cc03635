//! Object stores: the requests that a log or a backup makes, and who answers them.

pub(crate) mod interface;
pub(crate) mod memory;
pub(crate) mod open;
pub(crate) mod prefixes;
pub(crate) mod runtime;

// The client for real buckets.
pub(crate) mod client;
mod dialect;
mod errors;
mod http;
pub(crate) mod options;

// Its credentials.
mod credentials;
mod identity;
mod roles;

// Its connection to each API.
mod azure;
mod azure_remover;
mod connect;
mod connection;
mod google;
mod s3;

// The client for a database.
mod postgres;
