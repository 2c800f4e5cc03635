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
