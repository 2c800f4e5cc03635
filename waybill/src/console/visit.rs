//! One request: its parameters, its viewer, and its calls to brokers.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use http::Uri;
use parking_lot::Mutex;
use waybill_protocol::job::results;
use waybill_protocol::remoting::inspect::View;
use waybill_protocol::remoting::{Command, JsonBody};

use super::access::Viewer;
use super::problem::Problem;
use super::{BasePath, State};
use crate::broker::{Broker, body};
use crate::commands::topic::is_system;
use crate::failure::Failure;
use crate::monitor::{Snapshot, request};
use crate::timestamp;

/// The answers of the brokers that have the subject of a request.
pub(super) type Answers<T> = Vec<(Arc<Broker>, T)>;

pub(super) struct Visit {
    pub(super) state: Arc<State>,
    pub(super) viewer: Viewer,
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) base: BasePath,
    /// The path below `base`.
    pub(super) path: String,
    parameters: Vec<(String, String)>,
    /// The CPU time that the page has cost a broker so far.
    pub(super) cost: Mutex<Duration>,
    /// The time that the page has waited for counts, whose cost the brokers do not report.
    pub(super) counting: Mutex<Duration>,
    /// The errors of brokers whose part of the page is missing.
    pub(super) gaps: Mutex<BTreeSet<String>>,
}

impl Visit {
    pub(super) fn new(state: Arc<State>, viewer: Viewer, base: BasePath, uri: &Uri) -> Self {
        let query = uri.query().unwrap_or_default().as_bytes();
        Self {
            snapshot: state.monitor.snapshot(),
            state,
            viewer,
            path: base.strip(uri.path()).to_owned(),
            base,
            parameters: form_urlencoded::parse(query).into_owned().collect(),
            cost: Mutex::default(),
            counting: Mutex::default(),
            gaps: Mutex::default(),
        }
    }

    pub(super) fn all(&self, name: &str) -> Vec<&str> {
        self.parameters
            .iter()
            .filter(|(key, _)| key == name)
            .map(|(_, value)| value.trim())
            .collect()
    }

    /// Returns a parameter, which is empty if absent.
    pub(super) fn get(&self, name: &str) -> &str {
        self.all(name).first().copied().unwrap_or_default()
    }

