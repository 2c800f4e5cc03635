//! An admitted call, and the names that it carries.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use hyper::header::HeaderName;
use hyper::http::request::Parts;
use serde_json::{Map, Value};
use waybill_protocol::internal::job_queue::check_name;
use waybill_protocol::internal::sessions::{QUEUE_MARK, is_session};
use waybill_protocol::names::{in_namespace, validate_namespace};

use super::errors::Failure;
use super::routes::{Target, ValueType, decode};
use crate::access::CallerIdentity;
use crate::link::Link;
use crate::messaging::{Caller, Messaging, Problem, ResourceKind};

const NAMESPACE: HeaderName = HeaderName::from_static("x-mq-namespace");
/// With the longest access key, this still fits into a client id.
const WORKER_BYTES_MAX: usize = 100;
/// Precedes the worker's name in a receipt handle, so that an ack frees that worker's slot.
pub(super) const WORKER_SEPARATOR: char = '~';
/// Follows that separator if the name is that of a session.
pub(super) const SESSION_MARK: char = '@';
/// Names the callers on loopback, since every pod with its own sidecar has that address.
static HOST: LazyLock<Option<String>> =
    LazyLock::new(|| waybill_ops::platform::host_name().filter(|host| is_name(host)));

pub(super) struct Call<'a> {
    pub(super) core: &'a Arc<Messaging>,
    pub(super) link: &'a Arc<Link>,
    pub(super) identity: CallerIdentity,
    pub(super) head: &'a Parts,
    pub(super) target: Target<'a>,
    pub(super) body: Bytes,
}

impl Call<'_> {
    /// Returns the caller of a call that concerns no lease.
    pub(super) fn caller(&self) -> Caller {
        // No client can register the empty id, and so tie these calls to its group.
        Caller {
            client_id: String::new(),
            identity: self.identity.clone(),
            link: Arc::clone(self.link),
            answer_by: None,
        }
    }

    /// Returns the holder `WORKER@http@ACCESS_KEY`, whose slots no other user can fill.
    pub(super) fn holder(&self, worker: Option<&str>) -> Result<Caller, Failure> {
        if let Some(session) = worker.and_then(|it| it.strip_prefix(SESSION_MARK)) {
            return self.session(session);
        }
        let mut id = String::with_capacity(64);
        if let Some(worker) = worker {
            id.push_str(worker_name(worker)?);
        } else if let Some(peer) = self.link.peer {
            match HOST.as_deref().filter(|_| peer.ip().is_loopback()) {
                Some(host) => id.push_str(host),
                None => _ = write!(id, "{}", peer.ip()),
            }
        }
        self.of_user(id + "@http")
    }

    /// Returns the holder `HOST@RANDOM@session@ACCESS_KEY`.
    pub(super) fn session(&self, name: &str) -> Result<Caller, Failure> {
        let id = format!("{name}@session");
        // A receipt handle has the name with its queue.
        let (name, queue) = name.split_once(QUEUE_MARK).unwrap_or((name, "any"));
        let is_valid =
            name.split_once('@').is_some_and(|(host, random)| is_name(host) && is_name(random));
        if !(is_valid && is_name(queue) && name.len() <= WORKER_BYTES_MAX && is_session(&id)) {
            return Err(Failure::invalid(format!(
                "session must be HOST@RANDOM, new for each process and group, in up to \
                 {WORKER_BYTES_MAX} letters, digits or any of - _ . :"
            )));
        }
        self.of_user(id)
    }

    fn of_user(&self, mut id: String) -> Result<Caller, Failure> {
        if let Some(access_key) = self.identity.access_key() {
            id.extend(["@", access_key]);
        }
        Ok(Caller::new(&id, self.identity.clone(), Arc::clone(self.link))?)
    }

    /// Returns the topic under its name on the brokers.
    pub(super) fn topic(&self) -> Result<String, Failure> {
        self.resolve(self.target.topic, ResourceKind::Topic)
    }

    /// Returns a topic that the body names, in the namespace of the call.
    pub(super) fn other_topic(&self, name: &str) -> Result<String, Failure> {
        self.in_namespace(name.into(), ResourceKind::Topic)
    }

    /// Returns the group under its name on the brokers.
    pub(super) fn group(&self) -> Result<String, Failure> {
        self.resolve(self.target.group, ResourceKind::Group)
    }

    /// Returns a job queue that the body names, under its name on the brokers.
    pub(super) fn queue(&self, name: &str) -> Result<String, Failure> {
        let queue = self.other_topic(name)?;
        check_name(&queue).map_err(Failure::invalid)?;
        Ok(queue)
    }

    fn resolve(&self, segment: &str, kind: ResourceKind) -> Result<String, Failure> {
        self.in_namespace(decode(segment)?, kind)
    }

    /// Returns a name as the brokers have it.
    pub(super) fn in_namespace(
        &self,
        name: Cow<'_, str>,
        kind: ResourceKind,
    ) -> Result<String, Failure> {
        // A blank name stays blank, so that validation rejects it.
        let Some(namespace) = self.head.headers.get(NAMESPACE).filter(|_| !name.is_empty()) else {
            return Ok(name.into_owned());
        };
        let namespace = String::from_utf8_lossy(namespace.as_bytes());
        validate_namespace(&namespace)
            .map_err(|error| Problem::of_namespace(&namespace, kind, error))?;
        Ok(in_namespace(&namespace, &name))
    }

    /// Returns the start of all names in the namespace of the call, which may be empty.
    pub(super) fn namespace_prefix(&self) -> Result<String, Failure> {
        let mut name = self.other_topic("_")?;
        name.pop();
        Ok(name)
    }

    /// Returns the query as the fields of a JSON object.
    pub(super) fn query(&self) -> Result<Map<String, Value>, Failure> {
        let known = self.target.route.operation.parameters();
        let query = self.head.uri.query().unwrap_or_default();
        // The parser below would replace bad escapes in silence.
        decode(query)?;
        let mut fields = Map::new();
        for (name, text) in form_urlencoded::parse(query.as_bytes()) {
            let Some(&(name, kind)) = known.iter().find(|(known, _)| *known == name) else {
                let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
                return Err(Failure::unknown_field(&name, &names));
            };
            let no_number = |_| Failure::invalid(format!("{name} must be a whole number from 0"));
            match (fields.entry(name).or_insert(Value::Null), kind) {
                (Value::Array(texts), _) => texts.push(text.into()),
                (field @ Value::Null, ValueType::Text) => *field = text.into(),
                (field @ Value::Null, ValueType::Texts) => *field = vec![text].into(),
                (field @ Value::Null, ValueType::Boolean) => {
                    let wrong = |_| Failure::invalid(format!("{name} must be true or false"));
                    *field = text.parse::<bool>().map_err(wrong)?.into();
                }
                (field @ Value::Null, ValueType::Number) => {
                    *field = text.parse::<u64>().map_err(no_number)?.into();
                }
                _ => return Err(Failure::invalid(format!("the query has {name} twice"))),
            }
        }
        Ok(fields)
    }
}

fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
    (1..=WORKER_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

pub(super) fn worker_name(text: &str) -> Result<&str, Failure> {
    is_name(text).then_some(text).ok_or_else(|| {
        Failure::invalid(format!(
            "worker must be 1 to {WORKER_BYTES_MAX} letters, digits or any of - _ . :"
        ))
    })
}
