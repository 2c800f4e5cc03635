//! Reads a topic on several brokers in the order of storing, with pulls that change nothing.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use waybill_admin::messages::{self, Excerpt};
use waybill_admin::{Request, offsets, topics};
use waybill_protocol::message::{StoredMessage, sys_flag};
use waybill_protocol::remoting::codes::response;
use waybill_sidecar::grpc::decompress::decompressed;

use crate::broker::Broker;
use crate::failure::Failure;
use crate::lines::BODY_BYTES_MAX;
use crate::output::{self, Format};

/// The size of one pull. The reader keeps one page per queue.
const PAGE_MESSAGES: i32 = 32;
const PAGE_BYTES: i32 = 256 * 1024;
/// The longest outage that a following reader waits out.
const OUTAGE_MAX: Duration = Duration::from_secs(300);

/// The first message to read in each queue.
#[derive(Debug, Clone)]
pub(super) enum Start {
    Oldest,
    /// The first one stored at or after this time.
    Time(i64),
    /// The oldest one that this group has not finished.
    Group(String),
    /// This many before the end.
    Last(i64),
}

/// The type of a filter, and its expression.
pub(super) type Filter = (&'static str, String);

#[derive(Debug, Default)]
struct Queue {
    next: i64,
    page: VecDeque<StoredMessage>,
    /// Whether a pull has met the end since the last [`Reader::refresh`].
    is_drained: bool,
}

/// A broker, which a following reader leaves out during an outage.
struct Link {
    broker: Broker,
    /// The format in which to report an outage, if the reader waits for its end.
    following: Option<Format>,
    away_since: Option<Instant>,
}

pub(super) struct Reader {
    topic: String,
    filter: Filter,
    /// Each broker with its queues by id.
    sources: Vec<(Link, Vec<Queue>)>,
}

impl Link {
    /// Returns `None` during an outage that is waited out.
    async fn ask<T>(&mut self, request: Request<T>) -> Result<Option<T>, Failure> {
        let result = self.broker.call(request.command()).await;
        let is_final = result.as_ref().is_ok_and(|answer| {
            !matches!(answer.code, response::SYSTEM_BUSY | response::SERVICE_NOT_AVAILABLE)
        });
        let is_over = self.away_since.is_some_and(|since| since.elapsed() >= OUTAGE_MAX);
        let Some(format) = self.following.filter(|_| !is_final && !is_over) else {
            self.away_since = None;
            return self.broker.read(&request, result?).map(Some);
        };
        if self.away_since.is_none() {
            self.away_since = Some(Instant::now());
            let address = &self.broker.address;
            output::progress(format, &format!("waiting for the broker at {address} …"));
        }
        // The log may come back at its first address.
        *self.broker.moved_to.lock() = None;
        Ok(None)
    }
}

impl Reader {
    pub(super) async fn open(
        brokers: Vec<Broker>,
        topic: &str,
        filter: Filter,
        start: &Start,
    ) -> Result<Self, Failure> {
        let link = |broker| (Link { broker, following: None, away_since: None }, Vec::new());
        let sources = brokers.into_iter().map(link).collect();
        let mut reader = Self { topic: topic.to_owned(), filter, sources };
        reader.refresh().await?;
        let mut is_group_known = false;
        for (link, queues) in &mut reader.sources {
            for (id, queue) in (0..).zip(queues) {
                let first = link.broker.first_offset(topic, id, start).await?;
                is_group_known |= first.is_some();
                queue.next = first.unwrap_or(0).max(0);
            }
        }
        match start {
            Start::Group(group) if !is_group_known => {
                Err(Failure::failed(format!("there is no group {group}"))
                    .hint("waybill group list"))
            }
            _other => Ok(reader),
        }
    }

    /// Makes the reader wait for a broker that restarts, and go on where it was.
    pub(super) fn follow(&mut self, format: Format) {
        self.sources.iter_mut().for_each(|(link, _)| link.following = Some(format));
    }

    /// Lets [`Self::next`] look for new messages, also in new queues. Fails without the topic.
    pub(super) async fn refresh(&mut self) -> Result<(), Failure> {
        let mut may_exist = false;
        for (link, queues) in &mut self.sources {
            let request = topics::read_queues(&self.topic).unless(&[response::TOPIC_NOT_EXIST]);
            let answer = link.ask(request).await?;
            may_exist |= answer != Some(None);
            if let Some(count) = answer {
                queues.resize_with(count.unwrap_or(0), Queue::default);
                queues.iter_mut().for_each(|queue| queue.is_drained = false);
            }
        }
        let missing = || Failure::failed(format!("there is no topic {}", self.topic));
        if may_exist { Ok(()) } else { Err(missing().hint("waybill topic list")) }
    }

    /// Returns the oldest unread message, or `None` at the end of all queues.
    pub(super) async fn next(&mut self) -> Result<Option<StoredMessage>, Failure> {
        for (link, queues) in &mut self.sources {
            for (id, queue) in (0..).zip(queues) {
                while queue.page.is_empty() && !queue.is_drained && link.away_since.is_none() {
                    let excerpt = Excerpt {
                        topic: &self.topic,
                        queue_id: id,
                        offset: queue.next,
                        max_messages: PAGE_MESSAGES,
                        max_bytes: Some(PAGE_BYTES),
                        filter: (self.filter.0, &self.filter.1),
                    };
                    let Some((page, found)) = link.ask(messages::read(excerpt)).await? else {
                        break;
                    };
                    let next = found.next_begin_offset;
                    let is_drained = next == queue.next || next >= found.max_offset;
                    *queue = Queue { next, page: page.into(), is_drained };
                }
            }
        }
        let age = |message: &StoredMessage| (message.store_timestamp, message.physical_offset);
        let queues = self.sources.iter_mut().flat_map(|(_, queues)| queues);
        let pages = queues.map(|queue| &mut queue.page);
        let oldest = pages.filter(|page| !page.is_empty()).min_by_key(|page| page.front().map(age));
        Ok(oldest.and_then(VecDeque::pop_front).map(decompress))
    }
}

impl Broker {
    /// Returns `None` if the broker lacks the group at which to start.
    async fn first_offset(
        &self,
        topic: &str,
        queue: i32,
        start: &Start,
    ) -> Result<Option<i64>, Failure> {
        Ok(Some(match start {
            Start::Oldest => self.ask(offsets::first(topic, queue)).await?,
            Start::Time(ms) => self.ask(offsets::at_time(topic, queue, *ms)).await?,
            Start::Group(group) => {
                let request = offsets::committed(group, topic, queue);
                let known = request.unless(&[response::SUBSCRIPTION_GROUP_NOT_EXIST]);
                // If the group has not read this queue yet, a pull moves on to its first message.
                return Ok(self.ask(known).await?.map(|offset| offset.unwrap_or(0)));
            }
            Start::Last(count) => {
                self.ask(offsets::next(topic, queue)).await?.saturating_sub(*count)
            }
        }))
    }
}

/// Undoes the compression of a remoting producer. A body that resists is shown as it is stored.
fn decompress(mut message: StoredMessage) -> StoredMessage {
    if message.sys_flag & sys_flag::COMPRESSED != 0
        && let Ok(Some(body)) = decompressed(&message.body, BODY_BYTES_MAX as usize)
    {
        message.body = body;
    }
    message
}
