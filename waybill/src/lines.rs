//! The reader of input that has one item on each line, such as the body of a job.

use std::io::{BufRead, BufReader, Read};

/// Maximum size of a body or a line. The server's own limit defaults to 4 MiB.
pub(crate) const BODY_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The most input that is read ahead.
const BUFFER_BYTES: usize = 256 * 1024;

/// Yields each line without its LF or CRLF, or the reason why it is unusable.
pub(crate) struct Lines<R> {
    input: BufReader<R>,
    is_first: bool,
}

impl<R: Read> Lines<R> {
    pub(crate) fn new(input: R) -> Self {
        Self { input: BufReader::with_capacity(BUFFER_BYTES, input), is_first: true }
    }

    /// Returns whether the next line is there already, so that reading it cannot block.
    pub(crate) fn has_line(&self) -> bool {
        self.input.buffer().contains(&b'\n')
    }
}

impl<R: Read> Iterator for Lines<R> {
    type Item = Result<Vec<u8>, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut line = Vec::new();
        let is_first = std::mem::take(&mut self.is_first);
        Some(match (&mut self.input).take(BODY_BYTES_MAX + 1).read_until(b'\n', &mut line) {
            Ok(0) => return None,
            Ok(bytes) if bytes as u64 > BODY_BYTES_MAX => {
                Err(format!("the line is longer than {BODY_BYTES_MAX} bytes"))
            }
            Ok(_) => content(&line, is_first).map(<[u8]>::to_vec),
            Err(error) => Err(format!("cannot read the line: {error}")),
        })
    }
}

/// Converts a line to text.
pub(crate) fn text(line: Vec<u8>) -> Result<String, String> {
    String::from_utf8(line)
        .map_err(|_| "the line is not in UTF-8; convert the input to UTF-8".to_owned())
}

fn content(line: &[u8], is_first: bool) -> Result<&[u8], String> {
    let line = match line {
        // Files that were joined have a byte order mark each.
        [0xef, 0xbb, 0xbf, rest @ ..] => rest,
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] if is_first => {
            return Err("the input is in UTF-16; save it in UTF-8".to_owned());
        }
        line => line,
    };
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    // A list from an old Mac would become one item, also after a tool has appended an LF.
    if line.contains(&b'\r') {
        return Err("a line ends in CR alone; save the input with LF or CRLF".to_owned());
    }
    Ok(line)
}
