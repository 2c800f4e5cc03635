//! A push consumer that makes only the calls that its script names.

use tokio::task::JoinSet;
use waybill_protocol::grpc::v2::{Code, SystemProperties, receive_message_response::Content};

use super::verdict::{Failure, Verdict, ensure};
use crate::client::Client;
use crate::cluster::{Cluster, TOPICS};

/// Outlasts every step of a script, but no lease of a quiet plan.
pub(crate) const POLL_MS: i64 = 20_000;

pub(crate) struct Delivery {
    pub(crate) body: String,
    pub(crate) system: SystemProperties,
}

/// Dropping it closes its connection.
pub(crate) struct Consumer<'a> {
    cluster: &'a Cluster,
    client: Client,
    topic: &'static str,
    _telemetry: JoinSet<()>,
}

impl<'a> Consumer<'a> {
    /// Subscribes to the first topic at the first sidecar.
    pub(crate) async fn join(cluster: &'a Cluster, id: &str) -> Verdict<Self> {
        Self::join_at(cluster, id, 0, TOPICS[0]).await
    }

    pub(crate) async fn join_at(
        cluster: &'a Cluster,
        id: &str,
        sidecar: usize,
        topic: &'static str,
    ) -> Verdict<Self> {
        let client = Client::new(&cluster.sim, &cluster.net, &cluster.sidecars, id, sidecar);
        let telemetry = client.subscribe(&[topic], cluster.is_lite()).await;
        let _telemetry = telemetry.ok_or(Failure::NotReached("a consumer connects"))?;
        Ok(Self { cluster, client, topic, _telemetry })
    }

    /// Makes one receive of one job.
    pub(crate) async fn poll(&self, poll_ms: i64) -> Verdict<Option<Delivery>> {
        let cut = || Failure::Wrong(format!("a receive of {} is cut off", self.client.id));
        let mut stream = self.client.poll(self.topic, 1, poll_ms).await.ok_or_else(cut)?;
        let mut delivery = None;
        while let Some(element) = stream.message().await.map_err(|_| cut())? {
            match element.content {
                Some(Content::Message(message)) => {
                    let body = String::from_utf8_lossy(&message.body).into_owned();
                    self.cluster.sim.log(&self.client.id, format_args!("received {body}"));
                    let system = message.system_properties.unwrap_or_default();
                    delivery = Some(Delivery { body, system });
                }
                Some(Content::Status(status)) => {
                    let is_served = matches!(status.code(), Code::Ok | Code::MessageNotFound);
                    ensure(is_served, format!("a receive gets {status:?}"))?;
                }
                _ => {}
            }
        }
        Ok(delivery)
    }

    /// Makes one receive, which has to get a job.
    pub(crate) async fn receive(&self) -> Verdict<Delivery> {
        let delivery = self.poll(POLL_MS).await?;
        delivery.ok_or_else(|| Failure::Wrong(format!("{} gets no job", self.client.id)))
    }

    /// Keeps a receive waiting during `steps`, and then abandons it.
    pub(crate) async fn wait_during<T>(
        &self,
        steps: impl Future<Output = Verdict<T>>,
    ) -> Verdict<T> {
        tokio::select! {
            biased;
            ended = self.poll(POLL_MS) => Err(match ended? {
                Some(job) => Failure::Wrong(format!("{} gets {}", self.client.id, job.body)),
                None => Failure::NotReached("a receive keeps waiting"),
            }),
            verdict = steps => verdict,
        }
    }

    pub(crate) async fn ack(&self, job: &Delivery) -> Verdict {
        self.settle(job, None).await
    }

    pub(crate) async fn settle(&self, job: &Delivery, retry_ms: Option<i64>) -> Verdict {
        let code = self.client.settle(self.topic, &job.system, retry_ms).await;
        ensure(code == Some(Code::Ok), format!("the end of {} gets {code:?}", job.body))
    }
}
