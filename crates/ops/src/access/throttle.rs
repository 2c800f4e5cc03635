//! Slows down the guessing of secret keys. Time is an argument.
//!
//! Failures count per address and name, so that users behind one proxy do not lock each other out.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Failures allowed in a row.
const BURST: u32 = 10;
/// The time in which one failure is forgiven.
const INTERVAL: Duration = Duration::from_secs(6);
const ENTRIES_MAX: usize = 4_096;

/// The recent failures to sign in.
#[derive(Default)]
pub struct Throttle {
    hasher: RandomState,
    /// The time at which all failures are forgiven, by the hash of address and name.
    forgiven_at: Mutex<HashMap<u64, Instant>>,
}

impl Throttle {
    /// Records a sign-in, or returns the time to wait. A valid one waits too, or it would show.
    ///
    /// # Errors
    /// The name has failed too often from this address.
    pub fn attempt(
        &self,
        now: Instant,
        peer: IpAddr,
        name: &str,
        is_valid: bool,
    ) -> Result<(), Duration> {
        let network = match peer {
            IpAddr::V4(_) => peer,
            // One host usually has a whole /64.
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
        };
        let key = self.hasher.hash_one((network, name));
        let mut table = self.forgiven_at.lock();
        let debt = table.get(&key).map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        let wait = debt.saturating_sub(INTERVAL * (BURST - 1));
        if !wait.is_zero() {
            return Err(wait);
        }
        if !is_valid {
            // Dropping the smallest debt keeps a flood of other names from clearing a large one.
            if table.len() >= ENTRIES_MAX
                && let Some((&least, _)) = table.iter().min_by_key(|(_, at)| **at)
            {
                table.remove(&least);
            }
            table.insert(key, now + debt + INTERVAL);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_failures_pause_one_name_in_one_network() {
        let (throttle, now) = (Throttle::default(), Instant::now());
        let [peer, neighbour, stranger] =
            ["fd00::1", "fd00::2", "fd01::1"].map(|ip| ip.parse().unwrap());
        for _ in 0..BURST {
            assert_eq!(throttle.attempt(now, peer, "root", true), Ok(()));
            assert_eq!(throttle.attempt(now, peer, "root", false), Ok(()));
        }
        for name in 0..ENTRIES_MAX + 10 {
            assert_eq!(throttle.attempt(now, peer, &name.to_string(), false), Ok(()));
        }
        assert_eq!(throttle.forgiven_at.lock().len(), ENTRIES_MAX);
        assert_eq!(throttle.attempt(now, neighbour, "root", true), Err(INTERVAL));
        assert_eq!(throttle.attempt(now, stranger, "root", true), Ok(()));
        assert_eq!(throttle.attempt(now + INTERVAL, peer, "root", false), Ok(()));
        assert_eq!(throttle.attempt(now + INTERVAL, peer, "root", false), Err(INTERVAL));
    }
}
