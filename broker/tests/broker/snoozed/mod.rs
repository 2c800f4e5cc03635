//! Jobs that are snoozed or wait for a retry keep no other job waiting, in any kind of group.

mod rules;
mod scale;

use std::ops::Range;

use futures::future::{LocalBoxFuture, join_all};
use waybill_protocol::blocked::{Explanation, Waiting};
use waybill_protocol::job::{JobOutcome, Report};
use waybill_protocol::message::{BatchItem, encode_batch, properties};
use waybill_protocol::remoting::admin::LeaseList;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::inspect::{VIEW, View};
use waybill_protocol::remoting::{
    CLIENT_SLOTS, Command, CreateTopicRequestHeader, PopMessageRequestHeader,
    SendMessageRequestHeader, SubscriptionGroupConfig,
};

use crate::jobs;
use crate::support::process::Client;
use crate::support::{Got, Rig, got};

const HOUR_MS: i64 = 3_600_000;
const DELAY_MS: i64 = 100 * HOUR_MS;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Plain,
    /// With priorities, and limits on the group and its tenants.
    Fair,
    /// Each job has its own message group.
    Ordered,
    /// Each job has its own lite topic.
    Lite,
}

const KINDS: [Kind; 4] = [Kind::Plain, Kind::Fair, Kind::Ordered, Kind::Lite];

/// A broker in this process or in another.
trait Link {
    fn ask(&self, request: Command) -> LocalBoxFuture<'_, Command>;
}

impl Link for Rig {
    fn ask(&self, request: Command) -> LocalBoxFuture<'_, Command> {
        self.call(request)
    }
}

impl Link for Client {
    fn ask(&self, request: Command) -> LocalBoxFuture<'_, Command> {
        Box::pin(async { self.call(request).await.expect("an answer") })
    }
}

/// A topic and a group of one name. All jobs are in one message queue.
#[derive(Clone, Copy)]
struct JobQueue<'a> {
    link: &'a dyn Link,
    kind: Kind,
    name: &'a str,
}

impl<'a> JobQueue<'a> {
    fn new(link: &'a dyn Link, kind: Kind) -> Self {
        Self { link, kind, name: "t" }
    }

    /// Returns a job queue of the same kind on the same broker.
    fn neighbour(self) -> Self {
        Self { name: "u", ..self }
    }

