//! Command output, as text or JSON. Nothing that passes here can steer a terminal.

use std::io::{IsTerminal, Write};

use serde::Serialize;
use waybill_ops::text::{printable, printable_json, printable_lines};
pub(crate) use waybill_protocol::internal::shell::quote;

use crate::failure::Failure;
pub(crate) use crate::failure::Format;

/// Prints `value` as JSON, or as formatted by `text`.
pub(crate) fn print<T: Serialize>(
    format: Format,
    value: &T,
    text: impl FnOnce(&T) -> String,
) -> Result<(), Failure> {
    write(&render(format, value, text)?)
}

/// Returns what [`print`] prints.
pub(crate) fn render<T: Serialize>(
    format: Format,
    value: &T,
    text: impl FnOnce(&T) -> String,
) -> Result<String, Failure> {
    let mut out = match format {
        Format::Text => printable_lines(&text(value)),
        Format::Json => printable_json(
            &serde_json::to_string_pretty(value)
                .map_err(|error| Failure::failed(error.to_string()))?,
        ),
    };
    if !out.ends_with('\n') {
        out.push('\n');
    }
    Ok(out)
}

/// Writes text to standard output, escaped so that it cannot steer a terminal.
pub(crate) fn write(text: &str) -> Result<(), Failure> {
    write_bytes(printable_lines(text).as_bytes()).map(drop)
}

/// Writes to standard output unchanged. Returns false for a closed pipe (`| head`).
pub(crate) fn write_bytes(bytes: &[u8]) -> Result<bool, Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::failed(format!("cannot write the result: {error}"))),
    }
}

/// Like [`write_bytes`], for the body of a message. Only a terminal gets it escaped.
pub(crate) fn write_body(body: &[u8]) -> Result<bool, Failure> {
    match std::io::stdout().is_terminal() {
        true => write_bytes(printable_lines(&String::from_utf8_lossy(body)).as_bytes()),
        false => write_bytes(body),
    }
}

/// Reports progress on standard error, unless the output is JSON.
pub(crate) fn progress(format: Format, text: &str) {
    if format == Format::Text {
        note(text);
    }
}

/// Writes a line to standard error, whatever the format.
pub(crate) fn note(text: &str) {
    // Nothing is left to report to if standard error is closed.
    let _closed = writeln!(std::io::stderr(), "{}", printable_lines(text));
}

/// Formats one indented line about a message. Further lines of the value stay within its column.
pub(crate) fn field(name: &str, value: &str) -> String {
    format!("  {name:<8} {}\n", value.replace('\n', "\n           "))
}

/// Formats a count with its noun: `1 message`, `2 messages`.
pub(crate) fn counted(count: impl Into<i128>, one: &str, more: &str) -> String {
    let count = count.into();
    format!("{count} {}", if count == 1 { one } else { more })
}

/// Formats a heading and rows in aligned columns.
pub(crate) fn table<const N: usize>(
    heading: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows = rows.into_iter().map(|row| row.map(|cell| printable(&cell)));
    let rows: Vec<[String; N]> = std::iter::once(heading.map(str::to_owned)).chain(rows).collect();
    let width = |column: usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max()
    };
    let widths: Vec<usize> = (0..N).map(|column| width(column).unwrap_or(0)).collect();
    let mut out = String::new();
    for row in &rows {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        out.push_str(cells.join("  ").trim_end());
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn singular_and_plural_differ() {
        let all = [0_u64, 1, 2].map(|count| counted(count, "retry", "retries"));
        assert_eq!(all, ["0 retries", "1 retry", "2 retries"]);
    }

    #[test]
    fn columns_are_as_wide_as_needed() {
        let rows =
            [["orders".to_owned(), "8".to_owned()], ["naïve-topic".to_owned(), "16".to_owned()]];
        assert_eq!(
            table(["TOPIC", "QUEUES"], rows),
            "TOPIC        QUEUES\norders       8\nnaïve-topic  16\n"
        );
        assert_eq!(table(["TOPIC"], []), "TOPIC\n");
    }
}
