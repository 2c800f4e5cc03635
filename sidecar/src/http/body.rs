//! Reads and parses the body of a request, within bounds on time and memory.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::header::CONTENT_ENCODING;
use hyper::{HeaderMap, StatusCode};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};
use waybill_ops::budget::{Charge, SMALL_BYTES};
use waybill_protocol::job::RESULT_BYTES_MAX;

use super::errors::Failure;
use super::memory::Payer;
use super::wire::Lenient;
use crate::limits;
use crate::messaging::Messaging;

/// Room for Base64, or for text of which every letter is escaped.
const ENCODING_FACTOR: usize = 4;
/// Parsed, a value takes many times the bytes of its text.
const CONTAINERS_MAX: usize = 4 * limits::ACK_ENTRIES;
const VALUES_MAX: usize = 32 * limits::ACK_ENTRIES;

/// Returns the body, with the charges for a large one.
pub(super) async fn read(
    core: &Messaging,
    payer: Payer<'_>,
    headers: &HeaderMap,
    mut body: Incoming,
) -> Result<(Bytes, Vec<Charge>), Failure> {
    if headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        let text = "Content-Encoding is not supported; send the request uncompressed";
        return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "BAD_REQUEST", text));
    }
    let inbound = usize::try_from(core.config.get().grpc_max_inbound_message_size).unwrap_or(0);
    let max = core.body_max().max(RESULT_BYTES_MAX).saturating_mul(ENCODING_FACTOR).min(inbound);
    let too_long =
        || too_large(format!("a request has at most {max} bytes; send less in one call"));
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    if announced > max {
        return Err(too_long());
    }
    let mut end = Instant::now() + limits::HTTP_BODY_TIMEOUT;
    let mut all = Vec::new();
    let mut memory = Vec::new();
    let mut charged = SMALL_BYTES;
    while !body.is_end_stream() {
        let deadline = end.min(Instant::now() + limits::HTTP_READ_TIMEOUT);
        let Ok(frame) = timeout_at(deadline, body.frame()).await else {
            let text = "the body of the request has not arrived in time";
            return Err(Failure::new(StatusCode::REQUEST_TIMEOUT, "REQUEST_TIMEOUT", text));
        };
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|error| Failure::invalid(error.to_string()))?;
        let Ok(chunk) = frame.into_data() else { continue };
        if all.len() + chunk.len() > max {
            return Err(too_long());
        }
        if all.is_empty() && chunk.len() <= SMALL_BYTES && body.is_end_stream() {
            return Ok((chunk, memory));
        }
        // A silent peer reserves nothing. But bodies that were charged bit by bit would all stop
        // halfway, so a body that has begun gets its announced length.
        let length = all.len() + chunk.len();
        if length > charged {
            // An ack of unknown length must not fail halfway.
            let least = if payer.is_about_leases() { RESULT_BYTES_MAX + SMALL_BYTES } else { 0 };
            charged =
                if announced >= length { announced } else { (2 * length).max(least).min(max) };
            let more = charged - memory.iter().map(Charge::amount).sum::<usize>();
            let began = Instant::now();
            let charge = Box::pin(payer.charge_upload(more, memory.is_empty())).await?;
            memory.push(charge);
            end += began.elapsed();
            all.reserve_exact(charged - all.len());
        }
        all.extend_from_slice(&chunk);
    }
    if !memory.is_empty() {
        memory.push(Box::pin(payer.charge_copies(all.len())).await?);
    }
    Ok((all.into(), memory))
}

fn too_large(text: String) -> Failure {
    Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "PAYLOAD_TOO_LARGE", text)
}

