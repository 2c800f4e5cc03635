//! Parses the message properties that request a delay. Pure.

use waybill_ops::config::broker::delay_levels_ms;
use waybill_protocol::message::properties;
use waybill_protocol::message::properties::{
    DELAY, TIMER_DELAY_LEVEL, TIMER_DELAY_MS, TIMER_DELAY_SEC, TIMER_DELIVER_MS, TIMER_DEQUEUE_MS,
    TIMER_ENQUEUE_MS, TIMER_OUT_MS,
};

/// Precedes a relative delay in a delivered message. Clients read the same number, and the broker
/// can tell a message that is passed on from one whose sender has set the delay again.
const ELAPSED: char = '0';

const SECOND: i64 = 1_000;

/// Returns the level that applies and its delay in milliseconds. `levels` is `messageDelayLevel`.
///
/// Level 0 has no delay; higher levels are capped at the last.
#[must_use]
pub fn level_ms(levels: &str, level: u32) -> (u32, i64) {
    let delays = delay_levels_ms(levels).unwrap_or_default();
    (1..=level).zip(delays).last().unwrap_or((0, 0))
}

/// A valid request for delayed delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelayRequest {
    /// The due time, which is in the future, in milliseconds since 1970.
    pub due_ms: u64,
    /// The properties to deliver. As in Apache, only a level delays them if they are sent again.
    pub properties: String,
}

/// The reason for rejecting a delay.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DelayError {
    /// A delay property is not an integer.
    #[error("{name} is {value:?}, not a whole number")]
    NotANumber {
        /// The property.
        name: &'static str,
        /// The value, truncated.
        value: String,
    },
    /// The delay exceeds the broker's limit.
    #[error(
        "timer message illegal: it is due {delay_ms} ms from now, and messages are delayed for \
         at most {max_ms} ms (timerMaxDelaySec)"
    )]
    TooLate {
        /// The requested delay.
        delay_ms: i64,
        /// The longest allowed delay.
        max_ms: i64,
    },
}

/// Returns the requested delay, or `None` if there is none or the due time has passed.
///
/// The precedence is delay level, TIMER_DELAY_SEC, TIMER_DELAY_MS, TIMER_DELIVER_MS. Levels are
/// capped at the last one and are exempt from `max_delay_ms`.
///
/// # Errors
/// A value is not an integer, or the delay exceeds `max_delay_ms`.
pub fn parse_delay(
    raw: &str,
    now_ms: i64,
    max_delay_ms: i64,
    levels: &str,
) -> Result<Option<DelayRequest>, DelayError> {
    // Fast path for most messages: every delay property contains this substring.
    if !raw.contains("DEL") {
        return Ok(None);
    }
    let given = DelayProperties::read(raw);
    let level = number(DELAY, given.level)?.unwrap_or(0);
    if level > 0 {
        let (level, delay_ms) = level_ms(levels, u32::try_from(level).unwrap_or(u32::MAX));
        return Ok(Some(leveled(raw, level, now_ms.saturating_add(delay_ms))));
    }
    let due_ms = if let Some(seconds) = number(TIMER_DELAY_SEC, given.seconds)? {
        now_ms.saturating_add(seconds.saturating_mul(SECOND))
    } else if let Some(ms) = number(TIMER_DELAY_MS, given.ms)? {
        now_ms.saturating_add(ms)
    } else if let Some(at) = number(TIMER_DELIVER_MS, given.at)? {
        at
    } else {
        return Ok(None);
    };
    if due_ms <= now_ms {
        return Ok(None);
    }
    let delay_ms = due_ms.saturating_sub(now_ms);
    if delay_ms > max_delay_ms {
        return Err(DelayError::TooLate { delay_ms, max_ms: max_delay_ms });
    }
    let earlier = [TIMER_OUT_MS, TIMER_ENQUEUE_MS, TIMER_DEQUEUE_MS, TIMER_DELAY_LEVEL];
    let mut properties = delivered(raw, if given.out { &earlier } else { &[] }, &[]);
    for (name, value) in [(TIMER_DELAY_SEC, given.seconds), (TIMER_DELAY_MS, given.ms)] {
        if let Some(number) = value.and_then(|text| text.trim().parse::<u64>().ok()) {
            properties::set(&mut properties, name, &format!("{ELAPSED}{number}"));
        } else if value.is_some() {
            properties::remove(&mut properties, name);
        }
    }
    properties::add(&mut properties, TIMER_OUT_MS, &due_ms.to_string());
    Ok(Some(DelayRequest { due_ms: due_ms.unsigned_abs(), properties }))
}

