//! The path below which a proxy serves the console. Pages are written as if it were `/`.

use http::HeaderMap;

const BYTES_MAX: usize = 256;

/// Empty, or a path such as `/ops/waybill` that needs no escaping in HTML or in a header.
#[derive(Debug, Clone, Default)]
pub(crate) struct BasePath(String);

impl BasePath {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let path = text.strip_suffix('/').unwrap_or(text);
        // With an empty segment, a link could begin with `//` and so name another host.
        let is_plain = |segment: &str| {
            !matches!(segment, "" | "." | "..")
                && segment.chars().all(|c| c.is_ascii_alphanumeric() || "-_.~:".contains(c))
        };
        let mut segments = path.split('/');
        match path.len() <= BYTES_MAX && segments.next() == Some("") && segments.all(is_plain) {
            true => Ok(Self(path.to_owned())),
            false => {
                Err("expected a path such as /waybill, in letters, digits and - _ . ~ :".into())
            }
        }
    }

    /// Returns this path if it is set, or else a valid one that the request's proxy names.
    pub(super) fn or_forwarded(&self, headers: &HeaderMap) -> Self {
        let header = headers.get("x-forwarded-prefix").filter(|_| self.0.is_empty());
        header.and_then(|it| Self::parse(it.to_str().ok()?).ok()).unwrap_or_else(|| self.clone())
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Removes this path from that of a request, unless the proxy has done so.
    pub(super) fn strip<'p>(&self, path: &'p str) -> &'p str {
        path.strip_prefix(self.as_str()).filter(|rest| rest.starts_with('/')).unwrap_or(path)
    }

    /// Moves every address of a page below this path.
    ///
    /// No text of a user can match, because its quotation marks are escaped.
    pub(super) fn relocate(&self, page: String) -> String {
        if self.0.is_empty() {
            return page;
        }
        ["href", "src", "action"].into_iter().fold(page, |page, name| {
            page.replace(&format!(" {name}=\"/"), &format!(" {name}=\"{}/", self.0))
        })
    }
}
