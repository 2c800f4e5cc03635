//! Slows down the guessing of secret keys. Time is an argument.
//!
//! Failures count per address and name. Beyond the allowance a right key is rejected too, or it
//! would show; a mere delay would not stop guesses that are made in parallel. So that a client with
//! an old key does not use up the allowance of its neighbours:
//!
//! - A key that was once accepted here is no guess, and does not count.
//! - A signature or a connection that has already failed draws on a second allowance.
//! - A connection that has shown a key never waits with that key.
//!
//! The signatures of a key that this process has never seen all differ, like guesses. Counting them
//! can therefore reject a right key, and only strict logins do so.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{AccessError, CallSignature, SecretKey, User, Users};

/// Failures allowed in a row.
const BURST: u32 = 10;
/// The time in which one failure is forgiven.
const INTERVAL: Duration = Duration::from_secs(6);
/// Entries of each table.
const ENTRIES_MAX: usize = 4_096;
/// The failed signatures of an entry, and the keys of a connection, which a proxy may share.
const REMEMBERED_MAX: usize = 16;
/// A user's two valid keys, and the one before.
const USER_KEYS_MAX: usize = 3;

/// A connection, with the outcomes of its logins.
#[derive(Debug, Default)]
pub struct Origin {
    address: Option<IpAddr>,
    is_single_call: bool,
    /// For Basic credentials, the client's address, which may come from a PROXY header.
    basic_client: Option<IpAddr>,
    /// The ids of the keys that it has shown.
    proven: Mutex<VecDeque<u64>>,
    has_failed: AtomicBool,
}

impl Origin {
    /// Starts a connection from the address of its socket, which unlike a header cannot be chosen.
    #[must_use]
    pub fn new(address: IpAddr) -> Self {
        Self { address: Some(address.to_canonical()), ..Self::default() }
    }

    /// Returns the origin of one call that sends the secret key itself.
    ///
    /// Its repeats have equal signatures, so it needs no connection, which others may share.
    #[must_use]
    pub fn single_call(&self) -> Self {
        Self { address: self.address, is_single_call: true, ..Self::default() }
    }

    /// Like [`Self::single_call`], for Basic credentials from `client`, or else from the socket.
    #[must_use]
    pub fn basic(&self, client: Option<IpAddr>) -> Self {
        Self { basic_client: client.or(self.address), ..self.single_call() }
    }

    /// Returns the address, unless the caller is in this process.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// Returns the network whose allowance a login uses, if it uses one.
    fn network(&self, is_strict: bool) -> Option<IpAddr> {
        let counted = if is_strict { self.address } else { self.basic_client };
        counted.map(|address| match address {
            IpAddr::V4(_) => address,
            // One host usually has a whole /64.
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
        })
    }
}

/// The recent failures of one name in one network.
struct Failures {
    /// The time at which the first failures of signatures and connections are forgiven.
    firsts_forgiven_at: Instant,
    /// The same, with their repeats.
    all_forgiven_at: Instant,
    /// Hashes of the signatures.
    signatures: VecDeque<u64>,
}

/// The recent logins of a program.
#[derive(Default)]
pub struct Throttle {
    hasher: RandomState,
    failures: Mutex<HashMap<u64, Failures>>,
    /// The latest keys with which each user has logged in.
    accepted: Mutex<HashMap<String, VecDeque<SecretKey>>>,
}

impl Throttle {
    /// Verifies a signature, unless its name has failed too often from this address.
    ///
    /// Unless it `is_strict`, only Basic credentials count, and a PROXY header is believed.
    ///
    /// # Errors
    /// [`AccessError::Slowed`], or those of [`Users::authenticate`].
    pub fn log_in(
        &self,
        now: impl FnOnce() -> Instant,
        is_strict: bool,
        origin: &Origin,
        users: &Users,
        signed: &CallSignature,
    ) -> Result<(), AccessError> {
        let (name, verified) = (signed.access_key(), users.authenticate(signed));
        let Some(network) = origin.network(is_strict) else { return verified.map(drop) };
        let is_no_guess = match &verified {
            Ok(key) => origin.proven.lock().contains(&key.id()),
            Err(_) => self.was_accepted(signed),
        };
        if is_no_guess {
            return verified.map(drop);
        }
        // A new key starts afresh, so a client that had it early need not wait.
        let keys = users.get(name).map(User::login_state);
        let entry = (network, origin.is_single_call, name, keys);
        self.attempt(now(), self.hasher.hash_one(entry), origin, signed, verified.is_ok())?;
        let key = verified?;
        remember(&mut origin.proven.lock(), key.id(), REMEMBERED_MAX);
        self.accept(name, key);
        Ok(())
    }

