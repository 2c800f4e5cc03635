//! Makes the text of clients fit for reading (pure). The results are text, and never markup.

use waybill_ops::text::{printable, printable_lines};
use waybill_protocol::job::{JobState, JobStatus, error_line, without_ansi};

/// The length of an error in a list. The job's page has the rest.
const EXCEPTION_BYTES_MAX: usize = 280;
/// The characters of a session's random part that tell the workers of one host apart.
const SESSION_CHARS: usize = 6;
/// The longest id that a list shows whole, and the start and the end that it shows of others.
const ID_CHARS_MAX: usize = 34;
const ID_START_CHARS: usize = 8;
const ID_END_CHARS: usize = 20;
/// With this result, a Celery worker tells the others that it has called a failed task's errbacks.
const RECORDED_BY_CELERY: &[u8] = br#""recorded by Celery""#;

/// Returns the sentence to show instead of a result that is only a mark between workers.
pub(crate) fn note_instead_of_result(job: &JobStatus) -> Option<&'static str> {
    if job.state == JobState::Failed && job.result.as_deref() == Some(RECORDED_BY_CELERY) {
        return Some("the worker has reported this failure to Celery");
    }
    None
}

/// Returns the output of a worker with its line breaks.
pub(crate) fn output(text: &str) -> String {
    printable_lines(&text.replace("\r\n", "\n"))
}

/// Returns what a job wrote for a terminal: without colours, and with a line for each redrawing of
/// a progress bar.
pub(crate) fn log(text: &str) -> String {
    printable_lines(&without_ansi(text).replace("\r\n", "\n").replace('\r', "\n"))
}

/// Returns an error as one line, without its stack trace.
pub(crate) fn exception(error: &str) -> String {
    let lines: Vec<&str> = error.lines().collect();
    let is_indented = |line: &&str| line.starts_with("  ") || line.starts_with('\t');
    let is_frame = |line: &&str, start: &str| is_indented(line) && line.trim().starts_with(start);
    // Python names the exception after its stack, and Java and Node in the paragraph before it.
    let found = if let Some(last) = lines.iter().rposition(|line| is_frame(line, "File \"")) {
        lines.iter().copied().skip(last).skip_while(is_indented).collect::<Vec<_>>().join(" ")
    } else if let Some(first) = lines.iter().position(|line| is_frame(line, "at ")) {
        let before = lines.get(..first).unwrap_or_default();
        before.rsplit(|line| line.is_empty()).next().unwrap_or_default().join(" ")
    } else {
        String::new()
    };
    let shown = if found.trim().is_empty() { error } else { &found };
    printable(&error_line(shown, EXCEPTION_BYTES_MAX))
}

/// Writes out the `\u` escapes in JSON or in its start, so that it keeps its meaning.
pub(crate) fn json(text: &str) -> String {
    if !text.trim_start().starts_with(['{', '[', '"']) {
        return text.to_owned();
    }
    let (mut out, mut rest) = (String::new(), text);
    while let Some(at) = rest.find('\\') {
        let (before, escape) = rest.split_at(at);
        // A surrogate pair takes two escapes.
        let decoded = [6, 12].into_iter().find_map(|bytes| {
            let (code, after) = escape.split_at_checked(bytes)?;
            let letter = serde_json::from_str::<char>(&format!("\"{code}\"")).ok()?.to_string();
            (!letter.contains(['"', '\\']) && printable(&letter) == letter)
                .then_some((letter, after))
        });
        let (shown, after) = decoded.unwrap_or_else(|| {
            let (kept, after) = escape.split_at(if escape.starts_with(r"\\") { 2 } else { 1 });
            (kept.to_owned(), after)
        });
        out.extend([before, &shown]);
        rest = after;
    }
    out + rest
}

/// Shortens an id in the middle, because the children of one job differ only at the end.
pub(crate) fn job_id(id: &str) -> String {
    let count = id.chars().count();
    if count <= ID_CHARS_MAX {
        return id.to_owned();
    }
    id.chars()
        .take(ID_START_CHARS)
        .chain(['…'])
        .chain(id.chars().skip(count - ID_END_CHARS))
        .collect()
}

/// Shortens a client id to its host and its process or session.
pub(crate) fn worker(id: &str) -> String {
    printable(&match id.split('@').collect::<Vec<_>>().as_slice() {
        ["", ..] => id.to_owned(),
        [name, "http", ..] => (*name).to_owned(),
        [host, random, "session", ..] => format!("{host}@{random:.SESSION_CHARS$}"),
        // The third part numbers the clients of a process.
        [host, "waybill-work", process, ..] | [host, process, "0", _] | [host, process, _, "0"] => {
            format!("{host}@{process}")
        }
        [host, process, number, _] => format!("{host}@{process}@{number}"),
        _other => id.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_reduced_to_its_exception() {
        for (error, shown) in [
            ("Traceback:\n  File \"a.py\", line 1\n    f()\nKeyError: 1\nnote", "KeyError: 1 note"),
            ("a.js:1\nf()\n^\n\nTypeError: f\n    at a.js:1\n\nNode.js v22", "TypeError: f"),
            ("java.io.IOException: full\n\tat A.b(A.java:1)", "java.io.IOException: full"),
            ("  File \"a.py\"", "File \"a.py\""),
            ("exit 1:\n会\x07", "exit 1: 会\\u{7}"),
        ] {
            assert_eq!(exception(error), shown);
        }
    }

    #[test]
    fn only_harmless_escapes_are_written_out() {
        assert_eq!(json(r#"["\u4f1a\u8BAE\n\ud83d\ude00\u003c"]"#), r#"["会议\n😀<"]"#);
        for kept in [r#""\\u4f1a \u0022\u005c\u001b\u202e \ud83d \会 \u4f"#, r"C:\u4f1a", "[\\"] {
            assert_eq!(json(kept), kept);
        }
    }

    #[test]
    fn a_long_id_keeps_its_end() {
        assert_eq!(job_id("order-7"), "order-7");
        assert_eq!(job_id(&format!("{}/会/17", "a".repeat(32))), "aaaaaaaa…aaaaaaaaaaaaaaa/会/17");
    }

    #[test]
    fn workers_have_short_names() {
        for (id, name) in [
            ("pod-1@waybill-work@7@1790000000000@0", "pod-1@7"),
            ("pod-1@0123456789abcdef@session@ann", "pod-1@012345"),
            ("encoder@http@ann", "encoder"),
            ("pod-1@7@0@kq3x9", "pod-1@7"),
            ("pod-1@7@1@kq3x9", "pod-1@7@1"),
            ("10.0.0.1@second", "10.0.0.1@second"),
        ] {
            assert_eq!(worker(id), name);
        }
    }
}
