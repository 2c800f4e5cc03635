//! The request that carries a job to the handler.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, TRANSFER_ENCODING, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri};
use http_body_util::Full;
use serde_json::json;

use crate::failure::Failure;
use crate::work::input::Input;

/// Every common server accepts a header with a value of this length.
const VALUE_BYTES_MAX: usize = 4_000;
const CHECKPOINT: &str = "waybill-checkpoint";

/// A value of `--header`.
#[derive(Debug, Clone)]
pub(super) enum HeaderSource {
    Literal(HeaderName, HeaderValue),
    File(PathBuf),
}

impl HeaderSource {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match text.strip_prefix('@') {
            Some(path) => Ok(Self::File(path.into())),
            None => parse_header(text).map(|(name, value)| Self::Literal(name, value)),
        }
    }
}

/// The errors leave out the line, which may have a secret.
fn parse_header(line: &str) -> Result<(HeaderName, HeaderValue), String> {
    let invalid = || "a header has the form 'Name: value'".to_owned();
    let (name, value) = line.split_once(':').ok_or_else(invalid)?;
    let name: HeaderName = name.parse().map_err(|_| invalid())?;
    if name == CONTENT_LENGTH || name == TRANSFER_ENCODING || name.as_str().starts_with("waybill-")
    {
        return Err(format!("the worker sets the header {name} itself"));
    }
    let value = HeaderValue::from_bytes(value.trim().as_bytes()).map_err(|_| invalid())?;
    Ok((name, value))
}

fn read_headers(path: &Path) -> Result<Vec<(HeaderName, HeaderValue)>, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
    parse_headers(&text)
}

fn parse_headers(text: &str) -> Result<Vec<(HeaderName, HeaderValue)>, String> {
    let mut headers = Vec::new();
    for (number, line) in (1..).zip(waybill_ops::text::plain(text).lines().map(str::trim)) {
        if !line.is_empty() {
            headers.push(parse_header(line).map_err(|error| format!("line {number}: {error}"))?);
        }
    }
    Ok(headers)
}

/// The parts that all requests share.
pub(super) struct Template {
    path: Uri,
    host: HeaderValue,
    sources: Vec<HeaderSource>,
    is_envelope: bool,
}

impl Template {
    pub(super) fn new(
        url: &Uri,
        sources: Vec<HeaderSource>,
        is_envelope: bool,
    ) -> Result<Self, Failure> {
        let path = match url.query() {
            Some(query) => format!("{}?{query}", url.path()),
            None => url.path().to_owned(),
        };
        let path = path.parse().map_err(|error| Failure::usage(format!("--url: {error}")))?;
        let host = value(url.authority().map(ToString::to_string).unwrap_or_default());
        let template = Self { path, host, sources, is_envelope };
        template.own_headers()?;
        Ok(template)
    }

    pub(super) fn path(&self) -> &Uri {
        &self.path
    }

    /// Returns the user's headers. Files are read each time, because tokens are rotated.
    fn own_headers(&self) -> Result<HeaderMap, Failure> {
        let mut headers = HeaderMap::new();
        for source in &self.sources {
            match source {
                HeaderSource::Literal(name, value) => {
                    headers.append(name, value.clone());
                }
                HeaderSource::File(path) => {
                    headers.extend(read_headers(path).map_err(|error| {
                        Failure::failed(format!(
                            "cannot read headers from {}: {error}",
                            path.display()
                        ))
                    })?)
                }
            }
        }
        Ok(headers)
    }

    /// Returns the request that asks whether the application is ready.
    pub(super) fn probe(&self, path: &Uri) -> Result<Request<Full<Bytes>>, Failure> {
        let mut request = Request::new(Full::default());
        request.uri_mut().clone_from(path);
        let headers = request.headers_mut();
        headers.insert(HOST, self.host.clone());
        headers.insert(USER_AGENT, HeaderValue::from_static("waybill"));
        headers.extend(self.own_headers()?);
        headers.remove(CONTENT_TYPE);
        Ok(request)
    }

    pub(super) fn request(&self, input: &Input) -> Result<Request<Full<Bytes>>, Failure> {
        let mut headers = HeaderMap::with_capacity(24);
        let mut set = |name: &'static str, text: &str| {
            if !text.is_empty() {
                headers.insert(HeaderName::from_static(name), value(percent_encoded(text)));
            }
        };
        let system = &input.system;
        set("waybill-topic", &input.topic);
        set("waybill-group", &input.group);
        set("waybill-message-id", &system.message_id);
        set("waybill-attempt", &system.delivery_attempt().to_string());
        set("waybill-last-attempt", if input.is_last_attempt { "true" } else { "" });
        set("waybill-delivery", &input.token);
        // These make the request a CloudEvent.
        set("ce-specversion", "1.0");
        set("ce-type", "waybill.job");
        set("ce-source", &input.topic);
        set("ce-id", &system.message_id);
        let (content_type, body) = if self.is_envelope {
            ("application/json", envelope(input))
        } else {
            set("waybill-tag", system.tag());
            set("waybill-keys", &system.keys.join(" "));
            set("waybill-message-group", system.message_group());
            set(CHECKPOINT, &input.checkpoint);
            headers.insert("waybill-properties", value(ascii_json(&input.properties_json())));
            ("application/octet-stream", input.body.clone())
        };
        for (name, text) in input.trace().into_iter().flatten().filter(|(_, it)| !it.is_empty()) {
            headers.insert(name, value(text.to_owned()));
        }
        headers.insert(HOST, self.host.clone());
        headers.insert(USER_AGENT, HeaderValue::from_static("waybill"));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(CONTENT_LENGTH, body.len().into());
        headers.extend(self.own_headers()?);
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.path.clone();
        *request.headers_mut() = headers;
        Ok(request)
    }
}