/// Returns the request for a delay that is shown as `level`.
pub(in crate::core) fn leveled(raw: &str, level: u32, due_ms: i64) -> DelayRequest {
    let names =
        [DELAY, TIMER_DELAY_SEC, TIMER_DELAY_MS, TIMER_DELIVER_MS, TIMER_DELAY_LEVEL, TIMER_OUT_MS];
    let numbers =
        [(DELAY, level.into()), (TIMER_DELAY_LEVEL, level.into()), (TIMER_OUT_MS, due_ms)];
    let properties = delivered(raw, &names, &numbers);
    DelayRequest { due_ms: due_ms.max(0).unsigned_abs(), properties }
}

/// Returns whether the properties name a due time or a delay other than a level.
pub(in crate::core) fn has_timer(raw: &str) -> bool {
    let names = [TIMER_DELIVER_MS, TIMER_DELAY_MS, TIMER_DELAY_SEC];
    names.into_iter().any(|name| properties::get(raw, name).is_some())
}

/// Adds the times at which Apache's timer would have taken and released a message that has waited.
///
/// Without `queued_ms`, the message counts as released at its due time.
pub(in crate::core) fn note_timer(raw: &mut String, sent_ms: i64, queued_ms: Option<i64>) {
    let due_ms = properties::get(raw, TIMER_OUT_MS).and_then(|due| due.parse::<i64>().ok());
    if let Some(due_ms) = due_ms
        && has_timer(raw)
        && properties::get(raw, TIMER_DEQUEUE_MS).is_none()
    {
        properties::set(raw, TIMER_ENQUEUE_MS, &sent_ms.min(due_ms).to_string());
        properties::add(raw, TIMER_DEQUEUE_MS, &queued_ms.unwrap_or(due_ms).to_string());
    }
}

/// Returns the properties with `names` removed and `numbers` added.
fn delivered(raw: &str, names: &[&str], numbers: &[(&str, i64)]) -> String {
    // 48 bytes cover a name, a number and their separators.
    let mut properties = String::with_capacity(raw.len() + 48 * numbers.len().max(1));
    properties.push_str(raw);
    for name in names {
        properties::remove(&mut properties, name);
    }
    for (name, number) in numbers {
        properties::add(&mut properties, name, &number.to_string());
    }
    properties
}

/// The last value of each delay property.
#[derive(Default)]
struct DelayProperties<'a> {
    level: Option<&'a str>,
    seconds: Option<&'a str>,
    ms: Option<&'a str>,
    at: Option<&'a str>,
    /// Whether the message has been delayed before.
    out: bool,
}

impl<'a> DelayProperties<'a> {
    fn read(raw: &'a str) -> Self {
        let mut given = Self::default();
        for (name, value) in properties::iter(raw) {
            let of = match name {
                DELAY => &mut given.level,
                TIMER_DELAY_SEC => &mut given.seconds,
                TIMER_DELAY_MS => &mut given.ms,
                TIMER_DELIVER_MS => &mut given.at,
                TIMER_OUT_MS => {
                    given.out = true;
                    continue;
                }
                _ => continue,
            };
            *of = Some(value);
        }
        if given.out {
            given.seconds = given.seconds.filter(|value| !value.starts_with(ELAPSED));
            given.ms = given.ms.filter(|value| !value.starts_with(ELAPSED));
        }
        given
    }
}