    /// Like [`Self::get`], but keeps white space at both ends.
    pub(super) fn untrimmed(&self, name: &str) -> &str {
        self.parameters.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// Returns whether the request has the parameter, even with an empty value.
    pub(super) fn has(&self, name: &str) -> bool {
        self.parameters.iter().any(|(key, _)| key == name)
    }

    pub(super) fn required<T: FromStr>(&self, name: &str) -> Result<T, Problem> {
        let value =
            Some(self.get(name)).filter(|text| !text.is_empty()).and_then(|text| text.parse().ok());
        value
            .ok_or_else(|| Problem::invalid(format!("The field \"{name}\" is missing or invalid.")))
    }

    /// Returns this page's address with some parameters replaced.
    pub(super) fn link_with(&self, changes: &[(&str, &str)]) -> String {
        let current = self.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let kept = current.filter(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
        link(&self.path, &kept.chain(changes.iter().copied()).collect::<Vec<_>>())
    }

    /// Returns each broker once, even if it is configured under several addresses.
    pub(super) fn brokers(&self) -> Vec<Arc<Broker>> {
        let mut brokers = self.state.monitor.cluster.brokers.clone();
        if !self.snapshot.brokers.is_empty() {
            brokers.retain(|broker| self.snapshot.broker(&broker.address).is_some());
        }
        brokers
    }

    /// Looks up a configured broker. A request can never name another address.
    pub(super) fn broker(&self, address: &str) -> Result<Arc<Broker>, Problem> {
        let found =
            self.state.monitor.cluster.brokers.iter().find(|broker| broker.address == address);
        found
            .cloned()
            .ok_or_else(|| Problem::not_found(format!("This console has no broker \"{address}\".")))
    }

    /// Only the sampler retries a failed broker, so that it cannot slow down every page.
    pub(super) fn known_error(&self, broker: &Broker) -> Option<String> {
        self.snapshot.broker(&broker.address)?.error.clone()
    }

    /// Returns whether the name is a job queue whose jobs the viewer may see.
    pub(super) fn sees_queue(&self, name: &str) -> bool {
        self.snapshot.job_queues.contains(name)
            && self.viewer.sees_group(name)
            && self.viewer.reads_topic(name)
    }

    /// Returns whether the viewer sees the jobs of this group on this topic as a job queue.
    pub(super) fn is_queue(&self, group: &str, topic: &str) -> bool {
        group == topic && self.sees_queue(group)
    }

    /// Returns the job queues that the viewer may see, by name.
    pub(super) fn queues(&self) -> impl Iterator<Item = &str> {
        self.snapshot.job_queues.iter().map(String::as_str).filter(|name| self.sees_queue(name))
    }

    pub(super) fn has_queues(&self) -> bool {
        self.queues().next().is_some()
    }

    /// Returns whether the viewer sees job queues, and no topic or group beside them.
    pub(super) fn has_only_queues(&self) -> bool {
        let is_queue = |name: &String| self.snapshot.job_queues.contains(name);
        let is_plain_group = |name: &String| !is_queue(name) && self.viewer.sees_group(name);
        let is_plain_topic = |name: &String| {
            let is_own = is_queue(name) || is_system(name) || name.contains(results::PREFIX);
            !is_own && self.viewer.sees_topic(name)
        };
        self.has_queues()
            && !self.snapshot.groups.iter().any(is_plain_group)
            && !self.snapshot.topics.iter().any(is_plain_topic)
    }

    /// Reports a job queue that the latest sample lacks.
    pub(super) fn missing_queue(&self, name: &str) -> Problem {
        if self.snapshot.is_complete() {
            return Problem::not_found(format!("There is no job queue {name}."));
        }
        Problem::unavailable(format!("The brokers that answer have no job queue {name}."))
    }

    /// Returns the address of a group's jobs. Topic and state may be empty.
    pub(super) fn jobs_address(&self, group: &str, topic: &str, state: &str) -> String {
        match self.sees_queue(group) && ["", group].contains(&topic) {
            true => link("/queue", &[("queue", group), ("jobs", state)]),
            false => link("/group", &[("group", group), ("topic", topic), ("jobs", state)]),
        }
    }

    /// Sends a request to one broker. Returns `None` if the broker lacks its subject.
    pub(super) async fn call(
        &self,
        broker: &Broker,
        request: Command,
    ) -> Result<Option<Command>, Problem> {
        let (answer, cost) = broker.inspect(request).await?;
        *self.cost.lock() += cost;
        Ok(answer)
    }

    pub(super) async fn ask_one<V: View>(
        &self,
        broker: &Broker,
        query: &V,
    ) -> Result<Option<V::Answer>, Problem> {
        Ok(self.call(broker, request(query)).await?.as_ref().map(body).transpose()?)
    }

    pub(super) async fn ask<V: View>(&self, query: &V) -> Result<Answers<V::Answer>, Problem> {
        let request = request(query);
        decode(self.call_all(&|_| request.clone()).await?)
    }

    /// Sends each broker the request for its number, and records failures as gaps.
    pub(super) async fn call_all(
        &self,
        request: &(dyn Fn(usize) -> Command + Sync),
    ) -> Result<Answers<Command>, Problem> {
        let brokers = self.brokers();
        let mut calls = Vec::new();
        for (number, broker) in brokers.iter().enumerate() {
            calls.push(async move {
                match self.known_error(broker) {
                    Some(error) => Err(Failure::unavailable(error)),
                    None => broker.inspect(request(number)).await,
                }
            });
        }
        let results = join_all(calls).await;
        let (mut answers, mut highest) = (Vec::new(), None);
        for (broker, result) in brokers.iter().zip(results) {
            match result {
                Ok((answer, cost)) => {
                    highest = highest.max(Some(cost));
                    answers.extend(answer.map(|answer| (Arc::clone(broker), answer)));
                }
                Err(failure) => self.gaps.lock().extend([failure.message().to_owned()]),
            }
        }
        *self.cost.lock() +=
            highest.ok_or_else(|| Problem::unavailable("No broker answers; retrying."))?;
        Ok(answers)
    }

    /// Reports a missing topic or group, which may only be on a broker that does not answer.
    pub(super) fn missing(&self, kind: &str, name: &str) -> Problem {
        match self.gaps.lock().is_empty() {
            true => Problem::not_found(format!("There is no {kind} {name}.")),
            false => {
                Problem::unavailable(format!("The brokers that answer have no {kind} {name}."))
            }
        }
    }
}

pub(super) fn decode<T: JsonBody>(answers: Answers<Command>) -> Result<Answers<T>, Problem> {
    answers.into_iter().map(|(broker, answer)| Ok((broker, body(&answer)?))).collect()
}

/// Parses a time as commands do, or without a zone as the console shows it.
pub(super) fn parse_time(text: &str) -> Result<i64, Problem> {
    timestamp::parse(&format!("{text}Z"))
        .or_else(|_| timestamp::parse(text))
        .map_err(Problem::invalid)
}

/// Builds an address. Empty parameters are omitted.
pub(super) fn link(path: &str, parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    match form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish().as_str() {
        "" => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}
