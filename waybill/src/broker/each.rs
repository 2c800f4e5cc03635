//! Runs a command's work on every broker that it addresses, and joins the results.
//!
//! The result of one broker is printed as it is. That of several has the same fields, and says
//! which broker each part is from.

use std::collections::BTreeMap;

use futures::future::join_all;
use serde::Serialize;
use serde_json::{Map, Value};

use super::{Address, Broker};
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::profile;

/// The results of the brokers that succeeded. There is at least one.
pub(crate) struct Results<T> {
    /// With the name of the broker.
    pub(crate) found: Vec<(String, T)>,
    /// Whether more than one broker was asked.
    pub(crate) is_cluster: bool,
    /// The failure of the others, except those that only lack the subject.
    pub(crate) outcome: Result<(), Failure>,
}

impl Address {
    /// Returns the broker of `--broker`, or all brokers of the cluster.
    pub(crate) fn brokers(&self) -> Vec<Broker> {
        self.named_brokers().into_iter().map(|(_, broker)| broker).collect()
    }

    pub(crate) fn named_brokers(&self) -> Vec<(String, Broker)> {
        match profile::members() {
            [] => vec![(self.broker.clone(), self.broker())],
            all => all.iter().map(|it| (it.name.clone(), self.broker_at(&it.address))).collect(),
        }
    }

    /// Fails for a cluster of several brokers, where `what` would be ambiguous.
    pub(crate) fn needs_one(&self, what: &str) -> Result<(), Failure> {
        let all @ [_, _, ..] = profile::members() else { return Ok(()) };
        let context = profile::choice().and_then(|choice| choice.context.as_ref());
        let context = context.map(|name| format!("--context {name} ")).unwrap_or_default();
        let addresses: Vec<_> = all.iter().map(|member| member.address.as_str()).collect();
        let message = format!("{what} is for one broker, but the cluster has {}", all.len());
        Err(Failure::usage(message)
            .hint(format!("{context}--broker with one of {}", addresses.join(", "))))
    }

    /// Does `work` on all brokers at once. Fails only if it succeeds on none.
    pub(crate) async fn each<T>(
        &self,
        work: impl AsyncFn(&Broker) -> Result<T, Failure>,
    ) -> Result<Results<T>, Failure> {
        let (names, brokers): (Vec<_>, Vec<_>) = self.named_brokers().into_iter().unzip();
        let results = join_all(brokers.iter().map(async |broker| work(broker).await)).await;
        Results::new(names.into_iter().zip(results).collect())
    }
}

impl<T> Results<T> {
    /// Returns the result that a sidecar has joined.
    pub(crate) fn joined(value: T, outcome: Result<(), Failure>) -> Self {
        Self { found: vec![(String::new(), value)], is_cluster: false, outcome }
    }

    /// Sorts the results of named brokers. Fails if there is no success among them.
    pub(crate) fn new(results: Vec<(String, Result<T, Failure>)>) -> Result<Self, Failure> {
        let count = results.len();
        let (mut found, mut failed, mut absent) = (Vec::new(), Vec::new(), None);
        for (name, result) in results {
            match result {
                Ok(value) => found.push((name, value)),
                Err(failure) if failure.is_absence() => absent = absent.or(Some(failure)),
                Err(failure) => failed.push((name, failure)),
            }
        }
        let names = failed.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
        let summary = format!("{} of {count} brokers failed ({names})", failed.len());
        let first = failed.into_iter().next().map(|(_, failure)| failure);
        let failure = first.map(|first| if count > 1 { first.after(&summary) } else { first });
        if found.is_empty() {
            return Err(failure
                .or(absent)
                .unwrap_or_else(|| Failure::failed("there is no broker")));
        }
        Ok(Self { found, is_cluster: count > 1, outcome: failure.map_or(Ok(()), Err) })
    }
}

impl<T: Serialize> Results<T> {
    /// Prints the results, then fails if a broker has failed.
    ///
    /// In JSON, lists are joined and the fields named in `totals` are added up.
    pub(crate) fn print(
        &self,
        format: Format,
        totals: &[&str],
        text: impl Fn(&T) -> String,
    ) -> Result<(), Failure> {
        if let (false, [(_, only)]) = (self.is_cluster, self.found.as_slice()) {
            return output::print(format, only, text);
        }
        let is_long = self.found.iter().any(|(_, value)| text(value).lines().count() > 1);
        let section = |(name, value): &(String, T)| match is_long {
            true => format!("{name}:\n{}\n\n", text(value).trim_end()),
            false => format!("{name}: {}\n", text(value).trim_end()),
        };
        let values = self.found.iter().map(|(name, value)| (name.as_str(), json(value)));
        output::print(format, &join(values.collect(), totals), |_json| {
            self.found.iter().map(section).collect::<String>().trim_end().to_owned()
        })?;
        self.outcome.clone()
    }
}

