//! Finds the child of each call that a later run of a parent makes. Pure.
//!
//! Two calls are the same if function, arguments, tenant and order key are. An argument that only
//! one of the two runs ever gives to a function is left out: a deploy has added it, and during its
//! rollout either run can be the newer one.
//!
//! Properties, such as metadata, only choose among the children of equal calls, since they may
//! change from run to run. Where they do not tell calls apart, those get their children in order.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};

use serde::de::IgnoredAny;
use serde_json::Value;
use waybill_protocol::internal::joins::child_id;
use waybill_protocol::internal::raw_json::parts;

/// A body with more arguments is data, and is compared as a whole. This bounds the memory.
const ARGUMENTS_MAX: usize = 64;
/// Further properties of a call are not compared. This bounds the memory.
const PROPERTIES_MAX: usize = 64;
/// Deeper values are compared as they were written. This bounds the stack and the time.
const DEPTH_MAX: usize = 16;
/// The most characters of a name in an error.
const NAME_CHARS: usize = 64;

/// A hash of a name or a value. Its key is random, so no sender can choose two that collide.
type Digest = u64;

/// A call, without its texts.
#[derive(Debug)]
struct Call {
    function: Digest,
    /// Names and values.
    fields: Box<[(Digest, Digest)]>,
    /// Sorted, so that their order does not count.
    properties: Box<[Property]>,
}

/// A property in the calls of one function.
#[derive(Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Property {
    name: Digest,
    name_and_value: Digest,
}

/// A call that no round has matched yet.
struct Unmatched<'a> {
    index: u32,
    /// Of all that must be the same.
    digest: Digest,
    call: &'a Call,
}

/// The properties that one round of matching compares. Each round takes what the last has left.
#[derive(Clone, Copy)]
enum Round {
    /// Those whose names both runs have. Only the stored calls have passed hooks and the sidecar.
    SharedNames,
    /// Those whose values both runs have too, which leaves out the id of a request.
    SharedValues,
    NoProperties,
}

impl Round {
    /// Returns what both runs must have for the property to count.
    fn mark(self, property: &Property) -> Option<Digest> {
        match self {
            Self::SharedNames => Some(property.name),
            Self::SharedValues => Some(property.name_and_value),
            Self::NoProperties => None,
        }
    }

    fn marks(self, calls: &[Unmatched<'_>]) -> BTreeSet<Digest> {
        let properties = calls.iter().flat_map(|entry| entry.call.properties.iter());
        let mut marks = BTreeSet::new();
        // Unlike `collect`, this keeps no list of the repeats.
        marks.extend(properties.filter_map(|property| self.mark(property)));
        marks
    }
}

/// The calls of one run.
#[derive(Debug, Default)]
struct Run {
    calls: Vec<Call>,
    /// The names that each function gets in any of its calls.
    names: BTreeMap<Digest, BTreeSet<Digest>>,
}

impl Run {
    fn add(&mut self, call: Call) {
        let names = call.fields.iter().map(|(name, _)| *name);
        self.names.entry(call.function).or_default().extend(names);
        self.calls.push(call);
    }
}

/// The calls that a join has stored, and those that a run gives, as far as both have been read.
#[derive(Debug, Default)]
pub(in crate::core) struct Matching {
    hasher: RandomState,
    /// How an error speaks of each function and field.
    words: BTreeMap<Digest, String>,
    stored: Run,
    given: Run,
}

impl Matching {
    pub(in crate::core) fn stored(&self) -> u32 {
        self.stored.calls.len() as u32
    }

    pub(in crate::core) fn given(&self) -> u32 {
        self.given.calls.len() as u32
    }

    pub(in crate::core) fn add_stored(&mut self, calls: &[Value]) {
        for send in calls {
            let call = self.read(send);
            self.stored.add(call);
        }
    }

    pub(in crate::core) fn add_given(&mut self, calls: &[Value]) {
        for send in calls {
            let call = self.read(send);
            self.given.add(call);
        }
    }

    /// Returns the index of each given call's child, or else the first difference in words.
    pub(in crate::core) fn order(&self, prefix: &str) -> Result<Vec<u32>, String> {
        let added = self.added_names();
        let mut stored = self.unmatched(&self.stored, &added);
        let mut given = self.unmatched(&self.given, &added);
        let mut order = vec![0; given.len()];
        for round in [Round::SharedNames, Round::SharedValues, Round::NoProperties] {
            stored = self.match_round(round, stored, &mut given, &mut order);
        }
        let Some(&Unmatched { index, call, .. }) = given.first() else { return Ok(order) };
        let function = self.word(call.function);
        let lack = format!("call {index}, of {function}, has no child");
        let unasked = stored.iter().min_by_key(|entry| entry.index);
        let Some(&Unmatched { index: child, call: other, .. }) = unasked else {
            return Err(lack);
        };
        let id = child_id(prefix, child);
        if other.function != call.function {
            return Err(format!("{lack}, and child {id} is of {}", self.word(other.function)));
        }
        let own = compared(call, &added);
        let others = compared(other, &added);
        let names = own.symmetric_difference(&others).map(|(name, _)| self.word(*name));
        let names = Vec::from_iter(BTreeSet::from_iter(names)).join(", ");
        Err(format!("{lack}, and child {id} differs from it in {names}"))
    }

