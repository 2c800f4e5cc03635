//! Pops messages from brokers.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};
use waybill_ops::access::remoting::READER;
use waybill_protocol::internal::POP_BATCH_SIZE;
use waybill_protocol::internal::loopback::{ON_LOOPBACK, split_http};
use waybill_protocol::internal::watchers::WATCHER;
use waybill_protocol::remoting::{
    CLIENT_LEASES, CLIENT_SLOTS, Command, NAMED_BY_CLIENT, PopMessageRequestHeader, SLOT_EPOCH,
    SUBSCRIBED_TOPICS, UNRENEWED,
    codes::{own, request, response},
};

use super::loads::ClusterView;
use super::pop_response::read_answer;
use crate::backend::error::{BackendError, Subject, from_response};
use crate::backend::routes::TopicRoute;
use crate::backend::service::{MessageService, NoResponse, millis};
use crate::backend::types::{PopRequest, PopResult, PopStatus};
use crate::limits;
use crate::receipts::Holder;

/// The name of the unnamed HTTP workers on loopback.
static HOST: LazyLock<Option<String>> = LazyLock::new(waybill_ops::platform::host_name);
/// Lets the broker choose among all its queues.
pub(crate) const ALL_QUEUES: i32 = -1;
/// A group without progress starts at the newest message, as in Apache's proxy.
const FROM_NEWEST: i32 = 1;
/// The broker fills in its own time, so that no clock but its own decides whether the request came
/// too late.
pub(crate) const BORN_NOW: i64 = 0;

/// Extra time to wait for a response after the client has timed out. A stalled broker may still
/// lease messages, which would otherwise stay invisible until their leases expire.
const LATE_ANSWER: Duration = Duration::from_secs(120);

pub(crate) type PopAnswer = Result<PopResult, BackendError>;

/// Awaits a spawned pop, and releases its messages if dropped first.
struct PopGuard {
    answer: oneshot::Receiver<PopAnswer>,
    service: MessageService,
    request: Arc<PopRequest>,
}

impl MessageService {
    /// Pops messages from one broker, waiting up to the request's `poll_ms`.
    ///
    /// Cancellation safe: the receipt manager releases messages that arrive after a drop or
    /// timeout, and they do not count as an attempt.
    ///
    /// # Errors
    /// `TopicNotFound`, `GroupNotFound`, `NoPermission` (no readable queue, or the group may not
    /// consume), `IllegalFilter` or a retryable error.
    pub async fn pop(&self, request: PopRequest) -> Result<PopResult, BackendError> {
        let time_limit = self.poll_timeout(request.poll_ms).saturating_add(self.extra_wait());
        let popping = self.pop_waiting(Arc::new(request));
        timeout(time_limit, popping).await.unwrap_or(Err(BackendError::Timeout))
    }

    /// Like [`Self::pop`], for a caller that has a deadline of its own.
    pub(crate) async fn pop_waiting(&self, request: Arc<PopRequest>) -> PopAnswer {
        let (service, asked) = (self.clone(), Arc::clone(&request));
        self.detached(&request, async move { service.pop_from_some_broker(&asked).await }).await
    }

    /// Pops from one broker with a request that does not wait. Cancellation safe.
    pub(crate) async fn pop_at_once(
        &self,
        broker: &str,
        request: &Arc<PopRequest>,
        cluster: Option<ClusterView>,
    ) -> PopAnswer {
        if self.is_silent(broker) {
            return Err(BackendError::Unavailable(format!("broker {broker} does not respond")));
        }
        let (service, name, asked) = (self.clone(), broker.to_owned(), Arc::clone(request));
        let popping = self.detached(request, async move {
            service.pop_from(&name, &asked, cluster.as_ref()).await?
        });
        let began = Instant::now();
        let limit = self.request_timeout() + self.extra_wait_at(broker);
        if self.is_struggling(broker) {
            // Other receives need not wait for the outcome, and this one may be cancelled.
            self.inner.turns.slow.lock().avoid(began, broker, limit);
        }
        let answer = timeout(limit, popping).await.unwrap_or_else(|_elapsed| {
            self.note_silence(broker);
            Err(BackendError::Timeout)
        });
        // An empty pop writes nothing, and so says nothing about the disk.
        if !answer.as_ref().is_ok_and(|popped| popped.messages.is_empty()) {
            let now = Instant::now();
            self.inner.turns.slow.lock().record(now, broker, now - began);
        }
        answer
    }

