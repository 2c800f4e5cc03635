//! The banner printed once the server is ready.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::Serialize;

use super::{Addresses, reachable};
use crate::failure::Failure;
use crate::output::{self, Format};

/// The addresses and settings of a running standalone server.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Banner {
    endpoint: SocketAddr,
    broker: SocketAddr,
    /// The address for `namesrvAddr`: that of `namesrvListenPort`, or else the broker's.
    name_server: SocketAddr,
    admin: SocketAddr,
    /// The console's URL, unless it is off.
    console: Option<String>,
    data_dir: PathBuf,
    /// The URL of the bucket or database that has the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    object_store: Option<String>,
    flush: &'static str,
    /// Whether both topics and groups are created automatically.
    auto_create: bool,
    auto_create_topics: bool,
    auto_create_groups: bool,
    pid: u32,
}

impl Banner {
    pub(super) fn new(
        addresses: &Addresses,
        data_dir: &Path,
        flush_sync: bool,
        topics: bool,
        groups: bool,
    ) -> Self {
        Self {
            endpoint: reachable(addresses.clients),
            broker: reachable(addresses.broker),
            name_server: reachable(addresses.broker),
            admin: reachable(addresses.admin),
            console: None,
            data_dir: std::path::absolute(data_dir).unwrap_or_else(|_error| data_dir.to_owned()),
            object_store: None,
            flush: if flush_sync { "sync" } else { "async" },
            auto_create: topics && groups,
            auto_create_topics: topics,
            auto_create_groups: groups,
            pid: std::process::id(),
        }
    }

    pub(super) fn with_console(self, console: Option<String>) -> Self {
        Self { console, ..self }
    }

    pub(super) fn with_name_server(self, address: Option<SocketAddr>) -> Self {
        Self { name_server: address.map_or(self.broker, reachable), ..self }
    }

    pub(super) fn with_object_store(self, url: String) -> Self {
        Self { object_store: (!url.is_empty()).then_some(url), ..self }
    }

    /// The JSON form is one line, which scripts can wait for as a sign of readiness.
    pub(super) fn print(&self, format: Format) -> Result<(), Failure> {
        match format {
            Format::Text => output::write(&self.text()),
            Format::Json => {
                let json = serde_json::to_string(self)
                    .map_err(|error| Failure::failed(error.to_string()))?;
                output::write(&format!("{json}\n"))
            }
        }
    }

    fn text(&self) -> String {
        let Self { endpoint, broker, name_server, admin, .. } = self;
        let flush = match self.flush {
            "sync" => "a send is answered when the message is on disk",
            _async => "a send is answered when the operating system has the message",
        };
        let dir = self.data_dir.display();
        let place = match &self.object_store {
            Some(url) => format!("{url}  (with a cache in {dir})"),
            None => format!("{dir}  ({flush})"),
        };
        let names = match (self.auto_create_topics, self.auto_create_groups) {
            (true, true) => {
                "The first message creates its topic, the first receive its consumer group."
            }
            (true, false) => {
                "The first message creates its topic. Create groups first: waybill group create."
            }
            (false, true) => {
                "The first receive creates its consumer group. Create topics first: waybill topic create."
            }
            (false, false) => {
                "Create topics and groups first: waybill topic create, waybill group create."
            }
        };
        format!(
            "\
Waybill is running; Ctrl-C stops it.

  clients connect to  {endpoint}  (gRPC and HTTP, plain text or TLS)
  name server         {name_server}  (4.x clients, mqadmin, dashboard)
  broker              {broker}  (admin commands)
  console             {console}
  health, metrics     http://{admin}/readyz, /metrics, /config
  messages are in     {place}

{names} With RocketMQ's clients:

  Java    ClientConfiguration.newBuilder().setEndpoints(\"{endpoint}\").enableSsl(false).build()
  Python  ClientConfiguration(\"{endpoint}\", Credentials())
  Node    new Producer({{ endpoints: '{endpoint}', namespace: '', sslEnabled: false }})
  Go      rmq.NewProducer(&rmq.Config{{Endpoint: \"{endpoint}\", Credentials: &credentials.SessionCredentials{{}}}})
  Rust    client_option.set_access_url(\"{endpoint}\"); client_option.set_enable_tls(false)
          in Cargo.toml also: time = {{ version = \"0.3\", features = [\"local-offset\"] }}
  C++     Configuration::newBuilder().withEndpoints(\"{endpoint}\").withSsl(false).build()
  C#      new ClientConfig.Builder().SetEndpoints(\"{endpoint}\").EnableSsl(false).Build()

By hand, in another terminal:

  waybill message send --endpoint {endpoint} --topic hello --body 'hello, world'
  waybill message receive --endpoint {endpoint} --topic hello --group readers --ack

Or send a job over HTTP, and run any program for it:

  curl http://{endpoint}/v1/topics/jobs/messages -d '{{\"body\": \"hello, world\"}}'
  waybill work --endpoint {endpoint} --queue jobs -- wc -w

Or run functions as jobs with Waybill's libraries, and WAYBILL_ENDPOINT={endpoint}:

  Python      videos = waybill.Queue(\"videos\")
  TypeScript  const videos = new Queue(\"videos\")
",
            console = self.console.as_deref().unwrap_or("off"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(listen: &str) -> Banner {
        let address = listen.parse().expect("address");
        let addresses = Addresses { clients: address, broker: address, admin: address };
        Banner::new(&addresses, Path::new("data"), true, true, true)
    }

    #[test]
    fn shows_an_address_that_can_be_used() {
        assert!(running("0.0.0.0:8081").text().contains("setEndpoints(\"127.0.0.1:8081\")"));
        assert!(running("[::]:8081").text().contains("setEndpoints(\"127.0.0.1:8081\")"));
        assert!(running("10.1.2.3:8081").text().contains("setEndpoints(\"10.1.2.3:8081\")"));
    }

    #[test]
    fn shows_a_job_without_a_client_library() {
        let text = running("10.1.2.3:8081").text();
        assert!(text.contains(r#"10.1.2.3:8081/v1/topics/jobs/messages -d '{"body": "#), "{text}");
        assert!(text.contains("waybill work --endpoint 10.1.2.3:8081 --queue jobs"), "{text}");
    }

    #[test]
    fn shows_the_endpoint_for_the_libraries() {
        assert!(running("10.1.2.3:8081").text().contains("WAYBILL_ENDPOINT=10.1.2.3:8081"));
    }

    #[test]
    fn names_the_place_that_has_the_messages() {
        let text = |url: &str| running("127.0.0.1:1").with_object_store(url.to_owned()).text();
        assert!(text("postgres://db/log").contains("messages are in     postgres://db/log  (with"));
        assert!(text("").contains("/data  (a send is answered when the message is on disk)"));
    }

    #[test]
    fn programs_get_every_address() {
        let json = serde_json::to_value(running("127.0.0.1:1")).expect("JSON");
        for key in ["endpoint", "broker", "admin", "dataDir", "pid"] {
            assert!(json.get(key).is_some(), "{key} is missing in {json}");
        }
        assert!(json["dataDir"].as_str().is_some_and(|path| path.starts_with('/')));
    }
}