    fn unmatched<'a>(
        &self,
        run: &'a Run,
        added: &BTreeSet<(Digest, Digest)>,
    ) -> Vec<Unmatched<'a>> {
        let entries = run.calls.iter().zip(0..=u32::MAX).map(|(call, index)| {
            let digest = self.hasher.hash_one((call.function, compared(call, added)));
            Unmatched { index, digest, call }
        });
        entries.collect()
    }

    /// Moves the given calls that find a child into `order`. Returns the stored calls left over.
    fn match_round<'a>(
        &self,
        round: Round,
        stored: Vec<Unmatched<'a>>,
        given: &mut Vec<Unmatched<'_>>,
        order: &mut [u32],
    ) -> Vec<Unmatched<'a>> {
        let shared = &round.marks(&stored) & &round.marks(given);
        let digest = |entry: &Unmatched<'_>| {
            let all = entry.call.properties.iter();
            let counted = all
                .filter(|property| round.mark(property).is_some_and(|mark| shared.contains(&mark)));
            self.hasher.hash_one((entry.digest, Vec::from_iter(counted)))
        };
        let keyed = stored.into_iter().map(|entry| ((digest(&entry), entry.index), entry));
        let mut free = BTreeMap::from_iter(keyed);
        given.retain(|entry| {
            let wanted = digest(entry);
            let found = free.range((wanted, 0)..=(wanted, u32::MAX)).next().map(|(key, _)| *key);
            let Some(key) = found else { return true };
            free.remove(&key);
            if let Some(child) = order.get_mut(entry.index as usize) {
                *child = key.1;
            }
            false
        });
        free.into_values().collect()
    }

    /// Returns the functions and names that a deploy has added.
    ///
    /// If each run has names of its own, an argument was renamed, and its values still count.
    fn added_names(&self) -> BTreeSet<(Digest, Digest)> {
        let mut added = BTreeSet::new();
        for (function, given) in &self.given.names {
            if let Some(stored) = self.stored.names.get(function)
                && (stored.is_subset(given) || given.is_subset(stored))
            {
                added.extend(stored.symmetric_difference(given).map(|name| (*function, *name)));
            }
        }
        added
    }

    /// Reads the body of an HTTP send.
    fn read(&mut self, send: &Value) -> Call {
        let text = |field: &str| send.get(field).and_then(Value::as_str);
        let members = text("body").and_then(arguments_of);
        let whole = if members.is_some() { None } else { Some((text("body"), text("bodyBase64"))) };
        let mut fields = vec![(self.name("the body", None), self.hasher.hash_one(whole))];
        for (field, word) in [("tenant", "the tenant"), ("messageGroup", "the order key")] {
            // Every call has both, so that neither counts as added by a deploy.
            fields.push((self.name(word, None), self.hasher.hash_one(text(field))));
        }
        for (name, value) in members.unwrap_or_default() {
            fields.push((self.name("the argument", Some(&name)), self.digest(value, DEPTH_MAX)));
        }
        let function = match text("tag") {
            Some(tag) => self.name("the function", Some(tag)),
            None => self.name("no function", None),
        };
        Call { function, fields: fields.into(), properties: self.properties_of(send, function) }
    }

    fn properties_of(&self, send: &Value, function: Digest) -> Box<[Property]> {
        let all = send.get("properties").and_then(Value::as_object).into_iter().flatten();
        let properties = all.take(PROPERTIES_MAX).map(|(name, value)| Property {
            name: self.hasher.hash_one((function, name)),
            name_and_value: self.hasher.hash_one((function, name, value.as_str())),
        });
        let mut properties = Vec::from_iter(properties);
        properties.sort_unstable();
        properties.into()
    }

    fn name(&mut self, kind: &str, name: Option<&str>) -> Digest {
        let digest = self.hasher.hash_one((kind, name));
        self.words.entry(digest).or_insert_with(|| match name {
            Some(name) => format!("{kind} {name:.NAME_CHARS$}"),
            None => kind.to_owned(),
        });
        digest
    }

    fn word(&self, digest: Digest) -> &str {
        self.words.get(&digest).map_or("", String::as_str)
    }

    /// Hashes valid JSON, whatever its spaces, its escapes and the order of its keys.
    fn digest(&self, json: &str, depth: usize) -> Digest {
        let Some(depth) = depth.checked_sub(1) else { return self.hasher.hash_one(json) };
        if json.starts_with('{') {
            let members = members_of(json).into_iter();
            let digests = members.map(|(name, value)| (name, self.digest(value, depth)));
            self.hasher.hash_one(('{', BTreeMap::from_iter(digests)))
        } else if json.starts_with('[') {
            let digests = parts(json).into_iter().map(|item| self.digest(item, depth));
            self.hasher.hash_one(('[', Vec::from_iter(digests)))
        } else if json.starts_with('"') {
            self.hasher.hash_one(('"', unescape(json)))
        } else {
            self.hasher.hash_one(json)
        }
    }
}

/// Returns the fields of a call that count.
fn compared(call: &Call, added: &BTreeSet<(Digest, Digest)>) -> BTreeSet<(Digest, Digest)> {
    let fields = call.fields.iter().copied();
    fields.filter(|(name, _)| !added.contains(&(call.function, *name))).collect()
}

fn arguments_of(body: &str) -> Option<BTreeMap<String, &str>> {
    let body = body.trim_ascii();
    if !body.starts_with('{') || serde_json::from_str::<IgnoredAny>(body).is_err() {
        return None;
    }
    Some(members_of(body)).filter(|members| members.len() <= ARGUMENTS_MAX)
}

fn members_of(object: &str) -> BTreeMap<String, &str> {
    let parts = parts(object);
    parts.as_chunks::<2>().0.iter().map(|[name, value]| (unescape(name), *value)).collect()
}

/// Half a surrogate pair has no text, and stays as it was written.
fn unescape(string: &str) -> String {
    serde_json::from_str(string).unwrap_or_else(|_| string.to_owned())
}
