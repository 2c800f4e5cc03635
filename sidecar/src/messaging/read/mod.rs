//! Reads a topic without a group. Neither the sidecar nor a broker remembers the reader.

mod cursor;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until};
use waybill_admin::jobs::Unavailable;
use waybill_protocol::message::{StoredMessage, properties, sys_flag};

pub(crate) use self::cursor::Cursor;
use super::{Caller, Filter, Messaging, Problem, decompress, rules};
use crate::access::rights;
use crate::backend::routes::TopicRoute;
use crate::backend::{BackendError, QueueBrowser, QueuePage};

/// The most message queues of a topic, on all brokers. Each costs a request and a part of the URL.
const QUEUES_MAX: usize = 256;
/// A read ends once its messages have this size.
const BYTES_MAX: usize = 1024 * 1024;
/// How long messages wait for the first response of the other queues, so that none is starved.
const STRAGGLER_WAIT: Duration = Duration::from_millis(100);
/// The first wait at a broker, the pause after its failure, and that between looks at the route.
const PERIOD: Duration = Duration::from_millis(500);

/// The result of a read.
pub(crate) struct Reading {
    pub(crate) messages: Vec<StoredMessage>,
    pub(crate) cursor: Cursor,
    /// Whether messages after the old cursor were removed.
    pub(crate) has_gap: bool,
    /// The last error of each queue that fails, by broker and queue.
    errors: BTreeMap<(String, i32), BackendError>,
    bytes: usize,
}

impl Reading {
    pub(crate) fn unavailable(&self) -> Vec<Unavailable> {
        let mut all = Vec::from_iter(self.errors.iter().map(|((broker, _), error)| Unavailable {
            broker: broker.clone(),
            message: error.to_string(),
        }));
        all.dedup_by(|one, other| one.broker == other.broker);
        all
    }

    fn add(&mut self, queue: QueueBrowser<'_>, page: PageResult, filter: &Filter) {
        let key = (queue.broker.to_owned(), queue.queue_id);
        match page {
            Ok(QueuePage { messages, mut next, has_gap }) => {
                for message in messages {
                    if self.bytes >= BYTES_MAX {
                        next = message.queue_offset;
                        break;
                    }
                    let tag = properties::get(&message.properties, properties::TAGS);
                    if rules::wants_tag(filter, tag) {
                        self.bytes += size(&message);
                        self.messages.push(message);
                    }
                }
                self.cursor.advance(queue.broker, queue.queue_id, next);
                self.has_gap |= has_gap;
                self.errors.remove(&key);
            }
            Err(error) => _ = self.errors.insert(key, error),
        }
    }
}

/// Returns the size at which the caller gets a message.
fn size(message: &StoredMessage) -> usize {
    let body = match message.sys_flag & sys_flag::COMPRESSED {
        0 => message.body.len(),
        _ => decompress::restored(&message.body, BYTES_MAX).map_or(BYTES_MAX, |it| it.len()),
    };
    body + message.properties.len()
}

type PageResult = Result<QueuePage, BackendError>;

/// One request to a queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    FindEnd,
    First,
    Wait(Duration),
    Retry,
}

impl Messaging {
    /// Returns the messages after a cursor, and waits for the first. Without a cursor, it returns
    /// the end of the topic at once.
    pub(crate) async fn read(
        &self,
        caller: &Caller,
        topic: &str,
        after: Option<Cursor>,
        filter: &Filter,
        wait: Duration,
    ) -> Result<Reading, Problem> {
        let need = rights::reading(rules::topic(topic)?);
        self.access.authorize(&caller.identity, [need])?;
        let lookup_permit = caller.admit_waits(1)?;
        let route = self.route_for_read(topic).await?;
        let queues = self.browsers(topic, &route, filter)?;
        drop(lookup_permit);
        let _permit = caller.admit_waits(queues.len())?;
        let max_ms = self.config.get().grpc_client_consumer_max_long_polling_timeout_ms;
        let wait = wait.min(Duration::from_millis(max_ms.unsigned_abs()));
        let first = if after.is_some() { Step::First } else { Step::FindEnd };
        let mut reading = Reading {
            messages: Vec::new(),
            cursor: after.unwrap_or_else(|| Cursor::new(topic, self.clock.now_ms())),
            has_gap: false,
            errors: BTreeMap::new(),
            bytes: 0,
        };
        let is_over = async {
            if first == Step::First && !wait.is_zero() {
                tokio::select! {
                    () = sleep(wait) => {}
                    () = self.stop.cancelled() => {}
                    () = self.route_change(topic, &route) => {}
                }
            }
        };
        tokio::select! {
            biased;
            () = poll(&mut reading, &queues, filter, first, is_over) => {}
            refusal = self.access.revoked(&caller.identity, [need]) => return Err(refusal.into()),
        }
        if reading.errors.len() == queues.len()
            && let Some((_, error)) = reading.errors.pop_first()
        {
            return Err(error.into());
        }
        self.withhold_inherited(caller, topic, reading.messages.iter_mut());
        for source in &route.silent_sources {
            let error = BackendError::Unavailable(format!("{source} does not answer"));
            let broker = self.messages.routes().broker_at(source);
            reading.errors.insert((broker.unwrap_or_else(|| source.clone()), 0), error);
        }
        Ok(reading)
    }

