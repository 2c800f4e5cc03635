//! Parsing and formatting of timestamps.

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, date};
use waybill_ops::clock;

use crate::quantity;

/// Civil times reach the end of the year 9999, which a `jiff::Timestamp` does not.
const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

/// Parses RFC 3339, a Unix time, `now`, or a duration before now. Returns Unix milliseconds.
///
/// # Errors
/// The message lists the accepted forms.
pub(crate) fn parse(text: &str) -> Result<i64, String> {
    parse_at(text, clock::now_ms())
}

fn parse_at(text: &str, now_ms: i64) -> Result<i64, String> {
    let wrong = || {
        format!(
            "\"{text}\" is not a time: use 2026-11-30T16:00:00Z, seconds or milliseconds since \
             1970, now, or 30s, 1h30m, 2d for that long ago"
        )
    };
    if let Ok(number) = text.parse::<u64>() {
        // 2026, 20261130 and 20261130160000 are dates to their writers, but not as Unix times.
        let is_date = matches!(text.len(), 4 | 8 | 14) && text.starts_with("20");
        return i64::try_from(unix_ms(number)).ok().filter(|_| !is_date).ok_or_else(wrong);
    }
    if text == "now" {
        return Ok(now_ms);
    }
    if let Ok(ago) = quantity::duration(text) {
        let ago = i64::try_from(ago.as_millis()).map_err(|_too_long| wrong())?;
        return Ok(now_ms.saturating_sub(ago).max(0));
    }
    rfc3339(text).ok_or_else(wrong)
}

/// Tells the unit of a Unix time by its size. Each of the ranges, read as milliseconds, would be
/// before 1974 or after the year 9999.
fn unix_ms(number: u64) -> u64 {
    match number {
        100_000_000..100_000_000_000 => number * 1_000,
        1_000_000_000_000_000..10_000_000_000_000_000 => number / 1_000,
        1_000_000_000_000_000_000..5_000_000_000_000_000_000 => number / 1_000_000,
        ms => ms,
    }
}

fn rfc3339(text: &str) -> Option<i64> {
    let number = |range: std::ops::Range<usize>,
                  allowed: std::ops::RangeInclusive<i64>|
     -> Option<i64> {
        let digits =
            text.get(range).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))?;
        digits.parse().ok().filter(|number| allowed.contains(number))
    };
    let is = |at: usize, wanted: &[u8]| {
        text.as_bytes().get(at).is_some_and(|byte| wanted.contains(byte))
    };
    let marks = is(4, b"-") && is(7, b"-") && is(10, b"Tt ") && is(13, b":") && is(16, b":");
    let day: Date = text.get(..10)?.parse().ok()?;
    if !marks || day < EPOCH.date() {
        return None;
    }
    let (hour, minute, second) =
        (number(11..13, 0..=23)?, number(14..16, 0..=59)?, number(17..19, 0..=59)?);
    let mut rest = text.get(19..)?;
    let mut ms = 0;
    if let Some(fraction) = rest.strip_prefix('.') {
        let digits = fraction.bytes().take_while(u8::is_ascii_digit).count();
        let (read, behind) =
            fraction.split_at_checked(digits).filter(|_| (1..=9).contains(&digits))?;
        ms = format!("{read:0<3}").get(..3)?.parse().ok()?;
        rest = behind;
    }
    let offset_minutes = match rest {
        "Z" | "z" => 0,
        _ => {
            let (sign, rest) = rest.split_at_checked(1)?;
            let (hours, minutes) = rest
                .split_once(':')
                .filter(|(hours, minutes)| hours.len() == 2 && minutes.len() == 2)?;
            let (hours, minutes): (i64, i64) = (hours.parse().ok()?, minutes.parse().ok()?);
            match sign {
                "+" => hours * 60 + minutes,
                "-" => -(hours * 60 + minutes),
                _other => return None,
            }
        }
    };
    let seconds = (hour * 60 + minute - offset_minutes) * 60 + second;
    Some((day.duration_since(EPOCH.date()).as_secs() + seconds) * 1_000 + ms)
}

/// Formats Unix milliseconds as `2026-11-30T16:00:00.000Z`.
pub(crate) fn text(ms: i64) -> String {
    match EPOCH.checked_add(SignedDuration::from_millis(ms)) {
        Ok(time) if ms >= 0 => format!("{time:.3}Z"),
        _ => format!("{ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_timestamps() {
        let at = |text| parse_at(text, 10_000_000);
        assert_eq!(at("1796054451000"), Ok(1_796_054_451_000));
        for same in ["1796054451", "1796054451000000", "1796054451000000000"] {
            assert_eq!(at(same), Ok(1_796_054_451_000), "{same}");
        }
        assert_eq!((at("0"), at("now")), (Ok(0), Ok(10_000_000)));
        assert_eq!(at("2h"), Ok(10_000_000 - 7_200_000));
        assert_eq!(at("3h"), Ok(0), "not before 1970");
        assert_eq!(at("1970-01-01T00:00:00Z"), Ok(0));
        assert_eq!(at("2026-11-30T16:20:51Z"), Ok(1_796_055_651_000));
        assert_eq!(at("2026-11-30t16:20:51.5z"), Ok(1_796_055_651_500));
        assert_eq!(at("2026-11-30 18:20:51.123456+02:00"), Ok(1_796_055_651_123));
        assert_eq!(at("2026-11-30T10:50:51-05:30"), Ok(1_796_055_651_000));
        assert_eq!(at("2024-02-29T00:00:00Z"), Ok(1_709_164_800_000));
        for wrong in [
            "",
            "-1",
            "today",
            "2026",
            "20261130",
            "20261130160000",
            "2026-11-30",
            "2026-11-30T16:20:51",
            "2026-13-01T00:00:00Z",
            "2025-02-29T00:00:00Z",
            "2026-11-30T24:00:00Z",
            "2026-11-30T16:20:51.Z",
            "2026-11-30T16:20:51+2:00",
            "2026/11/30T16:20:51Z",
            "2026-11-3éT16:20:51Z",
            "99999999999999999999",
        ] {
            assert!(at(wrong).is_err_and(|said| said.contains("2026-11-30T16:00:00Z")), "{wrong}");
        }
    }

    #[test]
    fn timestamps_round_trip() {
        for ms in [
            0,
            951_782_400_000,
            1_709_164_800_000,
            1_796_055_651_123,
            4_107_542_399_999,
            253_402_300_799_999,
        ] {
            assert_eq!(parse_at(&text(ms), 0), Ok(ms), "{}", text(ms));
        }
        assert_eq!(text(1_796_055_651_123), "2026-11-30T16:20:51.123Z");
        assert_eq!(text(-1), "-1ms");
        assert_eq!(text(i64::MAX), format!("{}ms", i64::MAX));
    }
}
