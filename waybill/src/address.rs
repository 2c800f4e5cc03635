//! Parsing of `host:port` arguments.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Validates `HOST:PORT` (an IPv6 host goes in brackets) and returns it unchanged.
///
/// # Errors
/// The message names the mistake and gives examples.
pub(crate) fn parse(text: &str) -> Result<String, String> {
    waybill_ops::address::check(text).map(|()| text.to_owned()).map_err(|wrong| {
        format!("{wrong}; an address is host:port, such as 127.0.0.1:8081, broker-0.example:10911 or [::1]:8081")
    })
}

/// Takes `HOST:PORT`, or a URL as the libraries do, and returns the former.
///
/// # Errors
/// See [`parse`].
pub(crate) fn parse_endpoint(text: &str) -> Result<String, String> {
    let (rest, port) = match text.split_once("://") {
        Some(("http", rest)) => (rest, 80),
        Some(("https", rest)) => (rest, 443),
        _ => return parse(text),
    };
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    let has_port = authority.contains(':') && !authority.ends_with(']');
    if has_port { parse(authority) } else { parse(&format!("{authority}:{port}")) }
}

/// Replaces a wildcard address with loopback, so that clients can connect to it.
pub(crate) fn reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(IpAddr::V4(Ipv4Addr::LOCALHOST));
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_may_be_a_url() {
        for (url, address) in [
            ("http://a:1/", "a:1"),
            ("http://[::1]", "[::1]:80"),
            ("https://queue.example", "queue.example:443"),
        ] {
            assert_eq!(parse_endpoint(url).as_deref(), Ok(address));
        }
        assert!(parse_endpoint("http://a/path").is_err() && parse_endpoint("ftp://a:1").is_err());
    }

    #[test]
    fn reports_what_an_address_looks_like() {
        assert_eq!(parse("[::1]:8081").as_deref(), Ok("[::1]:8081"));
        for wrong in ["foo", "::1:80"] {
            let said = parse(wrong).expect_err(wrong);
            assert!(
                said.contains("127.0.0.1:8081") && said.contains("[::1]:8081"),
                "{wrong}: {said}"
            );
        }
    }
}
