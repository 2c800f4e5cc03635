//! Keeps web pages out, and finds the user of a call.

use std::net::Ipv4Addr;

use hyper::header::{AUTHORIZATION, AsHeaderName, HOST, HeaderName, ORIGIN, USER_AGENT};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Version};
use waybill_ops::access::{AccessError, BasicCredentials, CallerIdentity};

use super::errors::Failure;
use crate::link::Link;
use crate::messaging::{Messaging, Problem};

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// Nobody can register a name below these.
const PRIVATE_DOMAINS: [&str; 4] = ["localhost", "local", "internal", "svc"];

fn header(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Refuses all calls if they are off, and those that a web page may have made.
pub(super) fn admit(core: &Messaging, head: &Parts, link: &Link) -> Result<(), Failure> {
    let (config, headers) = (core.config.get(), &head.headers);
    if !config.http_enable {
        let text = "the HTTP calls are turned off; set httpEnable";
        return Err(Failure::new(StatusCode::NOT_IMPLEMENTED, "NOT_IMPLEMENTED", text));
    }
    let forbidden = |text: &str| Failure::new(StatusCode::FORBIDDEN, "FORBIDDEN", text);
    if headers.contains_key(ORIGIN) || headers.get(FETCH_SITE).is_some_and(|site| site != "none") {
        return Err(forbidden(
            "web pages may not call this port; call it from a server, without Origin",
        ));
    }
    // A page that points its own name at this port sends neither header with a GET. It has no
    // credentials, and no certificate, without which browsers do not speak HTTP/2.
    if core.access.is_enabled() || head.version == Version::HTTP_2 {
        return Ok(());
    }
    let may_be_browser = link.peer.is_some_and(|peer| peer.ip().is_loopback())
        || header(headers, USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/"));
    let host = header(headers, HOST).unwrap_or_default();
    if may_be_browser && !is_trusted(host, &config.http_allowed_hosts) {
        return Err(forbidden(&format!(
            "a web page could have pointed {host} at this port; use an IP address or localhost, \
             add the name to httpAllowedHosts, or turn on authentication"
        )));
    }
    Ok(())
}

fn is_trusted(host: &str, allowed: &str) -> bool {
    // Of an IPv6 address this leaves a part without a dot.
    let name = host.split(':').next().unwrap_or_default().trim_end_matches('.');
    let Some((_, domain)) = name.rsplit_once('.') else { return true };
    name.parse::<Ipv4Addr>().is_ok()
        || PRIVATE_DOMAINS.iter().any(|private| domain.eq_ignore_ascii_case(private))
        || allowed.split(',').any(|known| known.trim().eq_ignore_ascii_case(name))
}

/// Checks Basic credentials, or the signature that gRPC clients send.
pub(super) fn authenticate(
    core: &Messaging,
    headers: &HeaderMap,
    link: &Link,
) -> Result<CallerIdentity, Failure> {
    if !core.access.is_enabled() {
        return Ok(CallerIdentity::default());
    }
    let authorization = header(headers, AUTHORIZATION);
    let Some(basic) = authorization.and_then(BasicCredentials::read) else {
        return core
            .authenticate(&link.origin, authorization, header(headers, "x-mq-date-time"))
            .map_err(unauthorized);
    };
    let origin = link.origin.basic(link.peer.map(|peer| peer.ip()));
    match core.authenticate(&origin, Some(&basic.authorization), Some(BasicCredentials::SIGNED)) {
        // A signature's access key ends at a separator.
        Ok(identity) if identity.access_key() != Some(basic.access_key.as_str()) => {
            Err(unauthorized(AccessError::UnknownAccessKey.into()))
        }
        other => other.map_err(unauthorized),
    }
}

fn unauthorized(problem: Problem) -> Failure {
    if let Problem::Access(AccessError::Slowed { seconds }) = problem {
        let text = format!("too many calls with a wrong secret key; try again in {seconds} s");
        let failure = Failure::new(StatusCode::TOO_MANY_REQUESTS, "TOO_MANY_REQUESTS", text);
        return failure.retry_after(seconds);
    }
    let text = format!("{problem}; send access key and secret key as Basic credentials");
    Failure::new(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", text)
}
