//! The queue locks of orderly consumers. Pure: time is an argument.
//!
//! A lock outlives its owner's connection, because the owner may still be working in the queue.

use std::collections::BTreeMap;

use crate::limits;

/// Lifetime of a lock, as in Apache's broker. Clients renew every 20 s and trust a lock for 30 s.
const LOCK_MS: i64 = 60_000;

/// Group id, topic and queue.
pub(crate) type LockKey = (u32, String, i32);

#[derive(Debug)]
struct QueueLock {
    owner: String,
    until_ms: i64,
}

#[derive(Debug, Default)]
pub(crate) struct QueueLocks(BTreeMap<LockKey, QueueLock>);

impl QueueLocks {
    /// Takes or renews a lock. Returns whether `client` now owns it.
    pub(crate) fn lock(&mut self, now_ms: i64, key: LockKey, client: &str) -> bool {
        let granted = match self.0.get(&key) {
            Some(lock) => lock.owner == client || lock.until_ms <= now_ms,
            None => self.0.len() < limits::QUEUE_LOCKS_MAX,
        };
        if granted {
            self.0.insert(key, QueueLock { owner: client.to_owned(), until_ms: now_ms + LOCK_MS });
        }
        granted
    }

    /// Releases a lock if `client` owns it. Returns whether it did.
    pub(crate) fn unlock(&mut self, key: &LockKey, client: &str) -> bool {
        self.0.get(key).is_some_and(|lock| lock.owner == client) && self.0.remove(key).is_some()
    }

    /// Returns whether the group has an orderly consumer.
    pub(crate) fn has_any(&self, group: u32) -> bool {
        self.0.range((group, String::new(), 0)..).next().is_some_and(|(key, _)| key.0 == group)
    }

    pub(crate) fn expire(&mut self, now_ms: i64) {
        self.0.retain(|_, lock| lock.until_ms > now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_the_limit_locks_are_renewed_and_no_new_one_is_granted() {
        let (mut locks, key) = (QueueLocks::default(), |queue| (1, String::new(), queue));
        let max = i32::try_from(limits::QUEUE_LOCKS_MAX).expect("a small number");
        assert!((0..max).all(|queue| locks.lock(0, key(queue), "c")));
        assert!(!locks.lock(0, key(max), "c") && locks.lock(1, key(0), "c"));
        locks.expire(LOCK_MS);
        assert!(locks.lock(LOCK_MS, key(max), "c"));
    }
}
