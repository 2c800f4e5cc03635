//! Admits requests: credentials, permissions, and the checks against foreign pages.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use http::uri::Authority;
use http::{HeaderMap, Method, StatusCode};
use waybill_ops::access::remoting::Reader;
use waybill_ops::access::{
    AccessError, Action, BasicCredentials, CallSignature, Need, Operation, Origin, Resource,
    Throttle, User, Users,
};
use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::remoting::inspect::GroupDetail;

use super::problem::Problem;

/// A row of the table of rights, with the names that a page or an action concerns.
#[derive(Debug, Clone)]
pub(super) struct Right {
    operation: Operation,
    group: String,
    topic: String,
}

impl Right {
    pub(super) fn new(operation: Operation, group: &str, topic: &str) -> Self {
        Self { operation, group: group.to_owned(), topic: topic.to_owned() }
    }

    pub(super) fn read_topic(topic: &str) -> Self {
        Self::new(Operation::ReadTopic, "", topic)
    }

    pub(super) fn see_group(group: &str) -> Self {
        Self::new(Operation::SeeGroup, group, "")
    }

    pub(super) fn send(topic: &str) -> Self {
        Self::new(Operation::Send, "", topic)
    }

    pub(super) fn change_jobs(group: &str, topic: &str) -> Self {
        Self::new(Operation::ChangeJobs, group, topic)
    }

    pub(super) fn manage_queue(name: &str) -> Self {
        Self::new(Operation::ManageQueue, name, name)
    }

    pub(super) fn administer() -> Self {
        Self::new(Operation::Administer, "", "")
    }
}

/// The sender of a request.
pub(super) struct Viewer {
    /// The users and an access key, or `None` if access control is off.
    login: Option<(Arc<Users>, String)>,
    pub(super) peer: IpAddr,
}

impl Viewer {
    pub(super) fn admit(
        method: &Method,
        headers: &HeaderMap,
        users: Option<Arc<Users>>,
        peer: IpAddr,
        throttle: &Throttle,
    ) -> Result<Self, Problem> {
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let host = header("host").unwrap_or_default();
        // Browsers send Sec-Fetch-Site only to HTTPS and loopback, but Origin with every POST.
        let is_own = match (header("sec-fetch-site"), header("origin")) {
            (Some(site), _) => matches!(site, "same-origin" | "none"),
            (None, Some(origin)) => {
                origin.split_once("://").is_some_and(|(_, origin)| origin == host)
            }
            (None, None) => true,
        };
        let is_link = method == Method::GET && header("sec-fetch-dest") == Some("document");
        if !is_own && !is_link {
            return Err(Problem::forbidden(
                "The request comes from another site. Open the console directly.",
            ));
        }
        let Some(users) = users else {
            // A foreign name that resolves to loopback would make its pages same-origin.
            return is_loopback(host).then_some(Self { login: None, peer }).ok_or_else(|| {
                Problem::forbidden(
                    "A console without users answers only as localhost or 127.0.0.1.",
                )
            });
        };
        if let Some(credentials) = header("authorization").and_then(BasicCredentials::read) {
            match log_in(&users, &credentials, peer, throttle) {
                Ok(()) => return Ok(Self { login: Some((users, credentials.access_key)), peer }),
                Err(AccessError::Slowed { seconds }) => {
                    let text = format!("Too many failed sign-ins. Try again in {seconds} s.");
                    return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, text));
                }
                Err(_wrong) => {}
            }
        }
        Err(Problem::new(
            StatusCode::UNAUTHORIZED,
            "Sign in with your access key as the name and your secret key as the password.",
        ))
    }

    pub(super) fn name(&self) -> Option<&str> {
        self.login.as_ref().map(|(_, name)| name.as_str())
    }

    fn user(&self) -> Option<&User> {
        self.login.as_ref().and_then(|(users, name)| users.get(name))
    }

    fn has(&self, need: Need<'_>) -> bool {
        self.login.is_none() || self.user().is_some_and(|user| user.may(need))
    }

    fn may(&self, operation: Operation, name: &str) -> bool {
        operation.needs(name, name).all(|need| self.has(need))
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.user().is_some_and(|user| user.read_only)
    }

    pub(super) fn is_administrator(&self) -> bool {
        self.may(Operation::Administer, "")
    }

    pub(super) fn manages_queue(&self, name: &str) -> bool {
        self.may(Operation::ManageQueue, name)
    }

    /// Returns whether there may be any name under which the viewer can create a job queue.
    pub(super) fn manages_some_queue(&self) -> bool {
        self.is_administrator()
            || self.user().is_some_and(|user| user.manages_queues() && !user.read_only)
    }

    /// Returns whether the viewer may pause a group, and change at least some of its settings.
    pub(super) fn manages(&self, detail: &GroupDetail) -> bool {
        let queue = detail.config.as_ref().filter(|group| is_queue_group(&group.attributes));
        self.is_administrator() || queue.is_some_and(|group| self.manages_queue(&group.group_name))
    }

    pub(super) fn sees_all(&self) -> bool {
        self.may(Operation::Monitor, "")
    }

    pub(super) fn sees_topic(&self, topic: &str) -> bool {
        self.may(Operation::SeeTopic, topic)
    }

    pub(super) fn reads_topic(&self, topic: &str) -> bool {
        self.may(Operation::ReadTopic, topic)
    }

    /// Returns what a broker needs to hide parts of a topic's results from this viewer's search.
    pub(super) fn reader(&self, topic: &str) -> Option<Reader> {
        self.login.as_ref()?;
        self.user().map_or(Some(Reader::default()), |user| Reader::of(user, topic))
    }

    pub(super) fn sees_group(&self, group: &str) -> bool {
        self.may(Operation::SeeGroup, group)
    }

    pub(super) fn require(&self, right: &Right) -> Result<(), Problem> {
        let mut needs = right.operation.needs(&right.group, &right.topic);
        let Some(missing) = needs.find(|need| !self.has(*need)) else { return Ok(()) };
        let needed = match (missing.resource, missing.any_of) {
            _ if self.is_read_only() && !missing.only_reads => "a user who is not read-only".into(),
            (_, []) => "a super user".to_owned(),
            (group @ Resource::Group(_), _) => format!("a permission for {group}"),
            (topic, [Action::Manage]) => format!("MANAGE on {topic}, or a super user"),
            (topic, [Action::Pub]) => format!("PUB on {topic}"),
            (topic, _) => format!("SUB on {topic}"),
        };
        Err(Problem::forbidden(format!("This needs {needed}.")))
    }
}

fn log_in(
    users: &Users,
    credentials: &BasicCredentials,
    peer: IpAddr,
    throttle: &Throttle,
) -> Result<(), AccessError> {
    let BasicCredentials { access_key, authorization } = credentials;
    let signed = CallSignature::read(Some(authorization), Some(BasicCredentials::SIGNED))?;
    if signed.access_key() != access_key {
        return Err(AccessError::UnknownAccessKey);
    }
    throttle.log_in(Instant::now, false, &Origin::new(peer).basic(None), users, &signed)
}

fn is_loopback(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name.eq_ignore_ascii_case("localhost")
            || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    })
}
