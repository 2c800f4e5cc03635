//! The values by which the store indexes jobs, and the cause of a failure. Pure.

use std::borrow::Cow;

use crate::job::{self, JobState};
use crate::message::properties;

/// Stands for the cause of a dead letter where the index expects the name of a property.
///
/// The hashes of its values are stored, so a change to the rules below needs another name.
pub const CAUSE: &str = "\u{1}cause 1";
/// The value of [`CAUSE`] for an expired job. No error gives it, since a cause is one line.
pub const EXPIRY: &str = "\nexpired";
/// The cause of every expired job.
pub const EXPIRED: &str = "the job expired";

const UNREPORTED: &str = "no error was reported";
const DEATH: &str = "the worker died";
const CAUSE_CHARS_MAX: usize = 200;
/// A short number after one of these words is a kind of failure, and names no single job.
const CODE_WORDS: [&str; 7] = ["code", "errno", "error", "exit", "http", "signal", "status"];
const CODE_DIGITS_MAX: usize = 3;

/// Returns the value of a property or of [`CAUSE`]. A message without it has the value `""`.
#[must_use]
#[inline]
pub fn value<'a>(raw: &'a str, name: &str) -> Cow<'a, str> {
    if name != CAUSE {
        return properties::get(raw, name).unwrap_or_default().into();
    }
    if properties::get(raw, job::CAUSE) == Some(JobState::Expired.word()) {
        return EXPIRY.into();
    }
    let error = properties::get(raw, properties::LAST_ERROR);
    if error.is_none() && properties::get(raw, properties::HOLDER_DEATHS).is_some() {
        return DEATH.into();
    }
    cause_of(error).into()
}

/// Returns what an error has in common with those of other jobs that have failed for one reason.
///
/// That is its main line, with `#` in place of numbers, ids and addresses. It is never empty.
#[must_use]
pub fn cause_of(error: Option<&str>) -> String {
    let line = without_addresses(&main_line(error.unwrap_or_default()));
    let mut cause = String::new();
    let mut previous = "";
    let mut rest = line.as_str();
    while let Some(first) = rest.chars().next() {
        let length = rest.find(|letter| !is_in_word(letter)).unwrap_or(rest.len());
        let (part, after) = rest.split_at(length.max(first.len_utf8()));
        if length == 0 {
            cause.push(if first.is_control() { '\u{FFFD}' } else { first });
        } else {
            if !is_variable(part, previous) {
                cause.push_str(part);
            } else if cause.ends_with("#.") {
                // `1.5` is one number, as `2` is.
                cause.pop();
            } else {
                cause.push('#');
            }
            previous = part;
        }
        rest = after;
    }
    if cause.is_empty() {
        return UNREPORTED.to_owned();
    }
    let shown: String = cause.chars().take(CAUSE_CHARS_MAX).collect();
    shown.trim_end().to_owned()
}

fn main_line(error: &str) -> String {
    let mut lines = error.lines().map(str::trim).filter(|line| !line.is_empty());
    let first = lines.next().unwrap_or_default();
    let main = match lines.next_back() {
        // `waybill work` reports the end of its program's output, and then the exit in brackets.
        Some(last) if is_exit(last) => [lines.next_back().unwrap_or(first), last],
        // Python itself names the exception after its stack.
        Some(last) if first.starts_with("Traceback") => [last_exception(error).unwrap_or(last), ""],
        // The message of a group is the same, whatever has failed in it.
        Some(_) if first.starts_with("ExceptionGroup: ") => {
            [last_exception(error).unwrap_or(first), ""]
        }
        _ => [first, ""],
    };
    Vec::from_iter(main.into_iter().flat_map(str::split_whitespace)).join(" ")
}

/// Tells `(exit code 2)` and `(HTTP 500)` from a sentence in brackets, such as the one with which
/// SQLAlchemy ends every error.
fn is_exit(line: &str) -> bool {
    let text = line.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')).unwrap_or_default();
    text.starts_with(char::is_lowercase) || text.starts_with("HTTP ")
}

/// Returns the line that follows the last stack of a Python traceback. More of the message may
/// follow it, with the details of one job.
fn last_exception(traceback: &str) -> Option<&str> {
    let mut exception = None;
    let mut is_in_stack = false;
    for line in traceback.lines() {
        // The members of a group have a margin.
        let line = line.trim_start().strip_prefix("| ").unwrap_or(line);
        if line.starts_with("  File ") {
            is_in_stack = true;
        } else if is_in_stack && line.starts_with(char::is_alphabetic) {
            exception = Some(line);
            is_in_stack = false;
        }
    }
    exception
}

/// Replaces each mail address as a whole, since its dots would part it into several words.
fn without_addresses(line: &str) -> String {
    let mut text = String::new();
    for piece in line.split_inclusive(|letter| !is_in_word(letter) && !".+".contains(letter)) {
        let address = piece.trim_end_matches(|letter| !is_in_word(letter));
        if address.contains('@') {
            text.push('#');
            text.push_str(piece.strip_prefix(address).unwrap_or_default());
        } else {
            text.push_str(piece);
        }
    }
    text
}

fn is_in_word(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-_@".contains(letter)
}

/// Returns whether a word is likely to differ from job to job. `S3Error` and `utf-8` do not.
fn is_variable(word: &str, previous: &str) -> bool {
    let digits = word.bytes().filter(u8::is_ascii_digit).count();
    if digits == word.len() && digits <= CODE_DIGITS_MAX {
        return !CODE_WORDS.iter().any(|known| known.eq_ignore_ascii_case(previous));
    }
    let is_named_kind = digits == 1
        && word.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && (word.ends_with(|letter: char| letter.is_ascii_alphabetic()) || word.starts_with("utf"));
    digits > 0 && !is_named_kind
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored indexes depend on these results.
    #[test]
    fn errors_of_one_kind_have_one_cause() {
        for (error, cause) in [
            ("KeyError: 'name'\nTraceback (most recent call last):\n  x", "KeyError: 'name'"),
            ("Traceback (most recent call last):\n  File 1\nValueError: 7", "ValueError: #"),
            ("order 4711 of ann@example.com is late", "order # of # is late"),
            ("no job-7 and no job-12", "no # and no #"),
            ("no row 3f2a9c1e-0b7d-4c55-9e21-aa01bc23de45", "no row #"),
            ("HTTP 503 from 10.0.0.12:8080 after 1.5s", "HTTP 503 from #:# after #"),
            ("S3Error: not utf-8", "S3Error: not utf-8"),
            ("frame 1\ndisk  is full\n(exit code 2)", "disk is full (exit code 2)"),
            ("busy\n(HTTP 500)", "busy (HTTP 500)"),
            ("订单4711失败\u{1b}", "订单#失败\u{FFFD}"),
            (" \n", UNREPORTED),
        ] {
            assert_eq!(cause_of(Some(error)), cause);
        }
        assert_eq!(cause_of(Some(&"é".repeat(999))).chars().count(), CAUSE_CHARS_MAX);
    }
}
