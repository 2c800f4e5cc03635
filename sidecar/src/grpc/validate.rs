//! Reads and validates the protobuf fields of requests. Every rejection is a [`Problem`].

use std::time::Duration;

use waybill_protocol::grpc::v2::{Endpoints, FilterExpression, FilterType, Resource};

use crate::config::Config;
use crate::limits;
use crate::messaging::{Filter, FilterKind, Problem, Subscription, rules};

fn name(resource: Option<&Resource>) -> &str {
    resource.map(|resource| resource.name.as_str()).unwrap_or_default()
}

/// Validates and returns a topic name.
pub(super) fn topic(resource: Option<&Resource>) -> Result<&str, Problem> {
    rules::topic(name(resource))
}

/// Validates and returns a consumer group name.
pub(super) fn group(resource: Option<&Resource>) -> Result<&str, Problem> {
    rules::group(name(resource))
}

/// Returns the names in a request, which the core validates.
pub(super) fn subscription<'a>(
    group: Option<&'a Resource>,
    topic: Option<&'a Resource>,
) -> Subscription<'a> {
    Subscription { group: name(group), topic: name(topic) }
}

/// Validates endpoints, which the response repeats for every queue.
pub(super) fn endpoints(endpoints: Option<Endpoints>) -> Result<Endpoints, Problem> {
    let endpoints = endpoints.unwrap_or_default();
    if endpoints.addresses.len() > limits::ENDPOINT_ADDRESSES {
        return Err(Problem::Endpoints("too many addresses"));
    }
    if endpoints.addresses.iter().any(|address| address.host.len() > limits::ENDPOINT_HOST_BYTES) {
        return Err(Problem::Endpoints("a host is too long"));
    }
    Ok(endpoints)
}

/// Returns how long a receive waits for a message.
///
/// `asked` is the requested wait, `deadline` the call's remaining time, and `request_timeout` the
/// client's timeout for ordinary calls.
pub(super) fn polling_ms(
    asked: Option<&prost_types::Duration>,
    deadline: Option<Duration>,
    request_timeout: Option<&prost_types::Duration>,
    old_client: bool,
    config: &Config,
) -> Result<i64, Problem> {
    let shortest = config.grpc_client_consumer_min_long_polling_timeout_ms;
    let longest = config.grpc_client_consumer_max_long_polling_timeout_ms.max(shortest);
    let remaining =
        deadline.map_or(i64::MAX, |left| i64::try_from(left.as_millis()).unwrap_or(i64::MAX));
    let reserve = config.long_polling_reserve_time_ms;
    let wanted = match asked {
        Some(asked) => duration_ms(asked),
        None => remaining.saturating_sub(request_timeout.map_or(0, duration_ms).max(0) / 2),
    };
    let polling = wanted.clamp(shortest, longest);
    // Allow for the milliseconds that an adequate deadline lost in transit.
    if polling > remaining && remaining.saturating_add(reserve) < shortest {
        // A wait below the minimum is honoured if the deadline allows no more.
        let short = wanted.max(0);
        let fits = asked.is_some() && short.saturating_add(reserve) <= remaining;
        return if fits { Ok(short) } else { Err(Problem::PollingTime { old_client }) };
    }
    Ok(polling.min(remaining.saturating_sub(reserve)).max(0))
}

/// Validates a receive's filter. An empty expression matches everything.
pub(super) fn filter(expression: Option<&FilterExpression>) -> Result<Filter, Problem> {
    let Some(filter) = expression else { return Ok(rules::take_all()) };
    let kind = match FilterType::try_from(filter.r#type) {
        Ok(FilterType::Tag | FilterType::Unspecified) => FilterKind::Tag,
        Ok(FilterType::Sql) => FilterKind::Sql92,
        Err(_) => return Err(Problem::Filter("unknown type".to_owned())),
    };
    rules::filter(kind, &filter.expression)
}

/// Converts a duration to whole milliseconds, saturating on overflow.
#[must_use]
pub(super) fn duration_ms(duration: &prost_types::Duration) -> i64 {
    duration.seconds.saturating_mul(1_000).saturating_add(i64::from(duration.nanos / 1_000_000))
}

#[cfg(test)]
mod tests;