/// Returns a copy of a request with the checkpoint in parts, if a server may refuse it in one.
///
/// Escapes can triple its size. In Base64, the largest stays below Node's limit on all headers.
pub(super) fn with_split_checkpoint(
    request: &Request<Full<Bytes>>,
    checkpoint: &str,
) -> Option<Box<Request<Full<Bytes>>>> {
    request.headers().get(CHECKPOINT).filter(|whole| whole.len() > VALUE_BYTES_MAX)?;
    let mut copy = request.clone();
    copy.headers_mut().remove(CHECKPOINT);
    for (number, part) in (1..).zip(checkpoint.as_bytes().chunks(VALUE_BYTES_MAX / 4 * 3)) {
        let name = HeaderName::try_from(format!("{CHECKPOINT}-base64-{number}")).ok()?;
        copy.headers_mut().insert(name, value(BASE64_STANDARD.encode(part)));
    }
    Some(Box::new(copy))
}

/// Returns the job in the form of a receive over HTTP.
fn envelope(input: &Input) -> Bytes {
    let system = &input.system;
    let text = str::from_utf8(&input.body).ok();
    let mut job = json!({
        "messageId": system.message_id,
        "topic": &*input.topic,
        "tag": system.tag,
        "keys": system.keys,
        "messageGroup": system.message_group,
        "priority": system.priority,
        "properties": input.properties,
        "traceparent": input.trace().map(|[(_, parent), _]| parent),
        "body": text,
        "bodyBase64": text.is_none().then(|| BASE64_STANDARD.encode(&input.body)),
        "deliveryAttempt": system.delivery_attempt(),
        "lastAttempt": if input.is_last_attempt { Some(true) } else { None },
        "receiptHandle": input.token,
        "checkpoint": (!input.checkpoint.is_empty()).then_some(&input.checkpoint),
    });
    if let Some(fields) = job.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    job.to_string().into()
}

/// Converts printable text, which is always valid.
fn value(text: String) -> HeaderValue {
    HeaderValue::try_from(text.into_bytes()).unwrap_or(HeaderValue::from_static(""))
}

/// Escapes `%`, and all that a header cannot carry. Servers trim spaces at either end.
fn percent_encoded(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for (index, byte) in text.bytes().enumerate() {
        let is_inner_space = byte == b' ' && index > 0 && index + 1 < text.len();
        if is_inner_space || (byte.is_ascii_graphic() && byte != b'%') {
            encoded.push(byte.into());
        } else {
            let _infallible = write!(encoded, "%{byte:02X}");
        }
    }
    encoded
}

/// Returns the same JSON in printable ASCII.
fn ascii_json(json: &str) -> String {
    let mut ascii = String::with_capacity(json.len());
    for unit in json.encode_utf16() {
        if let Ok(byte @ b' '..=b'~') = u8::try_from(unit) {
            ascii.push(byte.into());
        } else {
            let _infallible = write!(ascii, "\\u{unit:04x}");
        }
    }
    ascii
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_headers_may_come_from_any_editor() {
        let plain = parse_headers("A: 1\nB: 2").expect("headers");
        for text in ["\u{feff}A: 1\r\nB: 2\r\n", "A: 1\rB: 2\r", "\n  A: 1 \n\nB: 2"] {
            assert_eq!(parse_headers(text).as_ref(), Ok(&plain), "{text:?}");
        }
        let error = parse_headers("A: 1\r\nsecret").expect_err("no header");
        assert_eq!(error, "line 2: a header has the form 'Name: value'");
    }

    #[test]
    fn the_value_of_a_users_header_need_not_be_ascii() {
        let (_name, value) = parse_header("X-Team: Zürich").expect("a header");
        assert_eq!(value.as_bytes(), "Zürich".as_bytes());
    }

    #[test]
    fn any_text_fits_into_a_header() {
        assert_eq!(percent_encoded(" 5% é\r\nX: y "), "%205%25 %C3%A9%0D%0AX: y%20");
        let properties = json!({"é": "🎬\n\u{7f}"});
        let header = value(ascii_json(&properties.to_string()));
        let read: serde_json::Value = header.to_str().expect("ASCII").parse().expect("JSON");
        assert_eq!(read, properties);
    }
}
