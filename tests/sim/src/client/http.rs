//! A sidecar's HTTP calls for jobs.

use std::pin::Pin;
use std::time::Duration;

use serde_json::{Value, json};
use tonic::body::Body;
use tonic::codegen::{Body as _, http};
use tower::ServiceExt as _;
use waybill_sidecar::http::wire::{Job, ReceivedMessage};

use super::{Client, wire};

const WAIT_MS: u64 = 3_000;
const TIMEOUT: Duration = Duration::from_secs(10);

impl Client {
    /// Receives one job. `queue` is a topic and a group.
    pub(crate) async fn receive_job(
        &self,
        queue: (&str, &str),
        filter: &str,
        invisible_ms: i64,
    ) -> Option<ReceivedMessage> {
        let body = json!({
            "worker": self.id, "filter": filter, "invisibleMs": invisible_ms, "waitMs": WAIT_MS,
        });
        let mut answer = self.call(&path(queue, "receive"), Some(body)).await?;
        Some(serde_json::from_value(answer["messages"].get_mut(0)?.take()).expect("a job"))
    }

    /// Makes an `ack`, `nack` or `extend`. Returns whether it was confirmed.
    pub(crate) async fn report_job(&self, job: &ReceivedMessage, verb: &str, body: Value) -> bool {
        self.call(&format!("leases/{}/{verb}", job.receipt_handle), Some(body)).await.is_some()
    }

    pub(crate) async fn job_status(&self, queue: (&str, &str), id: &str) -> Option<Job> {
        let answer = self.call(&path(queue, &format!("jobs/{id}")), None).await?;
        Some(serde_json::from_value(answer).expect("a status"))
    }

    async fn call(&self, path: &str, body: Option<Value>) -> Option<Value> {
        self.call_method(if body.is_some() { "POST" } else { "GET" }, path, body).await
    }

    /// Returns the answer to a call that succeeds. Each call goes to any sidecar.
    pub(crate) async fn call_method(
        &self,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Option<Value> {
        let sidecar = self.sim.rng().pick(&self.sidecars).clone();
        let request = http::Request::builder()
            .method(method)
            .uri(format!("http://sidecar/v1/{path}"))
            .header("content-type", "application/json")
            .body(Body::new(body.map(|it| it.to_string()).unwrap_or_default()))
            .expect("a request");
        let channel = wire::channel(&self.sim, &self.net, &sidecar, &self.id);
        let exchange = async {
            let (head, mut body) = channel.clone().oneshot(request).await.ok()?.into_parts();
            let mut bytes = Vec::new();
            while let Some(frame) =
                std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await
            {
                bytes.extend(frame.ok()?.into_data().unwrap_or_default());
            }
            let last = path.rsplit('/').next().unwrap_or_default();
            self.sim.log(&self.id, format_args!("{last} at {}: {}", sidecar.name, head.status));
            serde_json::from_slice(&bytes).ok().filter(|_| head.status.is_success())
        };
        tokio::time::timeout(TIMEOUT, exchange).await.ok()?
    }
}

fn path((topic, group): (&str, &str), rest: &str) -> String {
    format!("topics/{topic}/groups/{group}/{rest}")
}
