//! The part of S3 that a broker uses, on loopback, with one bucket named `bucket`.
//!
//! Signatures are not checked here: `tests/conformance/objects` runs against a real server.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use waybill_store::{Creation, MemoryObjects, Objects};

/// Keys per page of a listing.
pub const PAGE: usize = 100;

#[derive(Debug, Clone)]
pub struct S3Server {
    pub address: SocketAddr,
    pub objects: MemoryObjects,
    /// The headers of the latest request.
    pub headers: Arc<Mutex<HashMap<String, String>>>,
    /// A status and an error code that replace the next response. Status 0 closes the connection.
    pub failure: Arc<Mutex<Option<(u16, &'static str)>>>,
    /// How long listings omit a new object.
    pub listing_delay: Arc<Mutex<Duration>>,
    created: Arc<Mutex<HashMap<String, Instant>>>,
}

/// Writes keys as Kubernetes mounts a Secret.
pub fn write_keys(dir: &Path, id: &str) {
    std::fs::create_dir_all(dir).unwrap();
    std::fs::write(dir.join("AWS_ACCESS_KEY_ID"), format!("{id}\n")).unwrap();
    std::fs::write(dir.join("AWS_SECRET_ACCESS_KEY"), "hush").unwrap();
}

impl S3Server {
    pub fn start(objects: MemoryObjects) -> Self {
        Self::start_with(objects, None)
    }

    pub fn start_with(objects: MemoryObjects, tls: Option<Arc<rustls::ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = Self {
            address,
            objects,
            headers: Arc::default(),
            failure: Arc::default(),
            listing_delay: Arc::default(),
            created: Arc::default(),
        };
        let shared = server.clone();
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let (server, tls) = (shared.clone(), tls.clone());
                std::thread::spawn(move || {
                    socket.set_nodelay(true)?;
                    let Some(tls) = tls else { return server.serve(socket) };
                    let connection = rustls::ServerConnection::new(tls).unwrap();
                    server.serve(rustls::StreamOwned::new(connection, socket))
                });
            }
        });
        server
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    fn serve(&self, stream: impl Read + Write) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if stream.read_line(&mut head)? == 0 {
                    return Ok(());
                }
            }
            let headers = head.lines().filter_map(|line| line.split_once(": "));
            let headers: HashMap<_, _> =
                headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
            let mut body = vec![0; headers.get("content-length").map_or(0, |n| n.parse().unwrap())];
            stream.read_exact(&mut body)?;
            *self.headers.lock() = headers;
            let response = self.respond(&head, body.into());
            let (status, body) = match self.failure.lock().take() {
                Some((0, _)) => return Ok(()),
                Some((status, code)) => error(status, code, &head),
                None => response,
            };
            let head = format!(
                "HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\
                 etag: \"1\"\r\nlocation: /bucket\r\n\r\n",
                body.len()
            );
            stream.get_mut().write_all(&[head.as_bytes(), &body].concat())?;
            stream.get_mut().flush()?;
        }
    }

    fn respond(&self, head: &str, body: Bytes) -> (u16, Bytes) {
        let line: Vec<&str> = head.splitn(3, ' ').collect();
        let url = reqwest::Url::parse(&(self.endpoint() + line[1])).unwrap();
        match (line[0], url.path().strip_prefix("/bucket/")) {
            ("GET", None) => (200, self.list(&url.query_pairs().into_owned().collect())),
            ("GET", Some(key)) => self
                .objects
                .get(key)
                .map_or_else(|| error(404, "NoSuchKey", head), |body| (200, body)),
            ("PUT", Some(key)) if head.contains("if-none-match: *") => {
                self.created.lock().entry(key.to_owned()).or_insert_with(Instant::now);
                match self.objects.create(key, body).now_or_never().unwrap().unwrap() {
                    Creation::Created => (200, Bytes::new()),
                    Creation::Exists => error(412, "PreconditionFailed", head),
                }
            }
            ("DELETE", Some(key)) => {
                self.objects.set(key, None);
                (204, Bytes::new())
            }
            _ => error(405, "MethodNotAllowed", head),
        }
    }

    fn list(&self, query: &HashMap<String, String>) -> Bytes {
        let field = |name: &str| query.get(name).map_or("", String::as_str);
        let after = field("continuation-token").max(field("start-after"));
        let mut listed = self.objects.list(field("prefix"), after).now_or_never().unwrap().unwrap();
        let (created, delay) = (self.created.lock(), *self.listing_delay.lock());
        listed.retain(|it| created.get(&it.name).is_none_or(|at| at.elapsed() >= delay));
        listed.sort_by(|one, other| one.name.cmp(&other.name));
        let mut page = String::new();
        for object in listed.iter().take(PAGE) {
            page += &format!(
                "<Contents><Key>{}</Key><Size>{}</Size>\
                 <LastModified>2100-01-01T00:00:00Z</LastModified></Contents>",
                object.name, object.size
            );
        }
        if listed.len() > PAGE {
            let last = &listed[PAGE - 1].name;
            page += &format!("<NextContinuationToken>{last}</NextContinuationToken>");
        }
        format!("<ListBucketResult>{page}</ListBucketResult>").into()
    }
}

/// Builds an error that quotes the request, as S3 does for a wrong signature.
fn error(status: u16, code: &str, head: &str) -> (u16, Bytes) {
    (status, format!("<Error><Code>{code}</Code><Message>{head}</Message></Error>").into())
}
