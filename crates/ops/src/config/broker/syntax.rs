//! The syntax of names, URLs, peer lists and delay levels.

use super::PostgresUrl;
use crate::address;
use crate::config::key::{DAY, HOUR, MINUTE, SECOND};

/// RocketMQ's default of `messageDelayLevel`.
pub const DEFAULT_DELAY_LEVELS: &str = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h";
const DELAY_LEVELS_MAX: usize = 1_024;
const DELAY_MS_MAX: i64 = 10 * 365 * DAY;

/// Every peer polls every other, so the traffic grows with the square of this number.
const PEERS_MAX: usize = 256;

pub(super) const URL_FORMS: &str = "s3://bucket, gs://bucket, az://account/container, oss://bucket \
                                    or cos://bucket-appid, with an optional /prefix, or \
                                    postgres://user@host/database";

/// Receipt handles contain the name and use spaces as separators.
pub(super) fn is_name(name: &str) -> bool {
    (1..=127).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

pub(super) fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split([';', ',']).map(str::trim).filter(|entry| !entry.is_empty())
}

/// Returns whether a name is safe as one step of a path.
pub(super) fn is_segment(name: &str) -> bool {
    is_name(name) && name != "." && name != ".."
}

pub(super) fn is_url(url: &str) -> bool {
    let is_path = |path: &str| path.strip_suffix('/').unwrap_or(path).split('/').all(is_segment);
    let is_bucket = |(scheme, path): (&str, &str)| match scheme {
        "s3" | "gs" | "oss" | "cos" => is_path(path),
        "az" => is_path(path) && path.trim_end_matches('/').contains('/'),
        _ => false,
    };
    // The URL of a database has a check of its own, which says what is wrong with it.
    url.is_empty()
        || PostgresUrl::has_scheme(url)
        || (url.len() <= 512 && url.split_once("://").is_some_and(is_bucket))
}

pub(super) fn is_endpoint(url: &str) -> bool {
    let is_server = |server: &str| {
        let server = server.strip_suffix('/').unwrap_or(server);
        !server.contains(['@', '/'])
            && (address::check(server).is_ok() || address::check(&format!("{server}:1")).is_ok())
    };
    let plain = url.strip_prefix("cname+").unwrap_or(url);
    url.is_empty()
        || plain.strip_prefix("https://").or(plain.strip_prefix("http://")).is_some_and(is_server)
}

pub(super) fn are_peers(list: &str) -> bool {
    let mut seen = std::collections::BTreeSet::new();
    entries(list).count() <= PEERS_MAX
        && entries(list).all(|entry| {
            entry.split_once('=').is_some_and(|(name, at)| {
                is_segment(name)
                    && address::check(at).is_ok()
                    && seen.insert(name)
                    && seen.insert(at)
            })
        })
}

/// Returns the delay of each level of `messageDelayLevel` in milliseconds, starting at level 1, or
/// `None` if the text is invalid. The list is never empty.
#[must_use]
pub fn delay_levels_ms(text: &str) -> Option<Vec<i64>> {
    let level = |level: &str| {
        let units = [('s', SECOND), ('m', MINUTE), ('h', HOUR), ('d', DAY)];
        let (count, unit_ms) =
            units.into_iter().find_map(|(unit, ms)| Some((level.strip_suffix(unit)?, ms)))?;
        Some(i64::from(count.parse::<u32>().ok()?) * unit_ms).filter(|ms| *ms <= DELAY_MS_MAX)
    };
    let levels: Vec<i64> = text.split_whitespace().map(level).collect::<Option<_>>()?;
    (1..=DELAY_LEVELS_MAX).contains(&levels.len()).then_some(levels)
}
