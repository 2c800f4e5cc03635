//! The meaning of a handler's status and headers. Pure.

use std::time::{Duration, SystemTime};

use http::header::RETRY_AFTER;
use http::{HeaderMap, StatusCode};

use crate::work::ending::{Outcome, Trouble};

const OUTCOME: &str = "waybill-outcome";
/// Keeps the arithmetic on a delay in range. The server's own limit is lower.
const DELAY_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);
/// Only gunicorn's own error page has this markup. It has no `Server` header.
const GUNICORN_ERROR: &str = "<h1><p>Internal Server Error</p></h1>";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) outcome: Outcome,
    pub(super) trouble: Option<Trouble>,
    /// Follows the status in the job's error.
    pub(super) remark: &'static str,
}

pub(super) fn judge(
    status: StatusCode,
    headers: &HeaderMap,
    fail_on: &[u16],
    now: SystemTime,
) -> Verdict {
    let delay = retry_after(headers, now);
    let mut verdict = Verdict { outcome: Outcome::Failed(delay), trouble: None, remark: "" };
    if let Some(stated) = headers.get(OUTCOME) {
        match stated.as_bytes().to_ascii_lowercase().as_slice() {
            b"fail" => verdict.outcome = Outcome::FailedForGood,
            b"snooze" => verdict.outcome = Outcome::Snoozed(delay),
            // A misspelt outcome must not acknowledge the job.
            _ => verdict.remark = "; Waybill-Outcome must be fail or snooze",
        }
        return verdict;
    }
    match status.as_u16() {
        200..=299 => verdict.outcome = Outcome::Succeeded,
        code if fail_on.contains(&code) => verdict.outcome = Outcome::FailedForGood,
        300..=399 => {
            verdict.remark = "; redirects are not followed, so give --url the final address"
        }
        401 | 403..=405 => verdict.trouble = Some(Trouble::WrongRequest),
        502 if delay.is_none() => verdict.trouble = Some(Trouble::BadGateway),
        429 | 503 => verdict.trouble = Some(Trouble::Overload(delay)),
        431 => verdict.remark = "; --envelope moves properties and checkpoint into the body",
        504 => {
            verdict.remark = "; if a proxy has given up, the handler still runs beside the next \
                              job, so raise the proxy's time limit (nginx: proxy_read_timeout) \
                              above the longest job";
        }
        _ => {}
    }
    verdict
}

/// Returns advice for a failure that may be gunicorn's timeout, which is at least a second.
pub(super) fn timeout_advice(body: &str, took: Duration) -> Option<String> {
    let seconds = took.as_secs_f64().round();
    (seconds >= 1.0 && body.contains(GUNICORN_ERROR)).then(|| {
        format!(
            "; gunicorn ended the job after {seconds} s: if its log says WORKER TIMEOUT, start it \
             with --timeout 0, and with as many --threads as jobs run at once"
        )
    })
}

fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    let delay = match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok()?,
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default(),
    };
    Some(delay.min(DELAY_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_and_otherwise_ignored() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(60);
        for (text, seconds) in [
            ("90", Some(90)),
            ("Thu, 01 Jan 1970 00:03:00 GMT", Some(120)),
            ("Thu, 01 Jan 1970 00:00:00 GMT", Some(0)),
            ("99999999999999", Some(DELAY_MAX.as_secs())),
            ("-1", None),
            ("NaN", None),
            ("soon", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().expect("a value"))]);
            assert_eq!(retry_after(&headers, now), seconds.map(Duration::from_secs), "{text}");
        }
    }
}