    fn browsers<'a>(
        &'a self,
        topic: &'a str,
        route: &'a TopicRoute,
        filter: &'a Filter,
    ) -> Result<Vec<QueueBrowser<'a>>, BackendError> {
        let all = route.queues.iter().flat_map(|of| {
            (0..of.read_queue_nums).map(move |queue_id| (of.broker_name.as_str(), queue_id))
        });
        let all = Vec::from_iter(all.take(QUEUES_MAX + 1));
        if !(1..=QUEUES_MAX).contains(&all.len()) {
            return Err(BackendError::Illegal(format!(
                "a read without a group needs a topic with 1 to {QUEUES_MAX} queues on all \
                 brokers together; receive in a group instead"
            )));
        }
        let max_bytes = i32::try_from(BYTES_MAX / all.len()).unwrap_or(i32::MAX);
        let (service, tags) = (&self.messages, filter.expression.as_str());
        let browser =
            |(broker, queue_id)| QueueBrowser { service, broker, topic, queue_id, tags, max_bytes };
        Ok(all.into_iter().map(browser).collect())
    }

    /// Other sidecars send to a broker as soon as it is back, so a reader looks out for it.
    async fn route_for_read(&self, topic: &str) -> Result<Arc<TopicRoute>, BackendError> {
        let route = self.messages.route(topic).await?;
        if route.is_partial {
            return self.messages.routes().refreshed_topic(topic).await;
        }
        Ok(route)
    }

    async fn route_change(&self, topic: &str, used: &TopicRoute) {
        loop {
            sleep(PERIOD).await;
            if self.route_for_read(topic).await.is_ok_and(|route| !route.has_same_queues(used)) {
                return;
            }
        }
    }
}

/// Asks each queue at least once, and then waits at each by itself, so that a silent broker holds
/// up no other.
async fn poll(
    reading: &mut Reading,
    queues: &[QueueBrowser<'_>],
    filter: &Filter,
    first: Step,
    is_over: impl Future<Output = ()>,
) {
    let (began, since_ms) = (Instant::now(), reading.cursor.since_ms);
    let mut is_over = pin!(is_over);
    let mut steps = FuturesUnordered::new();
    for &queue in queues {
        let offset = reading.cursor.offset(queue.broker, queue.queue_id);
        steps.push(ask(queue, first, offset, since_ms));
    }
    let (mut unanswered, mut has_waited) = (queues.len(), false);
    let mut found_at: Option<Instant> = None;
    while (unanswered > 0 || !has_waited) && reading.bytes < BYTES_MAX {
        let (queue, step, page) = tokio::select! {
            biased;
            () = &mut is_over, if !has_waited => {
                has_waited = true;
                continue;
            }
            Some(answer) = steps.next() => answer,
            () = sleep_until(found_at.unwrap_or(began) + STRAGGLER_WAIT), if found_at.is_some() => {
                return;
            }
            else => return,
        };
        unanswered -= usize::from(step == first);
        // A broker does not hear that a wait was abandoned. So the waits grow with the age of the
        // call, and short calls leave only short ones behind.
        let wait = Step::Wait((began.elapsed() * 3).max(PERIOD));
        let next = if page.is_ok() { wait } else { Step::Retry };
        reading.add(queue, page, filter);
        if !reading.messages.is_empty() {
            found_at.get_or_insert_with(Instant::now);
        }
        has_waited |= found_at.is_some() || reading.errors.len() == queues.len();
        if !has_waited {
            let offset = reading.cursor.offset(queue.broker, queue.queue_id);
            steps.push(ask(queue, next, offset, since_ms));
        }
    }
}

async fn ask(
    queue: QueueBrowser<'_>,
    step: Step,
    offset: Option<i64>,
    since_ms: i64,
) -> (QueueBrowser<'_>, Step, PageResult) {
    if step == Step::Retry {
        sleep(PERIOD).await;
    }
    let page = match step {
        Step::FindEnd => queue.end().await,
        Step::First | Step::Retry => queue.page(offset, since_ms, Duration::ZERO).await,
        Step::Wait(wait) => queue.page(offset, since_ms, wait).await,
    };
    (queue, step, page)
}