fn number(name: &'static str, given: Option<&str>) -> Result<Option<i64>, DelayError> {
    let Some(text) = given else { return Ok(None) };
    let value = || text.chars().take(32).collect();
    text.trim().parse().map(Some).map_err(|_| DelayError::NotANumber { name, value: value() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;
    const HOUR: i64 = 3_600 * SECOND;
    const MAX: i64 = 24 * HOUR;

    fn parse_delay(raw: &str, now: i64, max: i64) -> Result<Option<DelayRequest>, DelayError> {
        super::parse_delay(raw, now, max, waybill_ops::config::broker::DEFAULT_DELAY_LEVELS)
    }

    fn raw(pairs: &[(&str, &str)]) -> String {
        properties::encode(pairs.iter().copied()).expect("properties")
    }

    fn due(pairs: &[(&str, &str)]) -> Option<i64> {
        parse_delay(&raw(pairs), NOW, MAX)
            .expect("the delay is valid")
            .map(|request| request.due_ms.cast_signed() - NOW)
    }

    #[test]
    fn every_level_has_its_delay() {
        let minutes = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 20, 30, 60, 120];
        let expected: Vec<i64> = [1, 5, 10, 30]
            .into_iter()
            .chain(minutes.map(|minutes| minutes * 60))
            .map(|seconds| seconds * 1_000)
            .collect();
        assert_eq!(expected.len(), 18);
        for (level, expected) in (1..).zip(expected) {
            let request = parse_delay(&raw(&[("a", "b"), ("DELAY", &level.to_string())]), NOW, 1)
                .expect("every level is valid");
            let request = request.expect("the message is delayed");
            assert_eq!(request.due_ms.cast_signed() - NOW, expected, "level {level}");
            let due = request.due_ms.to_string();
            let delivered = raw(&[
                ("a", "b"),
                ("DELAY", &level.to_string()),
                ("TIMER_DELAY_LEVEL", &level.to_string()),
                ("TIMER_OUT_MS", &due),
            ]);
            assert_eq!(request.properties, delivered);
        }
        assert_eq!(due(&[("DELAY", "19")]), Some(2 * HOUR));
        assert_eq!(due(&[("DELAY", &i64::MAX.to_string())]), Some(2 * HOUR));
        assert_eq!(due(&[("DELAY", "0")]), None);
        assert_eq!(due(&[("DELAY", "-3")]), None);
    }

    #[test]
    fn delay_properties_have_a_precedence() {
        let at = (NOW + 3_000).to_string();
        assert_eq!(due(&[("TIMER_DELIVER_MS", &at)]), Some(3_000));
        assert_eq!(due(&[("TIMER_DELIVER_MS", &at), ("TIMER_DELAY_MS", "2000")]), Some(2_000));
        assert_eq!(
            due(&[("TIMER_DELIVER_MS", &at), ("TIMER_DELAY_MS", "2000"), ("TIMER_DELAY_SEC", "1")]),
            Some(1_000)
        );
        assert_eq!(due(&[("TIMER_DELAY_SEC", "1"), ("DELAY", "2")]), Some(5_000));
        assert_eq!(due(&[("TIMER_DELAY_SEC", "1"), ("DELAY", "0")]), Some(1_000));
        assert_eq!(due(&[]), None);
        let request = parse_delay(&raw(&[("TIMER_DELIVER_MS", &at), ("x", "y")]), NOW, MAX)
            .expect("allowed")
            .expect("delayed");
        assert_eq!(
            request.properties,
            raw(&[("TIMER_DELIVER_MS", &at), ("x", "y"), ("TIMER_OUT_MS", &at)])
        );
        for (name, value) in [("TIMER_DELAY_MS", "3000"), ("TIMER_DELAY_SEC", "3")] {
            let request = parse_delay(&raw(&[(name, value), ("x", "y")]), NOW, MAX)
                .expect("allowed")
                .expect("delayed");
            let kept = format!("0{value}");
            assert_eq!(
                request.properties,
                raw(&[("x", "y"), (name, &kept), ("TIMER_OUT_MS", &at)])
            );
            assert_eq!(due(&[(name, value), ("TIMER_OUT_MS", "1")]), Some(3_000), "set again");
            assert_eq!(
                parse_delay(&request.properties, NOW + 3_000, MAX),
                Ok(None),
                "sent again as it was received"
            );
        }
    }

    #[test]
    fn delays_are_limited() {
        let parse_delay = |name: &str, value: i64| {
            parse_delay(&raw(&[(name, &value.to_string())]), NOW, MAX)
                .map(|request| request.is_some())
        };
        for (name, now) in [("TIMER_DELIVER_MS", NOW), ("TIMER_DELAY_MS", 0)] {
            assert_eq!(parse_delay(name, now), Ok(false), "now");
            assert_eq!(parse_delay(name, now - 1), Ok(false), "past");
            assert_eq!(parse_delay(name, i64::MIN), Ok(false), "long past");
            assert_eq!(parse_delay(name, now + 1), Ok(true));
            assert_eq!(parse_delay(name, now + MAX), Ok(true), "the most");
            assert_eq!(
                parse_delay(name, now + MAX + 1),
                Err(DelayError::TooLate { delay_ms: MAX + 1, max_ms: MAX })
            );
            assert!(parse_delay(name, i64::MAX).is_err(), "no overflow");
        }
        assert_eq!(parse_delay("TIMER_DELAY_SEC", i64::MAX).map_err(|_| ()), Err(()));
        assert_eq!(parse_delay("TIMER_DELAY_SEC", i64::MIN), Ok(false));
        assert_eq!(
            parse_delay("TIMER_DELIVER_MS", 253_402_300_799_999).map_err(|_| ()),
            Err(()),
            "the year 9999"
        );
    }

    #[test]
    fn invalid_numbers() {
        for name in ["DELAY", "TIMER_DELAY_SEC", "TIMER_DELAY_MS", "TIMER_DELIVER_MS"] {
            let refused = parse_delay(&raw(&[(name, "soon")]), NOW, MAX);
            assert!(
                matches!(refused, Err(DelayError::NotANumber { name: given, .. }) if given == name),
                "{refused:?}"
            );
        }
    }
}
