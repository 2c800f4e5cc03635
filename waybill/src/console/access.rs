//! Admits requests: credentials, permissions, and the checks against foreign pages.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use http::uri::Authority;
use http::{HeaderMap, Method, StatusCode};
use waybill_ops::access::{
    Action, BasicCredentials, CallSignature, Need, Resource, Throttle, Users,
};

use super::problem::Problem;

/// A permission that a page or an action requires.
#[derive(Debug, Clone)]
pub(super) enum Right {
    Consume(String),
    Send(String),
    Group(String),
    /// Clients have no permission for administration, so it is left to super users.
    Administer,
}

/// The sender of a request: the users and an access key, or `None` if access control is off.
pub(super) struct Viewer(Option<(Arc<Users>, String)>);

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
            return is_loopback(host).then_some(Self(None)).ok_or_else(|| {
                Problem::forbidden(
                    "A console without users answers only as localhost or 127.0.0.1.",
                )
            });
        };
        if let Some(credentials) = header("authorization").and_then(BasicCredentials::read) {
            let is_valid = authenticate(&users, &credentials);
            let name = credentials.access_key;
            throttle.attempt(Instant::now(), peer, &name, is_valid).map_err(|wait| {
                let seconds = wait.as_secs() + 1;
                let text = format!("Too many failed sign-ins. Try again in {seconds} s.");
                Problem::new(StatusCode::TOO_MANY_REQUESTS, text)
            })?;
            if is_valid {
                return Ok(Self(Some((users, name))));
            }
        }
        Err(Problem::new(
            StatusCode::UNAUTHORIZED,
            "Sign in with your access key as the name and your secret key as the password.",
        ))
    }

    pub(super) fn name(&self) -> Option<&str> {
        self.0.as_ref().map(|(_, name)| name.as_str())
    }

    fn may(&self, resource: Resource<'_>, any_of: &'static [Action]) -> bool {
        let Some((users, name)) = &self.0 else { return true };
        users.get(name).is_some_and(|user| user.may(Need { resource, any_of }))
    }

    pub(super) fn is_administrator(&self) -> bool {
        // No permission can satisfy an empty list of actions; only a super user passes.
        self.may(Resource::Topic(""), &[])
    }

    pub(super) fn sees_topic(&self, topic: &str) -> bool {
        self.may(Resource::Topic(topic), &[Action::Pub, Action::Sub])
    }

    pub(super) fn reads_topic(&self, topic: &str) -> bool {
        self.may(Resource::Topic(topic), &[Action::Sub])
    }

    pub(super) fn sees_group(&self, group: &str) -> bool {
        self.may(Resource::Group(group), &[Action::Sub])
    }

    pub(super) fn require(&self, right: &Right) -> Result<(), Problem> {
        let (allowed, needed) = match right {
            Right::Consume(topic) => (self.reads_topic(topic), format!("SUB on topic {topic}")),
            Right::Send(topic) => {
                (self.may(Resource::Topic(topic), &[Action::Pub]), format!("PUB on topic {topic}"))
            }
            Right::Group(group) => {
                (self.sees_group(group), format!("a permission for group {group}"))
            }
            Right::Administer => (self.is_administrator(), "a super user".to_owned()),
        };
        if allowed { Ok(()) } else { Err(Problem::forbidden(format!("This needs {needed}."))) }
    }
}

fn authenticate(users: &Users, credentials: &BasicCredentials) -> bool {
    let BasicCredentials { access_key, authorization } = credentials;
    CallSignature::read(Some(authorization), Some(BasicCredentials::SIGNED)).is_ok_and(|signed| {
        signed.access_key() == access_key && users.authenticate(&signed).is_ok()
    })
}

fn is_loopback(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name.eq_ignore_ascii_case("localhost")
            || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    })
}