    /// Runs a pop in its own task, which releases the messages if the caller stops waiting.
    pub(super) fn detached(
        &self,
        request: &Arc<PopRequest>,
        popping: impl Future<Output = PopAnswer> + Send + 'static,
    ) -> impl Future<Output = PopAnswer> + Send {
        let (sender, answer) = oneshot::channel();
        let waiting = PopGuard { answer, service: self.clone(), request: Arc::clone(request) };
        let (service, asked) = (self.clone(), Arc::clone(request));
        // Unboxed, the waiting task would hold room for this future twice.
        let popping = Box::pin(popping);
        tokio::spawn(async move {
            if let Err(unwanted) = sender.send(popping.await) {
                service.release_unwanted(&asked, unwanted);
            }
        });
        waiting.receive()
    }

    /// Pops, and retries once for the remaining time if the broker rejects and the route has
    /// changed.
    async fn pop_from_some_broker(&self, request: &PopRequest) -> PopAnswer {
        let begin = Instant::now();
        let route = self.route(&request.topic).await?;
        let refusal = match self.pop_along(&route, request).await {
            Err(refusal) => refusal,
            popped => return popped,
        };
        match self.newer_route(&request.topic, &route, &refusal).await? {
            // A limit now counts several brokers, so the next receive must take a turn.
            Some(newer) if route.has_sole_home() && !newer.has_sole_home() => {
                Ok(PopResult::empty(PopStatus::NoNewMessage))
            }
            Some(newer) => {
                let waited = i64::try_from(begin.elapsed().as_millis()).unwrap_or(i64::MAX);
                let poll_ms = request.poll_ms.saturating_sub(waited).max(0);
                self.pop_along(&newer, &PopRequest { poll_ms, ..request.clone() }).await
            }
            None => Err(refusal),
        }
    }

    /// Pops from the requested broker, or else from the next reachable one in round-robin order.
    async fn pop_along(&self, route: &TopicRoute, request: &PopRequest) -> PopAnswer {
        let brokers = route.readable_brokers();
        let asked_for = request
            .broker_name
            .as_deref()
            .and_then(|name| brokers.iter().position(|known| known == name));
        if let Some(name) = asked_for.and_then(|index| brokers.get(index)) {
            return self.pop_from(name, request, None).await.map_err(BackendError::from)?;
        }
        let first = route.next_pop();
        let mut failure = route.missing_queue_error(&request.topic, "readable");
        for step in 0..brokers.len() {
            let Some(name) = brokers.get(first.wrapping_add(step) % brokers.len()) else { break };
            match self.pop_from(name, request, None).await {
                Err(no_response) if no_response.not_sent => failure = no_response.error,
                answer => return answer?,
            }
        }
        Err(failure)
    }

    pub(super) async fn pop_from(
        &self,
        broker: &str,
        request: &PopRequest,
        cluster: Option<&ClusterView>,
    ) -> Result<PopAnswer, NoResponse> {
        let command = self.pop_command(request, cluster);
        let answer = self.call(broker, &request.topic, command, self.pop_timeout(request)).await?;
        Ok(self.read_pop(broker, request, answer))
    }