    fn attempt(
        &self,
        now: Instant,
        entry: u64,
        origin: &Origin,
        signed: &CallSignature,
        is_valid: bool,
    ) -> Result<(), AccessError> {
        let signature = self.hasher.hash_one(signed.bytes());
        let mut table = self.failures.lock();
        let mut is_repeat = origin.has_failed.load(Ordering::Relaxed);
        if let Some(known) = table.get(&entry) {
            is_repeat |= known.signatures.contains(&signature);
            let end = if is_repeat { known.all_forgiven_at } else { known.firsts_forgiven_at };
            let wait = end.saturating_duration_since(now).saturating_sub(INTERVAL * (BURST - 1));
            if !wait.is_zero() {
                return Err(AccessError::Slowed { seconds: wait.as_secs() + 1 });
            }
        }
        if is_valid {
            return Ok(());
        }
        // Dropping the smallest debt keeps a flood of other names from clearing a large one.
        if table.len() >= ENTRIES_MAX
            && !table.contains_key(&entry)
            && let Some((&least, _)) = table.iter().min_by_key(|(_, it)| it.all_forgiven_at)
        {
            table.remove(&least);
        }
        let failures = table.entry(entry).or_insert_with(|| Failures {
            firsts_forgiven_at: now,
            all_forgiven_at: now,
            signatures: VecDeque::new(),
        });
        let charged = |end: Instant| (end.max(now) + INTERVAL).min(now + INTERVAL * BURST);
        failures.all_forgiven_at = charged(failures.all_forgiven_at);
        if !is_repeat {
            failures.firsts_forgiven_at = charged(failures.firsts_forgiven_at);
        }
        if !failures.signatures.contains(&signature) {
            remember(&mut failures.signatures, signature, REMEMBERED_MAX);
        }
        origin.has_failed.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Takes as long for an unknown name as for any other.
    fn was_accepted(&self, signed: &CallSignature) -> bool {
        let keys = self.accepted.lock().get(signed.access_key()).cloned().unwrap_or_default();
        (0..USER_KEYS_MAX).any(|index| signed.is_made_with(keys.get(index)))
    }

    fn accept(&self, name: &str, key: &SecretKey) {
        let mut table = self.accepted.lock();
        match table.get(name) {
            Some(keys) if keys.iter().any(|known| known.id() == key.id()) => return,
            None if table.len() >= ENTRIES_MAX => table.clear(),
            _ => {}
        }
        remember(table.entry(name.to_owned()).or_default(), key.clone(), USER_KEYS_MAX);
    }
}

fn remember<T>(latest: &mut VecDeque<T>, item: T, max: usize) {
    latest.truncate(max - 1);
    latest.push_front(item);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::authorization;

    const WRONG: Result<(), AccessError> = Err(AccessError::WrongSignature);
    const SLOWED: Result<(), AccessError> = Err(AccessError::Slowed { seconds: 7 });

    struct Rig {
        throttle: Throttle,
        users: Users,
        now: Instant,
    }

    fn root_with(key: &str) -> Users {
        let user = serde_json::json!({ "accessKey": "root", "secretKey": key });
        Users::of(vec![serde_json::from_value(user).unwrap()])
    }

    fn connect() -> Origin {
        Origin::new("fd00::1".parse().unwrap())
    }

    impl Rig {
        fn new() -> Self {
            Self { throttle: Throttle::default(), users: root_with("right"), now: Instant::now() }
        }

        fn call(
            &self,
            origin: &Origin,
            name: &str,
            key: &str,
            date: u32,
        ) -> Result<(), AccessError> {
            let date = date.to_string();
            let signed = CallSignature::read(Some(&authorization(name, key, &date)), Some(&date))?;
            self.throttle.log_in(|| self.now, true, origin, &self.users, &signed)
        }
    }

    #[test]
    fn ten_failures_pause_one_name_in_one_network() {
        let mut rig = Rig::new();
        let from = |ip: &str| Origin::new(ip.parse().unwrap()).single_call();
        for guess in 0..BURST {
            assert_eq!(rig.call(&from("fd00::1"), "root", "right", 0), Ok(()));
            assert_eq!(rig.call(&from("fd00::1"), "root", &guess.to_string(), 0), WRONG);
        }
        for name in 0..ENTRIES_MAX + 10 {
            let unknown = rig.call(&from("fd00::1"), &name.to_string(), "x", 0);
            assert_eq!(unknown, Err(AccessError::UnknownAccessKey));
        }
        assert_eq!(rig.throttle.failures.lock().len(), ENTRIES_MAX);
        assert_eq!(rig.call(&from("fd00::2"), "root", "right", 0), SLOWED);
        assert_eq!(rig.call(&from("fd01::1"), "root", "right", 0), Ok(()));
        assert_eq!(rig.call(&connect(), "root", "right", 0), Ok(()));
        rig.now += INTERVAL;
        assert_eq!(rig.call(&from("fd00::1"), "root", "a", 0), WRONG);
        assert_eq!(rig.call(&from("fd00::1"), "root", "b", 0), SLOWED);
    }

    #[test]
    fn a_flood_of_guesses_delays_only_new_connections() {
        let (mut rig, working) = (Rig::new(), connect());
        assert_eq!(rig.call(&working, "root", "right", 0), Ok(()));
        for guess in 0..BURST {
            assert_eq!(rig.call(&connect(), "root", &guess.to_string(), 0), WRONG);
        }
        assert_eq!(rig.call(&connect(), "root", "right", 0), SLOWED);
        assert_eq!(rig.call(&working, "root", "right", 1), Ok(()));
        rig.now += INTERVAL;
        assert_eq!(rig.call(&connect(), "root", "right", 0), Ok(()));
    }

    #[test]
    fn by_default_a_client_that_keeps_reconnecting_with_an_unknown_key_locks_nobody_out() {
        let rig = Rig::new();
        for date in (0..200).map(|it: u32| it.to_string()) {
            let log_in = |origin: &Origin, key: &str| {
                let header = authorization("root", key, &date);
                let signed = CallSignature::read(Some(&header), Some(&date))?;
                rig.throttle.log_in(|| rig.now, false, origin, &rig.users, &signed)
            };
            let shared = connect();
            assert_eq!(log_in(&shared, "old"), WRONG);
            assert_eq!(log_in(&connect(), "right"), Ok(()));
            assert_eq!(log_in(&shared, "right"), Ok(()));
        }
    }

    #[test]
    fn a_failing_connection_slows_only_itself_until_its_key_is_valid() {
        let (mut rig, early) = (Rig::new(), connect());
        for date in 0..2 * BURST {
            let expected = if date < BURST { WRONG } else { SLOWED };
            assert_eq!(rig.call(&early, "root", "next", date), expected);
            assert_eq!(rig.call(&connect(), "root", "right", date), Ok(()));
        }
        assert_eq!(rig.call(&early, "root", "right", 0), SLOWED, "a right guess would show");
        rig.users = root_with("next");
        assert_eq!(rig.call(&early, "root", "next", 0), Ok(()));
    }

    #[test]
    fn a_replaced_key_is_rejected_but_never_counted() {
        let (mut rig, old) = (Rig::new(), connect());
        assert_eq!(rig.call(&old, "root", "right", 0), Ok(()));
        rig.users = root_with("next");
        assert_eq!(rig.call(&old, "root", "right", 0), WRONG);
        for date in 0..2 * BURST {
            assert_eq!(rig.call(&connect(), "root", "right", date), WRONG);
        }
        assert_eq!(rig.call(&connect(), "root", "next", 0), Ok(()));
    }
}
