//! Tells clients where to export their own metrics.

use std::net::IpAddr;

use waybill_ops::address::without_brackets;
use waybill_ops::config::sidecar::MetricCollectorMode;
use waybill_protocol::grpc::v2::{Address, AddressScheme, Endpoints, Metric, Settings};

use crate::config::Config;

/// Returns the metric settings for a client with the settings `own`.
pub(super) fn settings(own: &Settings, config: &Config) -> Metric {
    let endpoints = match config.metric_collector_mode {
        MetricCollectorMode::Off => None,
        MetricCollectorMode::On => endpoints(&config.metric_collector_address),
        MetricCollectorMode::Proxy => own.access_point.clone(),
    };
    Metric { on: endpoints.is_some(), endpoints }
}

fn endpoints(address: &str) -> Option<Endpoints> {
    let (host, port) = address.rsplit_once(':')?;
    let host = without_brackets(host);
    let scheme = match host.parse() {
        Ok(IpAddr::V4(_)) => AddressScheme::IPv4,
        Ok(IpAddr::V6(_)) => AddressScheme::IPv6,
        Err(_) => AddressScheme::DomainName,
    };
    let address = Address { host: host.to_owned(), port: port.parse().ok()? };
    Some(Endpoints { scheme: scheme.into(), addresses: vec![address] })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mode_names_its_collector() {
        let own = Settings { access_point: endpoints("gateway:443"), ..Settings::default() };
        let told = |metric_collector_mode, address: &str| {
            let metric_collector_address = address.to_owned();
            let config =
                Config { metric_collector_mode, metric_collector_address, ..Config::default() };
            let metric = settings(&own, &config);
            let to = metric.endpoints.filter(|_| metric.on)?;
            Some((to.scheme(), to.addresses[0].host.clone(), to.addresses[0].port))
        };
        assert_eq!(told(MetricCollectorMode::Off, "otel:4317"), None);
        for (mode, address, scheme, host, port) in [
            (MetricCollectorMode::On, "otel:4317", AddressScheme::DomainName, "otel", 4317),
            (MetricCollectorMode::On, "10.0.0.1:1", AddressScheme::IPv4, "10.0.0.1", 1),
            (MetricCollectorMode::On, "[::1]:2", AddressScheme::IPv6, "::1", 2),
            (MetricCollectorMode::Proxy, "", AddressScheme::DomainName, "gateway", 443),
        ] {
            assert_eq!(told(mode, address), Some((scheme, host.to_owned(), port)));
        }
    }
}
