//! A push consumer: the sidecar renews its leases, and its registration outlasts restarts.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use waybill_protocol::grpc::NoteErrorRequest;
use waybill_protocol::grpc::v2::{self, retry_policy::Strategy, telemetry_command::Command};
use waybill_protocol::remoting::{ExponentialRetryPolicy, RetrySchedule};
use waybill_sidecar::slots::stated;

use super::connection::Responses;
use super::session::{self, HEARTBEAT_EVERY};
use super::{CallError, Client, Receipt, ReceiveOptions, error, method, receipt, resource};

/// The pause between attempts to register again. Leases are adopted only after that.
const REGISTER_PAUSE: Duration = Duration::from_millis(500);
/// The servers' shortest long poll, because a worker that stops waits for its end.
const POLL_WAIT: Duration = Duration::from_secs(5);

/// Names one delivery.
#[derive(Debug, Clone)]
pub(crate) struct Delivery {
    pub(crate) message_id: String,
    receipt_handle: String,
    /// Counts from 1.
    pub(crate) attempt: u32,
}

impl Delivery {
    pub(crate) fn of(message: &v2::Message) -> Self {
        let system = message.system_properties.clone().unwrap_or_default();
        Self {
            attempt: u32::try_from(system.delivery_attempt()).unwrap_or(1),
            message_id: system.message_id,
            receipt_handle: system.receipt_handle.unwrap_or_default(),
        }
    }

    fn receipt(&self) -> Receipt {
        receipt(&self.message_id, &self.receipt_handle)
    }
}

/// A registered push consumer of one topic.
pub(crate) struct PushConsumer {
    client: Client,
    options: ReceiveOptions,
    /// Names the next receive. It stays after a failure.
    attempt_id: AtomicU64,
    /// The group's retry delays, as the server last sent them.
    retries: watch::Receiver<Option<RetrySchedule>>,
    registration: AbortOnDropHandle<()>,
}

impl PushConsumer {
    /// Registers `client` as a consumer of all messages of `topic` in `group`, which runs up to
    /// `concurrency` of them at once.
    pub(crate) async fn open(
        client: Client,
        topic: &str,
        group: &str,
        concurrency: u16,
    ) -> Result<Self, CallError> {
        client.query_route(topic).await?;
        let subscription = session::subscription(topic, group, super::tags("*"));
        let mut settings = session::settings(v2::ClientType::PushConsumer, subscription);
        settings.user_agent.get_or_insert_default().platform = stated::platform(concurrency);
        let (stream, first) = session::open_stream(&client, settings.clone()).await?;
        let (sender, retries) = watch::channel(retry_schedule(first));
        let registration =
            Registration { client: client.clone(), group: resource(group), settings, sender };
        let options = ReceiveOptions {
            topic: topic.to_owned(),
            group: group.to_owned(),
            tags: "*".to_owned(),
            // A batch may have several messages of a message group, which must not run together.
            max: 1,
            invisible: Duration::ZERO,
            wait: POLL_WAIT,
            renew: true,
        };
        let registration = AbortOnDropHandle::new(tokio::spawn(registration.keep(stream)));
        let attempt_id = AtomicU64::new(rand::random());
        Ok(Self { client, options, attempt_id, retries, registration })
    }

    pub(crate) fn topic(&self) -> &str {
        &self.options.topic
    }

    pub(crate) fn group(&self) -> &str {
        &self.options.group
    }

    /// Receives one message, or `None` if the long poll times out. Calls must not overlap.
    pub(crate) async fn receive(&self) -> Result<Option<v2::Message>, CallError> {
        let id = format!("{:016x}", self.attempt_id.load(Ordering::Relaxed));
        let filter = super::tags(&self.options.tags);
        let mut messages = self.client.receive_attempt(&self.options, filter, Some(id)).await?;
        self.attempt_id.store(rand::random(), Ordering::Relaxed);
        Ok(messages.pop())
    }

    pub(crate) async fn ack(&self, delivery: &Delivery) -> Result<(), CallError> {
        let results = self.client.ack(self.topic(), self.group(), vec![delivery.receipt()]).await?;
        results.into_iter().collect()
    }

    /// Fails the attempt. The message is redelivered after the group's retry delay.
    pub(crate) async fn nack(&self, delivery: &Delivery) -> Result<(), CallError> {
        let delay_ms =
            self.retries.borrow().as_ref().map_or(0, |retries| retries.delay_ms(delivery.attempt));
        let delay = Duration::from_millis(u64::try_from(delay_ms).unwrap_or_default());
        self.client.change(self.topic(), self.group(), delivery.receipt(), delay).await.map(drop)
    }

    /// Ends the lease at once, without counting its attempt.
    pub(crate) async fn release(&self, delivery: &Delivery) -> Result<(), CallError> {
        self.client.release(self.topic(), self.group(), delivery.receipt()).await
    }

