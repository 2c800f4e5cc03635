//! The subcommands that administer a broker or handle single messages.

pub(crate) mod backup;
pub(crate) mod broker;
pub(crate) mod config;
mod consent;
pub(crate) mod context;
mod deduplication;
pub(crate) mod group;
pub(crate) mod import;
pub(crate) mod job;
pub(crate) mod lease;
pub(crate) mod message;
pub(crate) mod queue;
pub(crate) mod retention;
pub(crate) mod schedule;
pub(crate) mod store;
pub(crate) mod topic;

use crate::broker::Address;

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    address: Address,
    /// Include the broker's system entries
    #[arg(long)]
    all: bool,
}
