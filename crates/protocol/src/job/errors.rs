//! The rules that shorten and clean the error of a job.

/// The most bytes of an error that brokers store.
pub const ERROR_BYTES_MAX: usize = 2_560;
const GAP: &str = " … ";

/// Returns at most `max` bytes of an error, half of them from either end.
///
/// Java and Node name the exception before its stack, and Python after it.
#[must_use]
pub fn shorten_error(error: &str, max: usize) -> String {
    if error.len() <= max {
        return error.to_owned();
    }
    let Some(half) = max.checked_sub(GAP.len()).map(|both| both / 2) else { return String::new() };
    let start = (0..=half).rev().find_map(|at| error.get(..at));
    let end = (error.len() - half..).find_map(|at| error.get(at..));
    [start.unwrap_or_default(), GAP, end.unwrap_or_default()].concat()
}

/// Removes the sequences with which programs colour their output or move the cursor.
#[must_use]
pub fn without_ansi(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = parts.next();
    let rest = parts.map(|part| {
        let end = part.trim_start_matches(|c| matches!(c, '0'..='?'));
        end.strip_prefix(|c| matches!(c, '@'..='~')).unwrap_or(end)
    });
    first.into_iter().chain(rest).collect()
}

/// Like [`shorten_error`], as one line for a list.
#[must_use]
pub fn error_line(error: &str, max: usize) -> String {
    shorten_error(&error.split_whitespace().collect::<Vec<_>>().join(" "), max)
}