    /// Like [`Self::release`], but the attempt counts if that keeps happening to the job.
    pub(crate) async fn release_interrupted(&self, delivery: &Delivery) -> Result<(), CallError> {
        self.client.release_interrupted(self.topic(), self.group(), delivery.receipt()).await
    }

    /// Fails with INVALID_RECEIPT_HANDLE if the lease has ended. Only Waybill has this call.
    pub(crate) async fn check_lease(&self, delivery: &Delivery) -> Result<(), CallError> {
        let body = v2::ChangeInvisibleDurationRequest {
            group: resource(self.group()),
            topic: resource(self.topic()),
            receipt_handle: delivery.receipt_handle.clone(),
            ..Default::default()
        };
        let answer: v2::ChangeInvisibleDurationResponse =
            self.client.unary(method!("WaybillCheckLease"), &body).await?;
        error::check(answer.status)
    }

    /// Stores why a delivery failed. Only Waybill has this call.
    pub(crate) async fn note_error(
        &self,
        delivery: &Delivery,
        error: String,
    ) -> Result<(), CallError> {
        let body = NoteErrorRequest {
            group: resource(self.group()),
            topic: resource(self.topic()),
            receipt_handle: delivery.receipt_handle.clone(),
            error,
        };
        let answer: v2::ChangeInvisibleDurationResponse =
            self.client.unary(method!("WaybillNoteError"), &body).await?;
        error::check(answer.status)
    }

    /// Tells the server that this client is done, which releases its remaining leases.
    pub(crate) async fn close(&self) -> Result<(), CallError> {
        self.registration.abort();
        session::terminate(&self.client, resource(self.group())).await
    }
}

/// Keeps a client known to its sidecar, and to the next one.
struct Registration {
    client: Client,
    group: Option<v2::Resource>,
    settings: v2::Settings,
    sender: watch::Sender<Option<RetrySchedule>>,
}

impl Registration {
    async fn keep(self, mut stream: Responses) {
        loop {
            tokio::select! {
                () = self.read(&mut stream) => {}
                () = self.send_heartbeats() => {}
            }
            stream = self.register().await;
        }
    }

    /// Follows the server's settings until the stream ends.
    async fn read(&self, stream: &mut Responses) {
        while let Ok(Some(command)) = stream.message().await {
            self.apply(command);
        }
    }

    fn apply(&self, command: v2::TelemetryCommand) {
        if let Some(retries) = retry_schedule(command) {
            self.sender.send_replace(Some(retries));
        }
    }

    /// Sends heartbeats until the server is silent or no longer knows this client.
    async fn send_heartbeats(&self) {
        let client_type = v2::ClientType::PushConsumer.into();
        let body = v2::HeartbeatRequest { group: self.group.clone(), client_type };
        loop {
            sleep(HEARTBEAT_EVERY).await;
            let answer = self.client.unary::<v2::HeartbeatResponse>(method!("Heartbeat"), &body);
            match answer.await.and_then(|answer| error::check(answer.status)) {
                // TCP would take many minutes to notice that the server's machine is gone.
                Err(error) if error == CallError::late() => {
                    return self.client.connection.reopen().await;
                }
                Err(error) if error.is(v2::Code::UnrecognizedClientType) => return,
                _ => {}
            }
        }
    }

    async fn register(&self) -> Responses {
        loop {
            sleep(REGISTER_PAUSE).await;
            match session::open_stream(&self.client, self.settings.clone()).await {
                Ok((stream, first)) => {
                    self.apply(first);
                    return stream;
                }
                Err(CallError::Transport { code: tonic::Code::DeadlineExceeded, .. }) => {
                    self.client.connection.reopen().await;
                }
                // Receives and acks report the outage.
                Err(_) => {}
            }
        }
    }
}

/// Returns the retry delays in a command, if it has any.
fn retry_schedule(command: v2::TelemetryCommand) -> Option<RetrySchedule> {
    let Command::Settings(settings) = command.command? else { return None };
    let millis = |duration: prost_types::Duration| {
        duration.seconds.saturating_mul(1_000).saturating_add((duration.nanos / 1_000_000).into())
    };
    match settings.backoff_policy?.strategy? {
        Strategy::CustomizedBackoff(list) if list.next.is_empty() => None,
        Strategy::CustomizedBackoff(list) => {
            Some(RetrySchedule::List(list.next.into_iter().map(millis).collect()))
        }
        Strategy::ExponentialBackoff(formula) => {
            Some(RetrySchedule::Formula(ExponentialRetryPolicy {
                initial: millis(formula.initial?),
                max: millis(formula.max?),
                multiplier: formula.multiplier as i64,
            }))
        }
    }
}
