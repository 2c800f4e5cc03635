//! A minimal browser, and the servers that it visits.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::support::process::{Dir, Standalone};

pub(crate) struct Browser {
    pub(super) address: String,
    headers: String,
}

impl Browser {
    pub(crate) fn new(url: &str) -> Self {
        let address = url.split('/').nth(2).expect("a URL").to_owned();
        Self { headers: format!("Host: {address}\r\n"), address }
    }

    /// Returns a browser that sends this header, instead of any with the same name.
    pub(super) fn with(&self, name: &str, value: &str) -> Self {
        let kept: String =
            self.headers.split_inclusive('\n').filter(|line| !line.starts_with(name)).collect();
        Self { address: self.address.clone(), headers: format!("{kept}{name}: {value}\r\n") }
    }

    pub(crate) fn signed_in(&self, credentials: &str) -> Self {
        self.with("Authorization", &format!("Basic {}", STANDARD.encode(credentials)))
    }

    pub(super) fn request(&self, method: &str, path: &str) -> Reply {
        let mut stream = TcpStream::connect(&self.address).expect("a connection");
        let request =
            format!("{method} {path} HTTP/1.1\r\n{}Connection: close\r\n\r\n", self.headers);
        stream.write_all(request.as_bytes()).expect("a request");
        let mut reply = String::new();
        stream.read_to_string(&mut reply).expect("a response");
        Reply(reply)
    }

    pub(crate) fn get(&self, path: &str) -> Reply {
        self.request("GET", path)
    }

    /// Reloads a page until it contains the text.
    #[track_caller]
    pub(crate) fn wait_for(&self, path: &str, text: &str) -> Reply {
        let start = Instant::now();
        loop {
            let reply = self.get(path);
            if reply.0.contains(text) || start.elapsed() > Duration::from_secs(90) {
                return reply.has(&[text]);
            }
            std::thread::park_timeout(Duration::from_millis(100));
        }
    }

    /// Confirms a preview and waits for its success.
    #[track_caller]
    pub(crate) fn confirm(&self, preview: &Reply) -> Reply {
        let action = preview.link("/action?");
        self.request("POST", &action).status(303);
        self.wait_for(&action, "class=\"banner").has(&["<h1>Done"])
    }
}

/// A whole response.
pub(crate) struct Reply(pub(crate) String);

impl Reply {
    #[track_caller]
    pub(crate) fn status(self, code: u16) -> Self {
        self.has(&[&format!("HTTP/1.1 {code} ")])
    }

    #[track_caller]
    pub(crate) fn has(self, texts: &[&str]) -> Self {
        for text in texts {
            assert!(self.0.contains(text), "{text:?} is missing in {}", self.0);
        }
        self
    }

    #[track_caller]
    pub(super) fn lacks(self, text: &str) -> Self {
        assert!(!self.0.contains(text), "{text:?} is in {}", self.0);
        self
    }

    /// Returns the attribute values that contain `part`.
    pub(super) fn links(&self, part: &str) -> Vec<String> {
        let values = self.0.split("=\"").skip(1).filter_map(|rest| rest.split('"').next());
        values
            .filter(|value| value.contains(part))
            .map(|value| value.replace("&amp;", "&"))
            .collect()
    }

    #[track_caller]
    pub(crate) fn link(&self, part: &str) -> String {
        self.links(part).into_iter().next().unwrap_or_else(|| panic!("no {part} in {}", self.0))
    }
}

/// A standalone server with the topic `orders` of one queue, and the group `billing`.
pub(super) struct Shop {
    pub(super) waybill: Standalone,
    pub(super) browser: Browser,
    pub(super) dir: Dir,
}

impl Shop {
    pub(super) fn open() -> Self {
        Self::with(Dir::new(), &[])
    }

    pub(super) fn with(dir: Dir, options: &[&str]) -> Self {
        let waybill = Standalone::start(dir.path(), options);
        let shop = Self {
            browser: Browser::new(waybill.console.as_ref().expect("a console")),
            waybill,
            dir,
        };
        shop.admin("topic create orders --queues 1 --type mixed");
        shop.admin("group create billing");
        shop
    }

    pub(super) fn admin(&self, command: &str) -> Value {
        self.waybill.admin(&arguments(command)).json()
    }

    pub(super) fn client(&self, command: &str) -> Value {
        self.waybill.client(&arguments(command)).json()
    }

    /// Returns the id of the message.
    pub(super) fn send(&self, options: &str) -> String {
        self.client(&format!("message send --topic orders {options}"))["messageId"]
            .as_str()
            .expect("an id")
            .to_owned()
    }

    pub(super) fn receive(&self, options: &str) -> Vec<Value> {
        let command =
            format!("message receive --topic orders --group billing --invisible 1h {options}");
        self.client(&command).as_array().cloned().expect("a list")
    }

    /// Starts a member of `billing` that takes up to five jobs, which last as long as it does.
    pub(super) fn work(&self) -> Process {
        let mut worker = Command::new(env!("CARGO_BIN_EXE_waybill"));
        worker.args("work --topic orders --group billing --concurrency 5".split(' '));
        let job = "while kill -0 $PPID; do sleep 0.2; done 2>/dev/null";
        worker.args(["--endpoint", &self.waybill.endpoint, "--", "sh", "-c", job]);
        Process(worker.env("RUST_LOG", "error").spawn().expect("the worker starts"))
    }

    /// Returns the address of the first message that a search finds.
    pub(super) fn find(&self, query: &str) -> String {
        self.browser.get(&format!("/messages?topic=orders&{query}")).link("/message?")
    }
}

fn arguments(command: &str) -> Vec<&str> {
    command.split_whitespace().chain(["--output", "json"]).collect()
}

/// A process that is killed on drop.
pub(super) struct Process(Child);

/// A `waybill console` process.
pub(super) struct Console {
    _process: Process,
}

impl Console {
    pub(super) fn start(options: &[&str]) -> (Self, Browser) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_waybill"));
        command
            .args(arguments("console --listen 127.0.0.1:0"))
            .args(options)
            .env("RUST_LOG", "error");
        let mut console =
            Process(command.stdout(Stdio::piped()).spawn().expect("the program starts"));
        let mut line = String::new();
        BufReader::new(console.0.stdout.take().expect("piped"))
            .read_line(&mut line)
            .expect("a line");
        let banner: Value = serde_json::from_str(&line).expect("JSON");
        (Self { _process: console }, Browser::new(banner["console"].as_str().expect("a URL")))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ended = self.0.kill();
        let _status = self.0.wait();
    }
}
