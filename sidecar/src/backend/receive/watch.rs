//! Watches empty brokers with NOTIFICATION, which leases nothing.
//!
//! All of a group's receives on a topic share one request to each broker. When it reports messages,
//! one receive fetches them. The request states the rank of the best receive, by which the broker
//! chooses one sidecar to wake. Apache's brokers, and ours up to 0.4.0, wake all.

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use waybill_protocol::internal::pools::FILLS_BUSY_WORKERS;
use waybill_protocol::internal::watchers::{Purpose, Rank, WATCHER, WatcherRequest};
use waybill_protocol::lite::IS_LITE_CONSUMER;
use waybill_protocol::remoting::{
    Command, NotificationRequestHeader, NotificationResponseHeader,
    codes::{request, response},
};

use super::pop::{ALL_QUEUES, BORN_NOW};
use crate::backend::error::{BackendError, Subject, from_response, unreadable};
use crate::backend::routes::TopicRoute;
use crate::backend::service::MessageService;
use crate::backend::state::arrivals::{Listener, OwedWakeup, Receiver};
use crate::backend::types::PopRequest;

/// The duration of one NOTIFICATION request.
const LISTEN: Duration = Duration::from_secs(20);
/// Shorter for Apache brokers, which notice some redeliveries only when a new request arrives.
const LISTEN_APACHE: Duration = Duration::from_secs(5);
/// The pause after a request failed or the broker had too many waiting polls.
pub(crate) const RETRY: Duration = Duration::from_secs(1);
/// A response within this time means that the broker did not wait.
const SOON: Duration = Duration::from_secs(1);
/// The interval at which a receive with a partial route looks into the route cache.
const ROUTE_CHECK: Duration = Duration::from_millis(500);
/// The least time between two ranks for one watch. On a busy sidecar, each job changes the rank.
const RERANK_PAUSE: Duration = Duration::from_millis(100);

/// A broker's response to NOTIFICATION.
struct Notice {
    has_messages: bool,
    is_scaled: bool,
    /// The broker keeps a line of watchers.
    has_line: bool,
}

impl MessageService {
    /// Registers a receive that waits for messages on any broker of its topic.
    pub(crate) fn join_watch(&self, request: &PopRequest, rank: Rank) -> Receiver {
        let arrivals = &self.inner.arrivals;
        let receiver = arrivals.receive(&request.group, &request.topic, request.lite_client());
        receiver.announce(rank);
        receiver
    }

    /// Waits until a broker returns that was unreachable when `partial` was looked up.
    pub(crate) async fn wider_route(&self, topic: &str, partial: &TopicRoute) -> Arc<TopicRoute> {
        let known = partial.readable_brokers();
        loop {
            sleep(ROUTE_CHECK).await;
            if let Ok(route) = self.route(topic).await
                && route.readable_brokers().iter().any(|broker| !known.contains(broker))
            {
                return route;
            }
        }
    }

    /// Starts to watch a broker.
    pub(crate) fn listen(&self, listener: Option<Listener>, fifo: bool) {
        if let Some(listener) = listener {
            tokio::spawn(self.clone().listen_to(listener, fifo));
        }
    }

    /// Watches until the broker has messages, rejects the request or no receive is left.
    ///
    /// The next receive gets the rejection.
    async fn listen_to(self, listener: Listener, fifo: bool) {
        sleep(listener.pause).await;
        loop {
            let began = Instant::now();
            match self.watch_once(&listener, fifo).await {
                Ok(notice) if notice.has_messages => {
                    listener.record_notification(began.elapsed() < SOON);
                    if notice.has_line {
                        self.pass_unless_used(listener.into_wakeup(), fifo).await;
                    }
                    return;
                }
                Ok(_) => {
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

    /// Long-polls the broker.
    async fn watch_once(&self, listener: &Listener, fifo: bool) -> Result<Notice, BackendError> {
        let rank = listener.rank();
        let purpose = Purpose::Watch(rank);
        let notice = tokio::select! {
            biased;
            notice = self.notify(listener.about(), listener.lite_client(), fifo, purpose) => notice?,
            never = self.report_ranks(listener, fifo, rank) => match never {},
        };
        listener.record_order(notice.is_scaled);
        Ok(notice)
    }

    /// Tells the broker when a watch deserves another place, as after a job from another broker.
    async fn report_ranks(&self, listener: &Listener, fifo: bool, mut stated: Rank) -> Infallible {
        let (_, _, broker) = listener.about();
        let mut has_line =
            listener.lite_client().is_none() && !self.inner.features.is_apache(broker);
        while has_line {
            sleep(RERANK_PAUSE).await;
            stated = listener.other_rank(stated).await;
            // The watch itself reports failures.
            let answer = self.notify(listener.about(), None, fifo, Purpose::Rerank(stated));
            let Ok(notice) = Box::pin(answer).await else { break };
            listener.record_order(notice.is_scaled);
            has_line = notice.has_line;
        }
        pending().await
    }

    /// Lets the broker wake another sidecar, if no receive here asks for the announced job.
    async fn pass_unless_used(&self, wakeup: OwedWakeup, fifo: bool) {
        if wakeup.is_unused().await {
            // Without this word, the broker does so a little later.
            let _answer = self.notify(wakeup.about(), None, fifo, Purpose::Pass).await;
        }
    }

    async fn notify(
        &self,
        (group, topic, broker): (&str, &str, &str),
        lite_client: Option<&str>,
        fifo: bool,
        purpose: Purpose,
    ) -> Result<Notice, BackendError> {
        let wait = match purpose {
            Purpose::Watch(_) if self.inner.features.is_apache(broker) => LISTEN_APACHE,
            Purpose::Watch(_) => LISTEN,
            Purpose::Rerank(_) | Purpose::Pass => Duration::ZERO,
        };
        let header = NotificationRequestHeader {
            consumer_group: group.to_owned(),
            topic: topic.to_owned(),
            queue_id: ALL_QUEUES,
            poll_time: i64::try_from(wait.as_millis()).unwrap_or(i64::MAX),
            born_time: BORN_NOW,
            order: Some(fifo),
            attempt_id: None,
        };
        let mut command = Command::request(request::NOTIFICATION).with_header(&header);
        self.inner.routes.add_home_version(topic, &mut command);
        if let Some(client) = lite_client {
            command.ext.set(IS_LITE_CONSUMER, "true");
            command.ext.set("clientId", client);
        } else {
            WatcherRequest { watcher: self.inner.arrivals.watcher(), purpose }.add_to(&mut command);
        }
        let answer =
            self.call(broker, topic, command, wait.saturating_add(self.request_timeout())).await?;
        if answer.code != response::SUCCESS {
            return Err(from_response(&answer, Subject { topic, group, by_handle: false }));
        }
        Ok(Notice {
            has_messages: answer
                .header::<NotificationResponseHeader>()
                .map_err(unreadable)?
                .has_msg,
            is_scaled: answer.ext.get(FILLS_BUSY_WORKERS).is_some(),
            has_line: answer.ext.get(WATCHER).is_some(),
        })
    }
}
