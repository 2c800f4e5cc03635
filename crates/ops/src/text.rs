//! Decodes text files as editors on any system save them, and escapes text for terminals.

use std::borrow::Cow;

/// Decodes UTF-8, or UTF-16 with a byte order mark.
///
/// Comment lines may contain any bytes, because they are often in a regional encoding.
///
/// # Errors
/// The bytes are in neither encoding.
pub fn decode(bytes: Vec<u8>) -> Result<String, String> {
    match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => return utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => return utf16(rest, u16::from_be_bytes),
        _other => {}
    }
    let bytes = match String::from_utf8(bytes) {
        Ok(text) => return Ok(text),
        Err(error) => error.into_bytes(),
    };
    let mut text = String::with_capacity(bytes.len());
    for (line, number) in bytes.split_inclusive(|byte| *byte == b'\n').zip(1..) {
        match std::str::from_utf8(line) {
            Ok(line) => text.push_str(line),
            Err(_) if line.trim_ascii_start().starts_with(b"#") => {
                text.push_str(&String::from_utf8_lossy(line))
            }
            Err(_) => {
                return Err(format!(
                    "is not text in UTF-8 (line {number}); save it in that encoding"
                ));
            }
        }
    }
    Ok(text)
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text = char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>();
    text.ok()
        .filter(|_| rest.is_empty())
        .ok_or_else(|| "begins as UTF-16 but is incomplete or damaged".to_owned())
}

/// Strips the byte order mark and converts line endings to `\n`.
#[must_use]
pub fn plain(text: &str) -> Cow<'_, str> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if text.contains('\r') {
        text.replace("\r\n", "\n").replace('\r', "\n").into()
    } else {
        text.into()
    }
}

/// Replaces the comments and trailing commas of JSON with spaces, which preserves line numbers.
#[must_use]
pub fn standard_json(json: &str) -> String {
    let json = without_comments(json);
    let (mut out, mut rest) = (String::with_capacity(json.len()), json.as_str());
    while let Some(at) = rest.find(['"', ',']) {
        let (before, found) = rest.split_at(at);
        let end = if found.starts_with('"') { string_end(found) } else { 1 };
        let (token, after) = found.split_at(end);
        let trails = token == "," && after.trim_start().starts_with(['}', ']']);
        out.extend([before, if trails { " " } else { token }]);
        rest = after;
    }
    out + rest
}

/// Replaces `//` and `/* */` comments in JSON with spaces, which preserves line numbers.
fn without_comments(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(at) = rest.find(['"', '/']) {
        let (before, found) = rest.split_at(at);
        out.push_str(before);
        let end = if found.starts_with("//") {
            found.find('\n').unwrap_or(found.len())
        } else if found.starts_with("/*") {
            found.find("*/").map_or(found.len(), |end| end + 2)
        } else {
            let end = if found.starts_with('"') { string_end(found) } else { 1 };
            out.push_str(found.get(..end).unwrap_or_default());
            rest = found.get(end..).unwrap_or_default();
            continue;
        };
        let (comment, after) = found.split_at(end);
        out.extend(comment.chars().map(|c| if c == '\n' { c } else { ' ' }));
        rest = after;
    }
    out.push_str(rest);
    out
}

/// Returns the end of the string literal that `text` begins with.
fn string_end(text: &str) -> usize {
    let mut escaped = false;
    let closing = text.char_indices().skip(1).find(|(_, c)| {
        let closes = *c == '"' && !escaped;
        escaped = *c == '\\' && !escaped;
        closes
    });
    closing.map_or(text.len(), |(at, _)| at + 1)
}

/// Whether a character could move a terminal's cursor, change its state or reverse its text.
fn steers(c: char) -> bool {
    // Marks, embeddings, overrides and isolates of Unicode's bidirectional algorithm.
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}')
        || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(text: &str, kept: &[char], escaped: fn(char) -> String) -> String {
    // Every field of every log line passes here.
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return text.to_owned();
    }
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if steers(c) && !kept.contains(&c) { out.push_str(&escaped(c)) } else { out.push(c) }
    }
    out
}

/// Escapes every character that could steer a terminal or begin a line. Repeating it is harmless.
#[must_use]
pub fn printable(text: &str) -> String {
    escape(text, &[], |c| c.escape_default().collect())
}

/// Like [`printable`], but keeps line breaks and tabs.
#[must_use]
pub fn printable_lines(text: &str) -> String {
    escape(text, &['\n', '\t'], |c| c.escape_default().collect())
}

/// Escapes the steering characters that JSON allows in strings. The document keeps its meaning.
#[must_use]
pub fn printable_json(json: &str) -> String {
    escape(json, &['\n'], |c| format!("\\u{:04x}", u32::from(c)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_editors_write() {
        assert_eq!(decode(b"a: \xc3\xa9".to_vec()).as_deref(), Ok("a: é"));
        assert_eq!(decode(b"\xff\xfea\0:\0".to_vec()).as_deref(), Ok("a:"));
        assert_eq!(decode(b"\xfe\xff\0a\0:".to_vec()).as_deref(), Ok("a:"));
        assert!(decode(b"\xff\xfea".to_vec()).is_err_and(|e| e.contains("UTF-16")));
        let of_a_country =
            decode(b"  # \xd6\xd0\xce\xc4\na: 1\n".to_vec()).expect("only a comment");
        assert!(of_a_country.ends_with("\na: 1\n"));
        assert!(decode(b"a: 1\nb: \xd6\xd0\n".to_vec()).is_err_and(|e| e.contains("line 2")));
        assert_eq!(plain("\u{feff}a\r\nb\rc\n"), "a\nb\nc\n");
    }

    proptest::proptest! {
        #[test]
        fn escaped_text_cannot_steer(text in "[a\\x00-\\xa0\u{202e}\u{2066}订]{0,20}") {
            let escaped = printable(&text);
            assert!(!escaped.contains(steers) && printable(&escaped) == escaped);
            let json = printable_json(&serde_json::json!(text).to_string());
            assert!(!json.contains(steers));
            assert_eq!(serde_json::from_str::<String>(&json).ok(), Some(text));
        }
    }

    #[test]
    fn leaves_comments_out_of_json() {
        let json = "{ // one\n \"a//b\": \"\\\"/*\", /* two\n three */ \"c\": 1 / 2 }";
        let blank = "{       \n \"a//b\": \"\\\"/*\",       \n          \"c\": 1 / 2 }";
        assert_eq!(without_comments(json), blank);
        for cut in ["/*", "\"a", "\"\\", "//", "/"] {
            assert_eq!(without_comments(cut).len(), cut.len(), "{cut}");
        }
    }
}
