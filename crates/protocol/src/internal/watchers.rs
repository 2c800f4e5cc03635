//! The fields with which sidecars ask a broker to wake one of them for a job, and not all.
//!
//! Other senders of NOTIFICATION name no watcher, and other brokers ignore the fields.

use crate::remoting::Command;

/// Ext field of NOTIFICATION and of a pop: a random number that stands for the sidecar.
///
/// A response to NOTIFICATION has it if the broker keeps a line of watchers.
pub const WATCHER: &str = "watcher";
const PURPOSE: &str = "purpose";
const RANK: &str = "rank";
const SCALED_RANK: &str = "scaledRank";

/// The claim of a waiting worker to the next job. The lowest number goes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rank {
    /// In a group that spreads its jobs over the workers.
    pub plain: i32,
    /// In a scaled group, which fills its busy workers so that other pods can leave.
    pub scaled: i32,
}

impl Rank {
    /// Returns the number that counts in a group.
    #[must_use]
    pub fn in_group(self, is_scaled: bool) -> i32 {
        if is_scaled { self.scaled } else { self.plain }
    }
}

/// What a watcher's NOTIFICATION asks for. Only a watch waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To wait in line until it is this sidecar's turn for a job.
    Watch(Rank),
    /// To change the rank of the watch that waits.
    Rerank(Rank),
    /// To wake another sidecar, because this one was woken and has no free worker.
    Pass,
}

/// The part of a NOTIFICATION that is about the line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatcherRequest {
    /// The value of [`WATCHER`].
    pub watcher: u64,
    /// What it asks for.
    pub purpose: Purpose,
}

impl WatcherRequest {
    /// Reads the fields. Returns `None` if one is missing or invalid.
    #[must_use]
    pub fn of(request: &Command) -> Option<Self> {
        let number = |name: &str| request.ext.get(name)?.parse::<i32>().ok();
        let rank = || Some(Rank { plain: number(RANK)?, scaled: number(SCALED_RANK)? });
        let purpose = match request.ext.get(PURPOSE)? {
            "watch" => Purpose::Watch(rank()?),
            "rerank" => Purpose::Rerank(rank()?),
            "pass" => Purpose::Pass,
            _ => return None,
        };
        Some(Self { watcher: request.ext.get(WATCHER)?.parse().ok()?, purpose })
    }

    /// Writes the fields.
    pub fn add_to(self, request: &mut Command) {
        let word = match self.purpose {
            Purpose::Watch(_) => "watch",
            Purpose::Rerank(_) => "rerank",
            Purpose::Pass => "pass",
        };
        request.ext.set_number(WATCHER, self.watcher);
        request.ext.set(PURPOSE, word);
        if let Purpose::Watch(rank) | Purpose::Rerank(rank) = self.purpose {
            request.ext.set_number(RANK, rank.plain);
            request.ext.set_number(SCALED_RANK, rank.scaled);
        }
    }
}
