//! Taking messages of a topic that lies on several brokers, from whichever has some.
//!
//! Brokers that may have messages are asked in turn, without waiting. One that has none is listened to with NOTIFICATION, which takes
//! nothing: once for all receives of the group on the topic, however many wait. When it tells of something, one of them fetches it.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout, timeout_at};
use waybill_protocol::remoting::{
    Command, NotificationRequestHeader, NotificationResponseHeader,
    codes::{request, response},
};

use super::{
    arrivals::Listener,
    error::{BackendError, Subject, from_response, unreadable},
    pop::{ALL_QUEUES, BORN_NOW, PopAnswer},
    service::{MessageService, millis},
    types::{PopRequest, PopResult, PopStatus},
};
use crate::backend::routes::TopicRoute;

/// How long a broker is listened to with one request.
const LISTEN: Duration = Duration::from_secs(20);
/// The same at brokers of Apache, which do not tell of every message that comes back: one that is asked anew looks for them.
const LISTEN_APACHE: Duration = Duration::from_secs(5);
/// The pause after a broker could not be asked, or had no room for somebody who waits.
const RETRY: Duration = Duration::from_secs(1);
/// What is there so soon was there already.
const SOON: Duration = Duration::from_secs(1);

impl MessageService {
    /// Takes messages from one of the brokers of `route`, waiting for them up to the request's `poll_ms`. May be dropped at any time.
    pub(super) async fn pop_anywhere(
        &self,
        mut route: Arc<TopicRoute>,
        request: Arc<PopRequest>,
    ) -> PopAnswer {
        let end = Instant::now() + millis(request.poll_ms);
        let receiver = self.inner.arrivals.receive(&request.group, &request.topic);
        let named = |name: &String| request.broker_name.as_ref() == Some(name);
        let first =
            route.readable_brokers().iter().position(named).unwrap_or_else(|| route.next_pop());
        let at_once = Arc::new(PopRequest { poll_ms: 0, ..(*request).clone() });
        let (mut asked, mut moved) = (0, false);
        loop {
            // Before the look: what rings between the look and the wait counts, too.
            let woken = receiver.wakeup().notified();
            tokio::pin!(woken);
            woken.as_mut().enable();
            let brokers = route.readable_brokers();
            let next = match brokers.get(first.wrapping_add(asked) % brokers.len().max(1)) {
                // What an earlier attempt of this receive was given, no broker tells of.
                Some(broker) if request.attempt_id.is_some() && asked < brokers.len() => {
                    Some(broker)
                }
                _ => receiver.next(brokers, first),
            };
            let over = Instant::now() >= end && asked >= brokers.len();
            let Some(broker) = next.filter(|_| !over).cloned() else {
                let failure = receiver.failure(brokers);
                let until = if failure.is_some() { end.min(Instant::now() + RETRY) } else { end };
                if over || timeout_at(until, woken).await.is_err() {
                    let nothing = PopResult {
                        status: PopStatus::NoNewMessage,
                        messages: Vec::new(),
                        rest: 0,
                    };
                    return failure.map_or(Ok(nothing), Err);
                }
                continue;
            };
            asked += 1;
            let listener = match self.pop_at_once(&broker, &at_once).await {
                Ok(popped) if popped.status == PopStatus::Found => {
                    let each = u64::try_from(request.max_messages).unwrap_or(1);
                    self.listen(receiver.found(&broker, popped.rest, each), request.fifo);
                    return Ok(popped);
                }
                Ok(_) => receiver.nothing(&broker),
                Err(failure) if failure.is_retryable() => receiver.failed(&broker, failure, RETRY),
                Err(refusal) if moved => return Err(refusal),
                Err(refusal) => {
                    moved = true;
                    route =
                        self.newer_route(&request.topic, &route, &refusal).await?.ok_or(refusal)?;
                    continue;
                }
            };
            self.listen(listener, request.fifo);
        }
    }

    async fn pop_at_once(&self, broker: &str, request: &Arc<PopRequest>) -> PopAnswer {
        let (service, broker, asked) = (self.clone(), broker.to_owned(), Arc::clone(request));
        let popping =
            self.detached(request, async move { service.pop_from(&broker, &asked).await? });
        timeout(self.poll_timeout(0), popping).await.unwrap_or(Err(BackendError::Timeout))
    }

    fn listen(&self, listener: Option<Listener>, fifo: bool) {
        if let Some(listener) = listener {
            tokio::spawn(self.clone().listen_to(listener, fifo));
        }
    }

    /// Ends when the broker has something, or refuses, which whoever asks next is told; or when nobody waits any more.
    async fn listen_to(self, listener: Listener, fifo: bool) {
        sleep(listener.pause).await;
        loop {
            let began = Instant::now();
            match self.has_messages(&listener, fifo).await {
                Ok(true) => return listener.record_notification(began.elapsed() < SOON),
                Ok(false) => {
                    listener.record_response(None);
                    if began.elapsed() < SOON {
                        sleep(RETRY).await;
                    }
                }
                Err(failure) => {
                    let refused = !failure.is_retryable();
                    listener.record_response(Some(failure));
                    sleep(RETRY).await;
                    if refused {
                        return;
                    }
                }
            }
            if !listener.is_wanted() {
                return;
            }
        }
    }

    /// Whether the broker has messages, now or soon.
    async fn has_messages(&self, listener: &Listener, fifo: bool) -> Result<bool, BackendError> {
        let (group, topic, broker) = listener.about();
        let wait = if self.inner.features.is_apache(broker) { LISTEN_APACHE } else { LISTEN };
        let header = NotificationRequestHeader {
            consumer_group: group.to_owned(),
            topic: topic.to_owned(),
            queue_id: ALL_QUEUES,
            poll_time: i64::try_from(wait.as_millis()).unwrap_or(i64::MAX),
            born_time: BORN_NOW,
            order: Some(fifo),
            attempt_id: None,
        };
        let command = Command::request(request::NOTIFICATION).with_header(&header);
        let answer =
            self.call(broker, topic, command, wait.saturating_add(self.request_timeout())).await?;
        if answer.code != response::SUCCESS {
            return Err(from_response(&answer, Subject { topic, group, by_handle: false }));
        }
        Ok(answer.header::<NotificationResponseHeader>().map_err(unreadable)?.has_msg)
    }
}
