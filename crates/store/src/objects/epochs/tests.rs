//! Explores every order of the requests of an owner, its cleaner and a successor.

use std::collections::BTreeSet;

use super::*;
use crate::bucket::prefixes;

/// The chunks that the owner writes, of which two are in flight at a time.
const CHUNKS: u64 = 4;
const ORIGIN: Origin = Origin { epoch: 0, number: 0 };

/// A rule to ignore, which shows that the exploration can fail.
#[derive(Clone, Copy, PartialEq)]
enum Mistake {
    None,
    NoSecondListing,
    EarlyRemoval,
    RemovesSeals,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
enum Successor {
    #[default]
    Starting,
    /// With the seals that are still to be put.
    Sealing(EpochTail, Vec<u64>),
    Sealed(EpochTail),
    Restoring(EpochTail),
    /// With a checkpoint of its own, and the end of the old epoch.
    Cleaning(u64),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    /// The sizes of the objects of epoch 1, by number.
    objects: BTreeMap<u64, u64>,
    begun: u64,
    /// The unconfirmed chunks whose puts succeeded.
    stored: BTreeSet<u64>,
    confirmed: u64,
    /// The number of chunks that the owner's checkpoint covers, and its removal.
    covered: u64,
    removal: Option<Removal>,
    successor: Successor,
}

fn checkpoint(epoch: u64, next_chunk: u64) -> Checkpoint {
    Checkpoint {
        epoch,
        number: next_chunk,
        log_id: 0,
        time_ms: 0,
        position: 0,
        next_chunk,
        previous_seal: 0,
        segments: Vec::new(),
        parts: Vec::new(),
        index: Vec::new(),
    }
}

impl World {
    fn with(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut next = self.clone();
        change(&mut next);
        next
    }

    fn listing(&self) -> Vec<ObjectInfo> {
        let info = |(at, size): (&u64, &u64)| ObjectInfo {
            name: names::chunk(1, *at),
            size: *size,
            modified_ms: 0,
        };
        self.objects.iter().map(info).collect()
    }

    fn removals(&self, names: &[String]) -> Vec<Self> {
        let chunks = names.iter().filter(|name| name.starts_with(prefixes::CHUNKS));
        let numbers = chunks.map(|name| names::number_of(name).unwrap());
        numbers.map(|number| self.with(|next| next.objects.retain(|at, _| *at != number))).collect()
    }

    /// Puts and removals may arrive at any later time, and more than once.
    fn owner_steps(&self, mistake: Mistake) -> Vec<Self> {
        let mut steps = Vec::new();
        if self.begun < CHUNKS.min(self.confirmed + 2) {
            steps.push(self.with(|next| next.begun += 1));
        }
        for number in 1..=self.begun {
            let arrived = self.with(|next| _ = next.objects.entry(number).or_insert(100));
            if number > self.confirmed && arrived.objects[&number] != SEAL_BYTES {
                steps.push(arrived.with(|next| _ = next.stored.insert(number)));
            }
            steps.push(arrived);
        }
        steps.push(
            self.with(|next| {
                next.confirmed += u64::from(next.stored.remove(&(next.confirmed + 1)))
            }),
        );
        match &self.removal {
            None => steps.extend((1..=self.confirmed).map(|covered| {
                let removal =
                    Removal::new(&checkpoint(1, 1), &checkpoint(1, covered + 1), self.begun);
                Self { covered, removal: Some(removal), ..self.clone() }
            })),
            Some(removal)
                if removal.is_safe(self.confirmed) || mistake == Mistake::EarlyRemoval =>
            {
                steps.extend(self.removals(&removal.names));
            }
            Some(_) => {}
        }
        steps
    }

    fn successor_steps(&self, mistake: Mistake) -> Vec<Self> {
        let successor = match self.successor.clone() {
            Successor::Starting => Successor::Sealing(
                tails(&checkpoint(1, self.covered + 1), ORIGIN, 2).remove(0),
                Vec::new(),
            ),
            Successor::Sealing(mut tail, seals) if seals.is_empty() => {
                tail.record(&self.listing());
                let seals = tail.numbers_to_seal(2);
                if seals.is_empty() {
                    Successor::Sealed(tail)
                } else {
                    Successor::Sealing(tail, seals)
                }
            }
            Successor::Sealing(tail, seals) => {
                let put = |number: &u64| {
                    self.with(|next| {
                        next.objects.entry(*number).or_insert(SEAL_BYTES);
                        let rest = seals.iter().copied().filter(|other| other != number).collect();
                        next.successor = Successor::Sealing(tail.clone(), rest);
                    })
                };
                return seals.iter().map(put).collect();
            }
            Successor::Sealed(tail)
                if tail.first == self.covered + 1 || mistake == Mistake::NoSecondListing =>
            {
                Successor::Restoring(tail)
            }
            Successor::Sealed(_) => Successor::Starting,
            Successor::Restoring(tail) => Successor::Cleaning(tail.end()),
            Successor::Cleaning(end) if mistake == Mistake::RemovesSeals => {
                return self.removals(&[names::chunk(1, end)]);
            }
            Successor::Cleaning(_) => {
                return self.removals(&leftovers(&checkpoint(2, 1), &self.listing(), i64::MAX));
            }
        };
        vec![Self { successor, ..self.clone() }]
    }

    /// The successor can read every chunk that the owner has confirmed or ever will.
    fn is_sound(&self) -> bool {
        match &self.successor {
            Successor::Restoring(tail) => {
                self.confirmed < tail.end()
                    && tail.chunks().all(|(number, size)| self.objects.get(&number) == Some(&size))
            }
            Successor::Cleaning(end) => self.confirmed < *end,
            _ => true,
        }
    }
}

/// Returns the possible ends of the old epoch, or a state that loses a chunk.
fn explore(mistake: Mistake) -> Result<BTreeSet<u64>, String> {
    let (mut seen, mut open, mut ends) = (HashSet::new(), vec![World::default()], BTreeSet::new());
    while let Some(world) = open.pop() {
        if !world.is_sound() {
            return Err(format!("{world:?}"));
        }
        if let Successor::Cleaning(end) = world.successor {
            ends.insert(end);
        }
        let steps = world.owner_steps(mistake).into_iter().chain(world.successor_steps(mistake));
        open.extend(steps.filter(|next| *next != world && seen.insert(next.clone())));
    }
    Ok(ends)
}

#[test]
fn no_order_of_two_owners_and_a_cleaner_loses_a_confirmed_chunk() {
    assert_eq!(explore(Mistake::None), Ok((1..=CHUNKS + 1).collect()));
}

#[test]
fn each_rule_is_necessary() {
    for mistake in [Mistake::NoSecondListing, Mistake::EarlyRemoval, Mistake::RemovesSeals] {
        assert!(explore(mistake).is_err());
    }
}
