//! Reads messages from lines of text or of JSON.

use std::collections::{BTreeMap, VecDeque};
use std::io::{BufRead, BufReader, Read};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::IgnoredAny;
use tokio::sync::mpsc;
use waybill_protocol::message::properties::SHARDING_KEY;

/// Maximum size of a body or a line. The server's own limit defaults to 4 MiB.
pub(super) const BODY_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The most lines in a chunk, and the most bytes of those after its first.
const CHUNK_LINES: usize = 256;
const CHUNK_BYTES: usize = 256 * 1024;
/// Fields of printed messages that describe an earlier send, and that a copy does not keep.
const IGNORED: [&str; 9] = [
    "messageId",
    "topic",
    "queueId",
    "offset",
    "bornTimestamp",
    "storeTimestamp",
    "deliveryAttempt",
    "receiptHandle",
    "acked",
];

/// The parts of a message that a line gives.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) body: Bytes,
    pub(super) tag: Option<String>,
    pub(super) keys: Vec<String>,
    pub(super) properties: BTreeMap<String, String>,
    pub(super) message_group: Option<String>,
    pub(super) priority: Option<i32>,
    pub(super) lite_topic: Option<String>,
    /// Whether the line is a printed message, which has fields of an earlier send.
    pub(super) is_copy: bool,
}

/// Lines that were ready together, with their numbers.
pub(super) type Chunk = VecDeque<(u64, Result<Content, String>)>;

/// Yields the lines that are not empty. A thread reads, since a pipe may block.
pub(super) fn read(input: Box<dyn Read + Send>, is_json: bool) -> mpsc::Receiver<Chunk> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = BufReader::with_capacity(CHUNK_BYTES, input);
        let mut chunk = Chunk::new();
        for number in 1.. {
            let mut line = Vec::new();
            let content = match (&mut input).take(BODY_BYTES_MAX + 1).read_until(b'\n', &mut line) {
                Ok(0) => return,
                Ok(bytes) if bytes as u64 > BODY_BYTES_MAX => {
                    Err(format!("the line is longer than {BODY_BYTES_MAX} bytes"))
                }
                Ok(_) => parse(&line, number == 1, is_json),
                Err(error) => Err(format!("cannot read the line: {error}")),
            };
            chunk.extend(content.transpose().map(|content| (number, content)));
            // No line waits for input that has yet to come.
            let is_complete = chunk.len() == CHUNK_LINES || !input.buffer().contains(&b'\n');
            if is_complete
                && !chunk.is_empty()
                && sender.blocking_send(std::mem::take(&mut chunk)).is_err()
            {
                return;
            }
        }
    });
    receiver
}

/// Returns `None` for an empty line.
fn parse(line: &[u8], is_first: bool, is_json: bool) -> Result<Option<Content>, String> {
    let line = match line {
        // Files that were joined have a byte order mark each.
        [0xef, 0xbb, 0xbf, rest @ ..] => rest,
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] if is_first => {
            return Err("the input is in UTF-16; save it in UTF-8".to_owned());
        }
        line => line,
    };
    let is_only = is_first && !line.ends_with(b"\n");
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    if is_only && line.contains(&b'\r') {
        return Err("the lines end in CR alone; save the input with LF or CRLF".to_owned());
    }
    match is_json {
        true if line.trim_ascii().is_empty() => Ok(None),
        true => from_json(object(line)?).map(Some),
        false if line.is_empty() => Ok(None),
        false => Ok(Some(Content { body: Bytes::copy_from_slice(line), ..Content::default() })),
    }
}

/// Checks that a line is one JSON object.
fn object(line: &[u8]) -> Result<&str, String> {
    let line = str::from_utf8(line).map_err(|_| "the line is not in UTF-8; save the input so")?;
    match (line.trim_ascii().chars().next(), serde_json::from_str::<IgnoredAny>(line)) {
        (Some('{'), Ok(_)) => Ok(line.trim_ascii()),
        (Some('{'), Err(error)) if error.is_eof() => {
            Err("the JSON object does not end on its line; jq -c joins its lines".to_owned())
        }
        (Some('{'), Err(error)) => Err(format!("the JSON is invalid at column {}", error.column())),
        (Some('['), _) => Err("the line starts a JSON array; jq -c '.[]' splits it".to_owned()),
        _ => Err("the line is not a JSON object; --lines sends any text as a body".to_owned()),
    }
}

/// Splits a valid array into its items, or an object into names and values in turn.
///
/// They stay as they were written, since a parser would round long numbers and respell `1.10`.
fn parts(json: &str) -> Vec<&str> {
    let (mut parts, mut rest) = (Vec::new(), json.get(1..).unwrap_or_default());
    loop {
        rest = rest.trim_start_matches(|c: char| c.is_ascii_whitespace() || c == ',' || c == ':');
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        let is_value = matches!(values.next(), Some(Ok(_)));
        match rest.split_at_checked(values.byte_offset()).filter(|_| is_value) {
            Some((part, after)) => {
                parts.push(part);
                rest = after;
            }
            None => return parts,
        }
    }
}

/// Returns the content of a JSON string, or any other value as it was written.
fn text(value: &str) -> Result<String, String> {
    match value.starts_with('"') {
        true => serde_json::from_str(value).map_err(|_| "a text has an invalid escape".to_owned()),
        false => Ok(value.to_owned()),
    }
}

fn members(object: &str) -> Result<Vec<(String, &str)>, String> {
    let parts = parts(object);
    let (pairs, _) = parts.as_chunks::<2>();
    pairs.iter().map(|[name, value]| Ok((text(name)?, *value))).collect()
}

fn from_json(object: &str) -> Result<Content, String> {
    let (mut content, mut exact) = (Content::default(), None);
    for (name, value) in members(object)? {
        match name.as_str() {
            _ if value == "null" => {}
            "body" => content.body = text(value)?.into(),
            "bodyBase64" => {
                let decoded = STANDARD.decode(text(value)?);
                exact = Some(decoded.map_err(|_| "bodyBase64 is not Base64")?);
            }
            "tag" => content.tag = Some(text(value)?),
            "messageGroup" => content.message_group = Some(text(value)?),
            "liteTopic" => content.lite_topic = Some(text(value)?),
            "priority" => {
                let priority = text(value)?.parse().ok().filter(|priority| *priority >= 0);
                content.priority = Some(priority.ok_or("priority is not a whole number from 0")?);
            }
            "keys" if value.starts_with('[') => {
                content.keys = parts(value).into_iter().map(text).collect::<Result<_, _>>()?;
            }
            "keys" => content.keys = vec![text(value)?],
            "properties" if value.starts_with('{') => {
                for (key, value) in members(value)? {
                    content.properties.insert(key, text(value)?);
                }
            }
            "properties" => return Err("properties is not an object".to_owned()),
            name if IGNORED.contains(&name) => content.is_copy = true,
            name => {
                return Err(format!(
                    "{name:?} is none of body, bodyBase64, tag, keys, properties, messageGroup, \
                     priority and liteTopic; --lines sends the whole line as a body"
                ));
            }
        }
    }
    // A printed message has its message group among its properties too.
    if content.message_group.is_some() {
        content.properties.remove(SHARDING_KEY);
    }
    Ok(Content { body: exact.map_or(content.body, Bytes::from), ..content })
}
