//! Damage on a volume: finding out what is lost, and saving the rest.
//!
//! ```text
//! layout    the intact and damaged parts of one segment (pure)
//! survey    the layouts of all files, up to the confirmed end
//! mend      turns a damaged segment into a valid one with the same positions (pure)
//! displaced the copies of moved messages, and which of those messages are lost
//! tally     the messages that the mended log lacks
//! inspect   all of that for `waybill store check`
//! findings  the result of that check
//! replay    the surviving rows, for their owner to judge
//! repair    builds the new store, and swaps it in
//! ```

mod displaced;
pub(crate) mod findings;
pub(crate) mod inspect;
pub(crate) mod layout;
mod mend;
pub(crate) mod repair;
pub(crate) mod replay;
mod survey;
mod tally;