/// Returns the text of a JSON object. An empty body is an empty object, and so is PHP's `[]`.
fn object(body: &[u8]) -> Result<&[u8], Failure> {
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    let text: &[u8] = match body.trim_ascii() {
        [] | b"[]" => b"{}",
        [b'{', ..] => body,
        _ => return Err(Failure::invalid("the body of the request must be a JSON object")),
    };
    if text.len() > SMALL_BYTES && has_too_many_values(text) {
        let max = limits::ACK_ENTRIES;
        return Err(too_large(format!(
            "a request has at most {max} entries and {VALUES_MAX} values, of which \
             {CONTAINERS_MAX} may be objects and lists; send less in one call"
        )));
    }
    Ok(text)
}

/// Like [`parse`], for all forms of a request. The usual form needs only one pass.
pub(super) fn parse_leniently<T: Lenient>(body: &[u8]) -> Result<T, Failure> {
    let text = object(body)?;
    let parsed = serde_json::from_slice(text).or_else(|error| {
        let text = str::from_utf8(text).map_err(|_| error)?;
        serde_json::from_str::<IgnoredAny>(text)?;
        T::read(text.trim_ascii())
    });
    parsed.map_err(|error| explain(&error))
}

/// Parses a JSON object, whatever the content type.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    let text = object(body)?;
    let parsed = match serde_json::from_slice(text) {
        Err(error) if error.to_string().starts_with("invalid type: floating point") => {
            serde_json::from_slice(text).and_then(|mut value| {
                make_whole(&mut value);
                serde_json::from_value(value)
            })
        }
        parsed => parsed,
    };
    parsed.map_err(|error| explain(&error))
}

/// Turns `1000.0` into `1000`. JSON Schema calls both integers, and Python writes the first.
fn make_whole(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(make_whole),
        Value::Object(fields) => fields.values_mut().for_each(make_whole),
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = number.as_f64().and_then(|it| it.to_string().parse::<u64>().ok()) {
                *value = whole.into();
            }
        }
        _ => {}
    }
}

fn has_too_many_values(text: &[u8]) -> bool {
    // This count is vectorised, and settles nearly every request.
    let is_mark = |byte: &u8| u8::from(matches!(byte, b',' | b'[' | b'{'));
    let marks = text.chunks(128).map(|part| usize::from(part.iter().map(is_mark).sum::<u8>()));
    if marks.sum::<usize>() <= CONTAINERS_MAX {
        return false;
    }
    let (mut containers, mut values, mut is_quoted) = (0, 0, false);
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_quoted = !is_quoted,
            b'{' | b'[' if !is_quoted => containers += 1,
            b',' if !is_quoted => values += 1,
            _ => {}
        }
    }
    containers > CONTAINERS_MAX || values > VALUES_MAX
}

pub(super) fn explain(error: &impl std::fmt::Display) -> Failure {
    let text = error.to_string();
    if let Some((name, expected)) =
        text.strip_prefix("unknown field `").and_then(|rest| rest.rsplit_once("`, expected"))
    {
        let known: Vec<&str> = expected.split('`').skip(1).step_by(2).collect();
        return Failure::unknown_field(name, &known);
    }
    Failure::invalid(text.replace("expected u64", "expected a whole number from 0"))
}

/// Returns the bytes of the field `name` or of its twin in Base64.
pub(super) fn text_or_base64(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, Failure> {
    match (text, base64) {
        (text, None) => Ok(text.map(Bytes::from)),
        (Some(_), Some(_)) => Err(Failure::both(name, &format!("{name}Base64"))),
        (None, Some(base64)) => match BASE64_STANDARD.decode(unwrapped(base64)) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(Failure::invalid(format!("{name}Base64 is not Base64: {error}"))),
        },
    }
}

/// Removes the line breaks that the `base64` command and Ruby write.
fn unwrapped(mut base64: String) -> String {
    if base64.contains('\n') {
        base64.retain(|letter| !matches!(letter, '\r' | '\n'));
    }
    base64
}

/// Converts the duration in the field `name`.
pub(super) fn signed(name: &str, ms: Option<u64>) -> Result<Option<i64>, Failure> {
    ms.map(i64::try_from).transpose().map_err(|_| Failure::invalid(format!("{name} is too large")))
}