    pub(super) fn pop_command(
        &self,
        request: &PopRequest,
        cluster: Option<&ClusterView>,
    ) -> Command {
        let header = PopMessageRequestHeader {
            consumer_group: request.group.clone(),
            topic: request.topic.clone(),
            queue_id: ALL_QUEUES,
            max_msg_nums: request.max_messages.min(limits::POP_MESSAGES),
            invisible_time: request.invisible_ms,
            poll_time: request.poll_ms,
            born_time: BORN_NOW,
            init_mode: FROM_NEWEST,
            exp_type: Some(request.filter.kind.as_str().to_owned()),
            exp: Some(request.filter.expression.clone()),
            order: Some(request.fifo),
            attempt_id: request.attempt_id.clone(),
            client_id: Some(request.client_id.clone()),
        };
        let code = if request.is_lite { own::POP_LITE_TOPICS } else { request::POP_MESSAGE };
        let mut command = Command::request(code).with_header(&header);
        self.add_uptime(&mut command);
        if request.poll_ms > 0 {
            self.inner.routes.add_home_version(&request.topic, &mut command);
        }
        if request.max_messages > limits::POP_MESSAGES {
            command.ext.set_number(POP_BATCH_SIZE, request.max_messages);
        }
        // Such a pop may answer a wake-up.
        if request.poll_ms == 0 {
            command.ext.set_number(WATCHER, self.inner.arrivals.watcher());
        }
        if request.named {
            command.ext.set(NAMED_BY_CLIENT, "true");
        }
        if request.is_unrenewed {
            command.ext.set(UNRENEWED, "true");
        }
        if split_http(&request.client_id).is_some_and(|(name, _)| HOST.as_deref() == Some(name)) {
            command.ext.set(ON_LOOPBACK, "true");
        }
        if let Some(reader) = &request.reader {
            command.ext.set(READER, &**reader);
        }
        if let Some(topics) = &request.subscribed_topics {
            command.ext.set(SUBSCRIBED_TOPICS, &**topics);
        }
        if let Some(grant) = request.grant {
            command.ext.set_number(CLIENT_LEASES, grant.leases);
            command.ext.set_number(CLIENT_SLOTS, grant.slots);
            grant.epoch.inspect(|epoch| command.ext.set_number(SLOT_EPOCH, *epoch));
        }
        cluster.inspect(|cluster| cluster.add_to(&mut command));
        command
    }

    pub(super) fn pop_timeout(&self, request: &PopRequest) -> Duration {
        self.poll_timeout(request.poll_ms).saturating_add(LATE_ANSWER)
    }

    pub(super) fn read_pop(
        &self,
        broker: &str,
        request: &PopRequest,
        answer: Command,
    ) -> PopAnswer {
        if answer.code == response::POLLING_TIMEOUT
            && let Some(epoch) = answer.ext.get(SLOT_EPOCH).and_then(|epoch| epoch.parse().ok())
        {
            self.slots().outbid(&request.client_id, &request.group, epoch);
        }
        let error = from_response(
            &answer,
            Subject { topic: &request.topic, group: &request.group, by_handle: false },
        );
        let answer =
            read_answer(answer, broker, &request.topic, &self.inner.metrics).unwrap_or(Err(error));
        if let Ok(PopResult { messages, .. }) = &answer
            && let Some(message) = messages.first()
        {
            self.inner
                .features
                .record_time(broker, message.handle.pop_time, || self.inner.clock.steady_ms());
        }
        answer
    }

    /// Returns the timeout that catches a broker that fails to end the poll itself.
    fn poll_timeout(&self, poll_ms: i64) -> Duration {
        millis(poll_ms).saturating_add(self.request_timeout())
    }

    /// Makes unwanted messages visible at once, without counting an attempt.
    pub(crate) fn release_unwanted(&self, request: &PopRequest, unwanted: PopAnswer) {
        let Ok(PopResult { messages, .. }) = unwanted else { return };
        if messages.is_empty() {
            return;
        }
        self.inner.metrics.count_released(messages.len());
        let holder =
            Holder { client: &request.client_id, group: &request.group, topic: &request.topic };
        let handles = messages.into_iter().map(|message| message.handle).collect();
        if !self.inner.releaser.get().is_some_and(|releaser| releaser.release(holder, handles)) {
            tracing::warn!(
                group = request.group,
                topic = request.topic,
                "cannot release messages; they are redelivered when their leases expire"
            );
        }
    }
}

impl PopGuard {
    async fn receive(mut self) -> PopAnswer {
        match (&mut self.answer).await {
            Ok(answer) => answer,
            Err(_) => Err(BackendError::Unavailable("the pop was aborted".to_owned())),
        }
    }
}

impl Drop for PopGuard {
    fn drop(&mut self) {
        // The response may have arrived since the last poll.
        self.answer.close();
        if let Ok(unwanted) = self.answer.try_recv() {
            self.service.release_unwanted(&self.request, unwanted);
        }
    }
}
