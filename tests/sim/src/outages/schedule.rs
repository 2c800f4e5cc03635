//! The workers and outages of a seed. Times are true times.

use crate::rng::Rng;

pub(super) const GONE_AFTER_MS: i64 = 30_000;
pub(super) const LEASE_MS: i64 = 60_000;
/// By this time every worker has begun its job.
const SETUP_MS: i64 = 40_000;
/// Longer than any wait for a worker, and than the lease that follows it.
const AFTERWARDS_MS: i64 = 230_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A published push consumer, whose pauses between reconnects grow.
    Push,
    /// `waybill work`, which reconnects at once.
    Command,
    /// It extends its lease three times per duration.
    Http,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Its job outlasts the run.
    Works,
    /// Its job ends when the first outage begins, and it repeats the ack.
    Finishes,
    /// It dies when the first outage begins.
    Dies,
    /// It has no job.
    Idles,
    /// It starts when the last outage ends.
    Joins,
}

#[derive(Debug)]
pub(super) struct Worker {
    /// Also the id and the body of its job.
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) role: Role,
    /// The time by which it reconnects later than the sidecar is back.
    pub(super) pause_ms: i64,
}

/// The times at which a part goes and returns.
type Downtime = Option<(i64, i64)>;

#[derive(Debug)]
pub(super) struct Schedule {
    pub(super) sidecar: Downtime,
    pub(super) broker: Downtime,
    pub(super) workers: Vec<Worker>,
    pub(super) retries: i32,
}

impl Schedule {
    pub(super) fn draw(now: i64, rng: &mut Rng) -> Self {
        let start = now + SETUP_MS + rng.within(0..=60_000);
        let usual = *rng.pick(&[3_000, 15_000, 25_000, 45_000, 150_000, 150_000]);
        let length = if rng.chance(80) { 3_600_000 } else { usual };
        let parts = rng.within(0..=3);
        let [sidecar, broker] = [parts != 0, parts != 1].map(|is_away| {
            let gone = start + *rng.pick(&[0, 0, 40_000, 80_000]);
            is_away.then(|| (gone, gone + length + *rng.pick(&[0, 0, 40_000])))
        });
        let mut roles = vec![Role::Works];
        roles.extend((0..3).map(|_| *rng.pick(&[Role::Works, Role::Finishes, Role::Dies])));
        roles.push(Role::Idles);
        roles.extend(rng.chance(400).then_some(Role::Joins));
        let mut schedule =
            Self { sidecar, broker, workers: Vec::new(), retries: *rng.pick(&[0, 16, 16]) };
        for (number, role) in roles.into_iter().enumerate() {
            let kind = *rng.pick(&[Kind::Push, Kind::Push, Kind::Command, Kind::Http]);
            let away_ms = sidecar.map_or(0, |(gone, back)| back - gone);
            let pause_ms = rng.within(0..=kind.pause_max_ms(away_ms));
            schedule.workers.push(Worker { name: format!("w{number}"), kind, role, pause_ms });
        }
        schedule
    }

    /// Returns the start of the first outage, and the end of the last.
    pub(super) fn span(&self) -> (i64, i64) {
        let outages = self.sidecar.into_iter().chain(self.broker);
        outages.fold((i64::MAX, 0), |(first, last), (gone, back)| (first.min(gone), last.max(back)))
    }

    pub(super) fn end(&self) -> i64 {
        self.span().1 + AFTERWARDS_MS
    }
}

impl Kind {
    pub(super) fn pause_max_ms(self, outage_ms: i64) -> i64 {
        if self == Self::Push { (outage_ms * 3 / 4).min(144_000) } else { 1_000 }
    }
}

impl Worker {
    pub(super) fn has_job(&self) -> bool {
        !matches!(self.role, Role::Idles | Role::Joins)
    }
}
