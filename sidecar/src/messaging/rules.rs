//! The rules for names, handles, durations and filters. Pure.

use waybill_protocol::internal::job_queue::DELAY_MAX_MS;
use waybill_protocol::{filter::Condition, handle::ReceiptHandle, names};

use super::problem::Problem;
use crate::backend::{Filter, FilterKind};
use crate::config::Config;
use crate::limits;

/// Validates and returns a topic name.
pub(crate) fn topic(name: &str) -> Result<&str, Problem> {
    names::validate_topic(name).map_err(|error| Problem::of_topic(name, error))?;
    Ok(name)
}

/// Validates and returns a consumer group name.
pub(crate) fn group(name: &str) -> Result<&str, Problem> {
    names::validate_group(name).map_err(|error| Problem::of_group(name, error))?;
    Ok(name)
}

/// Parses a client's receipt handle.
pub(crate) fn handle(text: &str) -> Result<ReceiptHandle, Problem> {
    if text.len() > limits::HANDLE_BYTES {
        return Err(Problem::HandleMalformed("too long".to_owned()));
    }
    text.parse().map_err(|error| Problem::HandleMalformed(format!("{error}")))
}

/// Validates an attempt id, treating an empty one as absent.
pub(crate) fn attempt_id(id: Option<String>) -> Result<Option<String>, Problem> {
    if id.as_ref().is_some_and(|id| id.len() > limits::ATTEMPT_ID_BYTES) {
        return Err(Problem::AttemptIdTooLong);
    }
    Ok(id.filter(|id| !id.is_empty()))
}

/// Validates and returns the invisible duration of a receive.
pub(crate) fn receive_invisible_ms(wanted_ms: i64, config: &Config) -> Result<i64, Problem> {
    invisible_ms(wanted_ms, config.min_invisible_time_ms_for_recv, config)
}

/// Validates and returns the invisible duration of an extension; 0 means visible at once.
pub(crate) fn change_invisible_ms(wanted_ms: i64, config: &Config) -> Result<i64, Problem> {
    invisible_ms(wanted_ms, 0, config)
}

/// Clamps the delay of a retry. A client that follows its group's policy would repeat a rejected
/// one forever.
pub(crate) fn retry_delay_ms(wanted_ms: i64, is_job_queue: bool, config: &Config) -> i64 {
    wanted_ms
        .clamp(0, if is_job_queue { DELAY_MAX_MS } else { config.max_invisible_time_ms.max(0) })
}

fn invisible_ms(wanted_ms: i64, min_ms: i64, config: &Config) -> Result<i64, Problem> {
    if wanted_ms < min_ms {
        return Err(Problem::InvisibleTooShort(min_ms));
    }
    if wanted_ms > config.max_invisible_time_ms {
        return Err(Problem::InvisibleTooLong(config.max_invisible_time_ms));
    }
    Ok(wanted_ms)
}

/// Validates a receive's filter. An empty expression matches everything.
///
/// # Errors
/// The expression is too long or malformed.
pub fn filter(kind: FilterKind, expression: &str) -> Result<Filter, Problem> {
    let text = expression.trim();
    if text.len() > limits::FILTER_BYTES {
        return Err(Problem::Filter("too long".to_owned()));
    }
    if text.is_empty() || text == "*" {
        return Ok(take_all());
    }
    if kind == FilterKind::Tag && tags(text).next().is_none() {
        return Err(Problem::Filter("no tag in it".to_owned()));
    }
    if kind == FilterKind::Sql92
        && let Err(error) = Condition::parse(text)
    {
        return Err(Problem::Filter(error.to_string()));
    }
    Ok(Filter { kind, expression: text.to_owned() })
}

pub(crate) fn take_all() -> Filter {
    Filter { kind: FilterKind::Tag, expression: "*".to_owned() }
}

/// Splits a tag expression into tags.
fn tags(expression: &str) -> impl Iterator<Item = &str> {
    expression.split("||").map(str::trim).filter(|tag| !tag.is_empty())
}

/// Returns whether the filter matches this exact tag. Brokers may compare only hashes.
#[must_use]
pub(crate) fn wants_tag(filter: &Filter, tag: Option<&str>) -> bool {
    filter.kind != FilterKind::Tag
        || filter.expression == "*"
        || tag.is_some_and(|tag| tags(&filter.expression).any(|wanted| wanted == tag))
}