impl<T: Serialize> Results<Vec<T>> {
    /// Prints the entries of a catalog once each, and names those on which the brokers disagree.
    pub(crate) fn print_catalog(
        self,
        format: Format,
        name: fn(&T) -> &str,
        text: impl FnOnce(&[T]) -> String,
    ) -> Result<(), Failure> {
        if let (false, [(_, only)]) = (self.is_cluster, self.found.as_slice()) {
            return output::print(format, only, |entries| text(entries));
        }
        let all: Vec<String> = self.found.iter().map(|(broker, _)| broker.clone()).collect();
        let mut by_name = BTreeMap::<String, Vec<(String, T)>>::new();
        for (broker, entries) in self.found {
            for entry in entries {
                by_name.entry(name(&entry).to_owned()).or_default().push((broker.clone(), entry));
            }
        }
        let (mut entries, mut values, mut notes) = (Vec::new(), Vec::new(), String::new());
        for (name, copies) in by_name {
            let (brokers, copies): (Vec<_>, Vec<_>) = copies.into_iter().unzip();
            let lacking: Vec<_> = all.iter().filter(|it| !brokers.contains(it)).cloned().collect();
            if !lacking.is_empty() {
                notes += &format!("\n{name} is missing on {}", lacking.join(", "));
            }
            let mut value = copies.first().map(json).unwrap_or_default();
            let differs = copies.iter().any(|copy| json(copy) != value);
            if differs {
                notes += &format!("\n{name} has different settings on {}", brokers.join(", "));
            }
            if let Value::Object(fields) = &mut value {
                fields.insert("brokers".to_owned(), brokers.into());
                fields.insert("differs".to_owned(), differs.into());
            }
            values.push(value);
            entries.extend(copies.into_iter().next());
        }
        output::print(format, &values, |_json| text(&entries) + &notes)?;
        self.outcome
    }
}

fn json<T: Serialize>(value: &T) -> Value {
    serde_json::to_value(value).unwrap_or_default()
}

fn from_broker(mut value: Value, broker: &str) -> Value {
    match &mut value {
        Value::Object(fields) => drop(fields.entry("broker").or_insert(broker.into())),
        Value::Array(items) => {
            items.iter_mut().for_each(|item| *item = from_broker(item.take(), broker))
        }
        _scalar => {}
    }
    value
}

/// Joins the brokers' documents into one of the same shape. An object also lists them all.
fn join(values: Vec<(&str, Value)>, totals: &[&str]) -> Value {
    let (mut items, mut joined) = (Vec::new(), None::<Map<String, Value>>);
    for (broker, value) in values {
        if let Value::Object(fields) = &value {
            let joined = joined.get_or_insert_default();
            for (key, more) in fields {
                let more =
                    if more.is_array() { from_broker(more.clone(), broker) } else { more.clone() };
                let so_far = joined.entry(key.as_str()).or_insert(Value::Null);
                add(so_far, more, totals.contains(&key.as_str()));
            }
        }
        match from_broker(value, broker) {
            Value::Array(more) => items.extend(more),
            whole => items.push(whole),
        }
    }
    let Some(mut joined) = joined else { return items.into() };
    joined.insert("brokers".to_owned(), items.into());
    joined.into()
}

fn add(so_far: &mut Value, more: Value, is_total: bool) {
    if so_far.is_null() {
        *so_far = more;
        return;
    }
    match (so_far, more) {
        (Value::Array(items), Value::Array(more)) => items.extend(more),
        (Value::Bool(any), Value::Bool(more)) if is_total => *any |= more,
        (Value::Number(sum), Value::Number(more)) if is_total => {
            *sum = sum.as_i64().unwrap_or(0).saturating_add(more.as_i64().unwrap_or(0)).into();
        }
        (Value::Object(fields), Value::Object(more)) if is_total => {
            for (key, more) in more {
                add(fields.entry(key).or_insert(Value::Null), more, true);
            }
        }
        _first_stays => {}
    }
}
