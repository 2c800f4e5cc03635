//! A message's body as text, JSON or bytes.

use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use flate2::read::GzDecoder;
use maud::{Markup, html};
use serde::de::IgnoredAny;
use waybill_admin::views;
use waybill_protocol::message::{StoredMessage, sys_flag};
use waybill_protocol::remoting::inspect::MessageQuery;
use waybill_sidecar::grpc::decompress::decompressed;

use crate::broker::Broker;
use crate::console::access::Right;
use crate::console::problem::Problem;
use crate::console::visit::{Visit, link};
use crate::console::widgets::card;
use crate::monitor::counted;
use crate::readable;

const DECOMPRESSED_BYTES_MAX: usize = 8 << 20;
const TEXT_BYTES_MAX: usize = 64 << 10;
const HEX_BYTES_MAX: usize = 8 << 10;
/// Deeper levels of JSON are not indented further, or a body of brackets would grow quadratically.
const INDENT_MAX: usize = 12;

pub(in crate::console) struct Body {
    pub(in crate::console) bytes: Bytes,
    note: &'static str,
}

/// Reads a message's location from the address, provided that the viewer may read its topic.
pub(super) fn locate(visit: &Visit) -> Result<(Arc<Broker>, MessageQuery), Problem> {
    let query =
        MessageQuery { topic: visit.required("topic")?, position: visit.required("position")? };
    visit.viewer.require(&Right::read_topic(&query.topic))?;
    Ok((visit.broker(visit.get("broker"))?, query))
}

pub(super) fn missing() -> Problem {
    Problem::not_found(
        "There is no such message. It may have been recalled, rolled back or dropped by retention.",
    )
}

pub(in crate::console) async fn fetch(visit: &Visit) -> Result<Body, Problem> {
    let (broker, query) = locate(visit)?;
    let mut payload = visit.call(&broker, views::payload(&query)).await?.ok_or_else(missing)?.body;
    let message = StoredMessage::decode(&mut payload)
        .map_err(|error| Problem::unavailable(error.to_string()))?;
    Ok(Body::of(message))
}

fn decompress(body: &[u8]) -> Option<Bytes> {
    decompressed(body, DECOMPRESSED_BYTES_MAX).ok()?.or_else(|| {
        let mut bytes = Vec::new();
        GzDecoder::new(body)
            .take(DECOMPRESSED_BYTES_MAX as u64 + 1)
            .read_to_end(&mut bytes)
            .ok()?;
        (bytes.len() <= DECOMPRESSED_BYTES_MAX).then(|| bytes.into())
    })
}

impl Body {
    pub(super) fn of(message: StoredMessage) -> Self {
        if message.sys_flag & sys_flag::COMPRESSED == 0 {
            return Self { bytes: message.body, note: "" };
        }
        match decompress(&message.body) {
            Some(bytes) => Self { bytes, note: ", decompressed" },
            None => Self { bytes: message.body, note: ", damaged or too large to decompress" },
        }
    }

    /// Renders the body of the message in the page's address.
    pub(super) fn render(&self, visit: &Visit) -> Markup {
        let location = ["broker", "topic", "position"].map(|name| (name, visit.get(name)));
        self.card(visit, "Body", &link("/message/body", &location))
    }

    pub(super) fn card(&self, visit: &Visit, title: &str, download: &str) -> Markup {
        let is_json = serde_json::from_slice::<IgnoredAny>(&self.bytes).is_ok();
        let format = match visit.get("as") {
            chosen @ ("text" | "bytes") => chosen,
            _ if std::str::from_utf8(&self.bytes).is_err() => "bytes",
            _ if is_json => "json",
            _ => "text",
        };
        let max = if format == "bytes" { HEX_BYTES_MAX } else { TEXT_BYTES_MAX };
        let shown = self.bytes.get(..max).unwrap_or(&self.bytes);
        let text = match format {
            "bytes" => hex_dump(shown),
            "json" => indent(&readable::json(&String::from_utf8_lossy(shown))),
            _ => String::from_utf8_lossy(shown).into_owned(),
        };
        let tabs = html! {
            nav.tabs aria-label="Body format" {
                @for (name, label) in [("text", "Text"), ("json", "JSON"), ("bytes", "Bytes")] {
                    @if name != "json" || is_json {
                        a href=(visit.link_with(&[("as", name)]))
                            aria-current=[(name == format).then_some("true")] { (label) }
                    }
                }
            }
        };
        let content = html! {
            pre.scroll.body.(format) tabindex="0" { code { (text) } }
            p.note {
                @if shown.len() < self.bytes.len() { "The first " (max >> 10) " KiB of " }
                (counted(self.bytes.len() as u64, "byte")) (self.note) " · "
                a href=(download) { "Download" }
            }
        };
        card(title, tabs, content)
    }
}

fn hex_dump(bytes: &[u8]) -> String {
    let mut out = String::new();
    for (line, chunk) in bytes.chunks(16).enumerate() {
        let hex: Vec<_> = chunk.iter().map(|byte| format!("{byte:02x}")).collect();
        let text: String = chunk
            .iter()
            .map(|&byte| if matches!(byte, b' '..=b'~') { byte.into() } else { '.' })
            .collect();
        out += &format!("{:04x}  {:47}  {text}\n", line * 16, hex.join(" "));
    }
    out
}

/// Indents JSON. Parsing and printing it would reorder keys and round large numbers.
fn indent(json: &str) -> String {
    let (mut out, mut depth) = (String::new(), 0_usize);
    let (mut in_string, mut escaped, mut previous) = (false, false, ' ');
    for c in json.chars() {
        if in_string {
            (in_string, escaped) = (escaped || c != '"', !escaped && c == '\\');
        } else if c.is_ascii_whitespace() {
            continue;
        } else {
            let (opened, closes) = (matches!(previous, '{' | '['), matches!(c, '}' | ']'));
            depth = (depth + usize::from(opened)).saturating_sub(usize::from(closes));
            if opened != closes || previous == ',' {
                out.push('\n');
                out += &"  ".repeat(depth.min(INDENT_MAX));
            } else if previous == ':' {
                out.push(' ');
            }
            (in_string, previous) = (c == '"', c);
        }
        out.push(c);
    }
    out
}