    async fn create(self) -> Self {
        let (message_type, settings) = match self.kind {
            Kind::Plain => ("NORMAL", vec![]),
            Kind::Fair => (
                "PRIORITY",
                vec![
                    ("waybill.fairness.key", "tenant"),
                    ("waybill.fairness.max.leases", "600"),
                    ("waybill.max.leases", "1000"),
                ],
            ),
            Kind::Ordered => ("FIFO", vec![]),
            Kind::Lite => {
                ("LITE", vec![("lite.bind.topic", self.name), ("lite.sub.wildcard", "true")])
            }
        };
        let topic = CreateTopicRequestHeader {
            attributes: Some(format!("+message.type={message_type}")),
            ..CreateTopicRequestHeader::new(self.name, 1)
        };
        self.ok(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&topic)).await;
        let group = SubscriptionGroupConfig {
            group_name: self.name.into(),
            consume_message_orderly: self.kind == Kind::Ordered,
            attributes: settings.iter().map(|&(key, value)| (key.into(), value.into())).collect(),
            ..Default::default()
        };
        self.ok(Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_json(&group))
            .await;
        self
    }

    async fn ok(self, request: Command) -> Command {
        let answer = self.link.ask(request).await;
        assert_eq!(answer.code, response::SUCCESS, "{:?}: {:?}", self.kind, answer.remark);
        answer
    }

    /// Sends a request about this group and topic.
    async fn about(self, mut request: Command) -> Command {
        request.ext.set("consumerGroup", self.name);
        request.ext.set("topic", self.name);
        self.ok(request).await
    }

    /// Sends jobs with the ids `TENANT-NUMBER`.
    async fn send(self, tenant: &str, numbers: Range<usize>) {
        let item = |number| {
            let id = format!("{tenant}-{number}");
            let mut properties = format!("UNIQ_KEY\u{1}{id}\u{2}tenant\u{1}{tenant}\u{2}");
            match self.kind {
                Kind::Plain => {}
                Kind::Fair => properties::set(&mut properties, properties::PRIORITY, "0"),
                Kind::Ordered => properties::set(&mut properties, properties::SHARDING_KEY, &id),
                Kind::Lite => properties::set(&mut properties, properties::LITE_TOPIC, &id),
            }
            BatchItem { flag: 0, body: "job".into(), properties }
        };
        let header = SendMessageRequestHeader {
            topic: self.name.into(),
            producer_group: "p".into(),
            ..Default::default()
        };
        let body = encode_batch(&numbers.map(item).collect::<Vec<_>>()).unwrap();
        self.ok(Command::request(request::SEND_BATCH_MESSAGE).with_header(&header).with_body(body))
            .await;
    }

    async fn receive(self, max: i32) -> Vec<Got> {
        let header = PopMessageRequestHeader {
            consumer_group: self.name.into(),
            topic: self.name.into(),
            client_id: Some("worker".into()),
            queue_id: -1,
            max_msg_nums: max,
            invisible_time: HOUR_MS,
            ..Default::default()
        };
        let code =
            if self.kind == Kind::Lite { own::POP_LITE_TOPICS } else { request::POP_MESSAGE };
        let answer = self.link.ask(Command::request(code).with_header(&header)).await;
        if answer.code == response::POLLING_TIMEOUT { Vec::new() } else { got(&answer) }
    }

    async fn report(self, all: &[Got], report: impl Fn(&Got) -> Report) {
        let answer = self.about(jobs::reports(all.iter().map(|job| (job, report(job))))).await;
        assert!(jobs::codes(&answer).iter().all(|code| *code == response::SUCCESS));
    }

    /// Sends jobs of the tenant `noisy`. Half are snoozed with a checkpoint, and half fail.
    async fn put_off(self, count: usize, workers: usize) {
        let report = |job: &Got| match (job.handle.offset % 2, Some(DELAY_MS)) {
            (0, delay_ms) => Report {
                checkpoint: Some("page 7".into()),
                ..JobOutcome::Snooze { delay_ms }.into()
            },
            (_, delay_ms) => {
                Report { error: Some("over quota".into()), ..JobOutcome::Retry { delay_ms }.into() }
            }
        };
        let work = async |_| {
            let mut done = 0;
            while let all = self.receive(32).await
                && !all.is_empty()
            {
                self.report(&all, report).await;
                done += all.len();
            }
            done
        };
        for first in (0..count).step_by(2_048) {
            let end = count.min(first + 2_048);
            self.send("noisy", first..end).await;
            let done: usize = join_all((0..workers).map(&work)).await.into_iter().sum();
            assert_eq!(first + done, end, "{:?}: jobs that began", self.kind);
        }
    }

    /// Sends a job of another tenant, which must be the next to begin.
    async fn run_fresh_job(self, number: usize) {
        self.send("quiet", number..number + 1).await;
        let all = self.receive(1).await;
        assert_eq!(all.first().map(Got::id), Some(format!("quiet-{number}")), "{:?}", self.kind);
        self.report(&all, |_| JobOutcome::Succeed.into()).await;
    }

    /// Asks what metrics, commands and the scaler ask.
    async fn waiting(self) -> Waiting {
        let answer = self.about(Explanation::request(Command::request(own::COUNT_MESSAGES))).await;
        Explanation::of(&answer).unwrap().groups[self.name].waiting()
    }

    /// Asks what a sidecar asks to count the worker's slots.
    async fn occupied_slots(self) -> usize {
        let request =
            jobs::command(own::LIST_LEASES, &[("clientId", "worker"), (CLIENT_SLOTS, "32")]);
        self.about(request).await.json::<LeaseList>().unwrap().leases.len()
    }

    async fn view<V: View>(self, query: &V) -> V::Answer {
        let mut request = Command::request(own::INSPECT).with_json(query);
        request.ext.set(VIEW, V::NAME);
        self.ok(request).await.json().unwrap()
    }
}
