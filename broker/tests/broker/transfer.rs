//! A draining broker moves its unfinished messages to another.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{BufMut, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use waybill_broker::{BrokerConfig, Peer};
use waybill_protocol::job::{JobOutcome, Progress, Report};
use waybill_protocol::message::{properties, sys_flag};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    self, Command, SendMessageRequestHeader, SubscriptionGroupConfig,
};

use crate::support::{Got, Rig, START_MS};
use crate::{job_rules, jobs};

const NONE: [&str; 0] = [];
const HOUR_MS: i64 = 3_600_000;

/// What happens to the shipments that reach the target.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    /// The connection closes before the target has stored them.
    Lost,
    /// The target stores them, and its response never arrives.
    Unanswered,
    /// The target answers like one of 0.4.0, which knows neither rests nor joins.
    Older,
    /// The target is cut off during a shipment, which it has stored or not.
    Fatal {
        is_stored: bool,
    },
    /// The target answers no request.
    Down,
}

/// Two brokers, and the network from the draining one to the other.
pub(crate) struct Pair {
    pub(crate) source: Rig,
    pub(crate) target: Rig,
    address: String,
    fault: Arc<Mutex<Fault>>,
    unanswered: Arc<Notify>,
    /// The last shipment that was sent.
    last: Arc<Mutex<Option<Command>>>,
    /// Whether the target ignores the fields that ask for a receipt, as a released broker does.
    lacks_receipts: Arc<AtomicBool>,
}

impl Pair {
    pub(crate) async fn new() -> Self {
        let (target, listener) = (Rig::new(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let pair = Self {
            source: Rig::new(),
            address: listener.local_addr().unwrap().to_string(),
            fault: Arc::new(Mutex::new(Fault::None)),
            unanswered: Arc::default(),
            last: Arc::default(),
            lacks_receipts: Arc::default(),
            target,
        };
        let (broker, fault) = (pair.target.broker.clone(), pair.fault.clone());
        let unanswered = pair.unanswered.clone();
        let last = pair.last.clone();
        let lacks_receipts = pair.lacks_receipts.clone();
        tokio::spawn(async move {
            'connections: while let Ok((mut stream, _)) = listener.accept().await {
                let mut read = BytesMut::new();
                while stream.read_buf(&mut read).await.is_ok_and(|bytes| bytes > 0) {
                    while let Ok(Some(mut asked)) = remoting::decode(&mut read, 1 << 24) {
                        let present = *fault.lock();
                        if present == Fault::Down {
                            continue 'connections;
                        }
                        if lacks_receipts.load(Ordering::SeqCst) {
                            asked = Command { ext: Command::request(0).ext, ..asked };
                        }
                        let is_older = present == Fault::Older;
                        let is_shipment = !asked.body.is_empty();
                        if is_shipment {
                            *last.lock() = Some(asked.clone());
                        }
                        if is_shipment && let Fault::Fatal { is_stored } = present {
                            if is_stored {
                                broker.handle_boxed(&Peer::local(), asked).await.unwrap();
                            }
                            *fault.lock() = Fault::Down;
                            continue 'connections;
                        }
                        let fault = if is_shipment { present } else { Fault::None };
                        if fault == Fault::Lost {
                            continue 'connections;
                        }
                        let mut answer = broker.handle_boxed(&Peer::local(), asked).await.unwrap();
                        if is_older {
                            answer.ext.set("takesRests", "false");
                        }
                        if fault == Fault::Unanswered {
                            unanswered.notify_one();
                            continue;
                        }
                        let mut frame = BytesMut::new();
                        remoting::encode(&answer, &mut frame);
                        let _closed = stream.write_all(&frame).await;
                    }
                }
            }
        });
        pair.source.topic("t", 1).await;
        pair
    }

    pub(crate) async fn with_source(source: Rig) -> Self {
        Self { source, ..Self::new().await }
    }

    pub(crate) fn make_target_older(&self) {
        *self.fault.lock() = Fault::Older;
        self.deny_receipts();
    }

    pub(crate) fn deny_receipts(&self) {
        self.lacks_receipts.store(true, Ordering::SeqCst);
    }

    /// Cuts the target off during the next shipment, and returns that shipment.
    pub(crate) async fn lose_target(&self, is_stored: bool) -> Command {
        self.set_read_only(true);
        *self.fault.lock() = Fault::Fatal { is_stored };
        assert_ne!(self.source.call(self.request()).await.code, response::SUCCESS);
        self.last.lock().take().unwrap()
    }

    pub(crate) fn reconnect(&self) {
        *self.fault.lock() = Fault::None;
    }

    pub(crate) fn restart_source(self) -> Self {
        Self { source: self.source.reopen(), ..self }
    }

    fn set_read_only(&self, is_read_only: bool) {
        let config = self.source.broker.config().clone();
        let read_only_brokers = Vec::from_iter(is_read_only.then(|| config.broker_name.clone()));
        let config =
            BrokerConfig { cluster_brokers: self.address.clone(), read_only_brokers, ..config };
        self.source.broker.reconfigure(&config).unwrap();
    }

    fn request(&self) -> Command {
        let mut command = Command::request(own::TRANSFER_MESSAGES);
        command.ext.set("targets", &self.address);
        command
    }

    /// Transfers until a request moves nothing, and returns the number of messages.
    pub(crate) async fn transfer(&self) -> usize {
        self.set_read_only(true);
        let mut total = 0;
        for _request in 0..50 {
            match self.source.ok(self.request()).await.ext.get("moved").unwrap().parse().unwrap() {
                0_usize => return total,
                moved => total += moved,
            }
        }
        panic!("the transfer does not end after {total} messages");
    }

    /// Ends the source after the target has stored a shipment, and starts it again.
    pub(crate) async fn crash_during_a_shipment(self) -> Self {
        self.set_read_only(true);
        *self.fault.lock() = Fault::Unanswered;
        tokio::select! {
            biased;
            () = self.unanswered.notified() => {}
            answer = self.source.call(self.request()) => panic!("no shipment: {answer:?}"),
        }
        *self.fault.lock() = Fault::None;
        Self { source: self.source.reopen(), ..self }
    }

    /// Does `work` after the target has stored a shipment. The transfer is then abandoned.
    pub(crate) async fn during_a_shipment<T>(&self, work: impl Future<Output = T>) -> T {
        self.set_read_only(true);
        *self.fault.lock() = Fault::Unanswered;
        let mut transfer = Box::pin(self.source.call(self.request()));
        tokio::select! {
            biased;
            () = self.unanswered.notified() => {}
            answer = &mut transfer => panic!("no shipment: {answer:?}"),
        }
        let result = work.await;
        *self.fault.lock() = Fault::None;
        result
    }

    pub(crate) async fn group(&self, name: &str, is_ordered: bool, retries: i32) {
        let group = SubscriptionGroupConfig {
            group_name: name.into(),
            consume_message_orderly: is_ordered,
            retry_max_times: retries,
            ..Default::default()
        };
        self.source.group_with(group).await;
        assert!(self.source.pop(name, "t", 1, 1).await.is_empty());
    }

    async fn ack(&self, group: &str, got: &Got) {
        assert_eq!(self.source.ack(group, "t", &got.handle).await, response::SUCCESS);
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.source.broker.core().inspect.drain_report().is_nothing()
    }
}

/// Drains a broker, and returns the one that has taken over.
pub(crate) async fn scale_down(source: Rig, group: SubscriptionGroupConfig) -> Rig {
    let pair = Pair::with_source(source).await;
    pair.target.topic("t", 1).await;
    pair.target.group_with(group).await;
    pair.target.clock.advance(pair.source.clock_now() - START_MS);
    let left = jobs::command(own::COUNT_LEFT, &[("transfers", "true")]);
    let is_empty = async || {
        pair.source.ok(left.clone()).await.json::<remoting::LeftBody>().unwrap().is_nothing()
    };
    // Like the operator, which asks first.
    if !is_empty().await {
        pair.transfer().await;
        assert!(is_empty().await);
    }
    pair.target
}

pub(crate) async fn send_with(rig: &Rig, id: &str, sys_flag: i32, name: &str, value: &str) {
    let plain = Rig::send_command("t", id, None, id);
    let header = SendMessageRequestHeader::decode_v2(&plain.ext).unwrap();
    let mut header = SendMessageRequestHeader { sys_flag, ..header };
    properties::set(header.properties.as_mut().unwrap(), name, value);
    let command = Command::request(request::SEND_MESSAGE_V2).with_header(&header);
    rig.ok(command.with_body(plain.body)).await;
}

#[tokio::test]
async fn snoozed_jobs_keep_only_their_own_message_groups_from_moving() {
    let source = Rig::with(|config| config.pop_inflight_message_threshold = 3);
    let pair = Pair::with_source(source).await;
    pair.source.topic("t", 1).await;
    pair.group("g", true, 3).await;
    for key in ["a", "b", "c", "d"] {
        pair.source.send_in_group("t", &format!("{key}0"), key).await;
        let got = pair.source.pop("g", "t", 1, 60_000).await;
        let snooze = JobOutcome::Snooze { delay_ms: Some(HOUR_MS) };
        jobs::report(&pair.source, &got[0], snooze.into()).await;
    }
    pair.source.send_in_group("t", "a1", "a").await;
    pair.source.send_in_group("t", "e0", "e").await;
    assert_eq!(pair.transfer().await, 1);
    assert_eq!(pair.target.drain_in_order("g", "t").await, ["e0"]);
    pair.source.clock.advance(HOUR_MS);
    assert_eq!((pair.transfer().await, pair.is_drained()), (5, true));
    assert_eq!(pair.target.drain_in_order("g", "t").await, ["a0", "b0", "c0", "d0", "a1"]);
}

#[tokio::test]
async fn a_job_that_waits_for_others_moves_before_its_worker_can_get_it() {
    let pair = Pair::new().await;
    pair.source.topic("t", 1).await;
    pair.group("g", true, 0).await;
    pair.source.send_in_group("t", "parent", "a").await;
    let got = pair.source.pop("g", "t", 1, 60_000).await;
    let snooze = JobOutcome::Snooze { delay_ms: Some(HOUR_MS) };
    let progress = Some(Progress { fraction: None, text: "0 of 3".to_owned() });
    jobs::report(&pair.source, &got[0], Report { progress, ..snooze.into() }).await;
    pair.source.send_in_group("t", "next", "a").await;
    assert_eq!(pair.transfer().await, 0);
    pair.source.clock.advance(HOUR_MS - 30_000);
    assert_eq!((pair.transfer().await, pair.is_drained()), (2, true));
    assert_eq!(pair.target.drain_in_order("g", "t").await, ["parent", "next"]);
}

#[tokio::test]
async fn a_transfer_neither_prolongs_a_deadline_nor_revives_a_cancelled_delayed_job() {
    let pair = Pair::new().await;
    pair.source.group_with(job_rules::group("g", &[("expire.after", "60000")])).await;
    pair.source.send("t", "old").await;
    for id in ["cancelled", "delayed"] {
        job_rules::send(&pair.source, id, &[job_rules::DELAYED]).await;
    }
    pair.source.ok(job_rules::cancel("messageId", "cancelled")).await;
    pair.target.clock.advance(59_000);
    assert_eq!(pair.transfer().await, 2);
    pair.target.clock.advance(1_000);
    assert_eq!(pair.target.drain_ids("g", "t").await, NONE);
    pair.target.clock.advance(HOUR_MS);
    pair.target.broker.deliver_due().await.unwrap();
    assert_eq!(pair.target.drain_ids("g", "t").await, ["delayed"]);
}

#[tokio::test]
async fn a_success_after_the_transfer_of_its_job_is_too_late() {
    let pair = Pair::new().await;
    pair.group("g", false, 16).await;
    pair.source.send("t", "job").await;
    let got = pair.source.pop("g", "t", 1, HOUR_MS).await.remove(0);
    pair.source.clock.advance(HOUR_MS);
    assert_eq!(pair.transfer().await, 1);
    let late = jobs::try_report(&pair.source, &got, JobOutcome::Succeed.into()).await;
    assert_eq!(late.code, response::NO_MESSAGE);
}

#[tokio::test]
async fn a_transferred_message_keeps_the_window_of_its_original() {
    for has_reader in [true, false] {
        let pair = Pair::new().await;
        let attributes = Some("+waybill.dedup.window.ms=60000,+waybill.dedup.by=key".to_owned());
        let header = remoting::CreateTopicRequestHeader {
            attributes,
            ..remoting::CreateTopicRequestHeader::new("t", 1)
        };
        pair.source
            .ok(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header))
            .await;
        if has_reader {
            pair.group("g", false, 16).await;
        }
        send_with(&pair.source, "first", 0, properties::KEYS, "k").await;
        pair.source.clock.advance(59_000);
        pair.target.clock.advance(59_000);
        assert_eq!(pair.transfer().await, 1);
        send_with(&pair.target, "repeat", 0, properties::KEYS, "k").await;
        pair.target.clock.advance(1_000);
        send_with(&pair.target, "new", 0, properties::KEYS, "k").await;
        pair.target.group("g").await;
        assert_eq!(pair.target.drain_ids("g", "t").await, ["first", "new"]);
    }
}

/// The case of `every_request` for both codes.
pub(crate) async fn each_group_gets_only_its_unfinished_messages() {
    let pair = Pair::new().await;
    for group in ["ahead", "behind", "done"] {
        pair.group(group, false, 16).await;
    }
    for id in ["m0", "m1", "m2", "m3", "m4"] {
        pair.source.send_tagged("t", id, "tag").await;
    }
    pair.source.drain_in_order("done", "t").await;
    let leased = pair.source.pop("ahead", "t", 3, HOUR_MS).await;
    pair.ack("ahead", &leased[1]).await;
    pair.source.change("ahead", "t", &leased[2].handle, 0).await.unwrap();

    assert_eq!(pair.transfer().await, 3 + 5);
    assert_eq!(
        pair.source.broker.core().inspect.drain_report().in_flight,
        1,
        "m0 stays with its holder"
    );
    pair.ack("ahead", &leased[0]).await;
    assert!(pair.is_drained());
    assert_eq!(pair.source.drain_ids("behind", "t").await, NONE);

    let target = pair.target.reopen();
    assert_eq!(target.broker.core().receive.consumer_offset("behind", "t", 0).unwrap(), Some(0));
    assert_eq!(target.drain_in_order("ahead", "t").await, ["m2", "m3", "m4"]);
    let first = target.pop("behind", "t", 1, HOUR_MS).await.remove(0);
    assert_eq!(properties::get(&first.message.properties, properties::TAGS), Some("tag"));
    assert_eq!((first.id().as_str(), &first.message.body[..]), ("m0", &b"m0"[..]));
    assert_eq!(target.drain_in_order("behind", "t").await, ["m1", "m2", "m3", "m4"]);
    target.group("done").await;
    assert_eq!(target.drain_ids("done", "t").await, NONE);
}

#[tokio::test]
async fn a_message_group_waits_for_its_lease_and_then_moves_in_order() {
    let pair = Pair::new().await;
    pair.group("g", true, 16).await;
    for id in ["a0", "b0", "a1", "b1", "a2"] {
        pair.source.send_in_group("t", id, &id[..1]).await;
    }
    let leased = pair.source.pop("g", "t", 1, HOUR_MS).await.remove(0);
    assert_eq!(pair.transfer().await, 2);
    assert_eq!(pair.target.drain_in_order("g", "t").await, ["b0", "b1"]);
    pair.source.clock.advance(HOUR_MS / 2);
    assert_eq!(pair.transfer().await, 0);
    pair.ack("g", &leased).await;
    assert_eq!(pair.source.drain_ids("g", "t").await, NONE, "a busy group would never move");
    assert_eq!(pair.transfer().await, 2);
    assert_eq!(pair.target.pop("g", "t", 1, HOUR_MS).await[0].id(), "a1");
    assert_eq!(pair.target.drain_ids("g", "t").await, NONE, "the group is ordered there too");
    assert!(pair.is_drained());
}

#[tokio::test]
async fn a_cancelled_drain_returns_a_message_group_to_its_consumers() {
    let pair = Pair::new().await;
    pair.group("g", true, 0).await;
    for id in ["a0", "a1", "a2"] {
        pair.source.send_in_group("t", id, "a").await;
    }
    let leased = pair.source.pop("g", "t", 1, HOUR_MS).await.remove(0);
    assert_eq!(pair.transfer().await, 0);
    pair.set_read_only(false);
    pair.ack("g", &leased).await;
    pair.source.clock.advance(30_001);
    assert_eq!(pair.source.drain_in_order("g", "t").await, ["a1", "a2"]);
}

#[tokio::test]
async fn delayed_messages_keep_their_due_time_and_open_transactions_stay() {
    let pair = Pair::new().await;
    let due = (START_MS + HOUR_MS).to_string();
    send_with(&pair.source, "later", 0, properties::TIMER_DELIVER_MS, &due).await;
    send_with(&pair.source, "half", sys_flag::TRANSACTION_PREPARED, "TRAN_MSG", "true").await;
    pair.target.clock.advance(HOUR_MS / 2);
    assert_eq!(pair.transfer().await, 1);
    let left = pair.source.broker.core().inspect.drain_report();
    assert_eq!((left.delayed, left.half), (0, 1));
    pair.target.group("g").await;
    for (step_ms, expected) in [(HOUR_MS / 2 - 1, &NONE[..]), (1, &["later"])] {
        pair.target.clock.advance(step_ms);
        pair.target.broker.core().append.deliver_due().await.unwrap();
        assert_eq!(pair.target.drain_ids("g", "t").await, expected);
    }
}

#[tokio::test]
async fn unread_topics_and_dead_letters_move_once_and_for_all_groups() {
    let pair = Pair::new().await;
    pair.group("g", false, 0).await;
    pair.source.topic("unread", 4).await;
    for id in ["m0", "m1", "m2"] {
        pair.source.send("unread", id).await;
        pair.source.send("t", id).await;
    }
    assert_eq!(pair.source.pop("g", "t", 32, 1).await.len(), 3);
    pair.source.clock.advance(10);
    assert_eq!(pair.source.drain_ids("g", "t").await, NONE);
    let redrive = |max: &str| {
        let mut command = Command::request(own::REDRIVE_DEAD_LETTERS);
        command.ext.set("consumerGroup", "g");
        command.ext.set("max", max);
        command
    };
    pair.source.ok(redrive("1")).await;
    assert_eq!(pair.transfer().await, 3 + 3);

    let source = pair.source.reopen();
    assert!(source.broker.core().inspect.drain_report().is_nothing());
    assert_eq!(source.drain_ids("g", "unread").await, NONE);
    assert_eq!(pair.target.broker.core().inspect.dead_letters("g"), 2);
    pair.target.ok(redrive("9")).await;
    assert_eq!(pair.target.drain_ids("g", "t").await, ["m0", "m1", "m2"]);
    pair.target.group("new").await;
    assert_eq!(pair.target.drain_ids("new", "unread").await, ["m0", "m1", "m2"]);
}

#[tokio::test]
async fn a_lost_shipment_leaves_every_kind_of_message_deliverable() {
    for kind in ["unfinished", "unread", "delayed"] {
        let pair = Pair::new().await;
        if kind == "unfinished" {
            pair.group("g", false, 0).await;
        }
        let delay = if kind == "delayed" { "1000" } else { "0" };
        send_with(&pair.source, kind, 0, properties::TIMER_DELAY_MS, delay).await;
        pair.set_read_only(true);
        *pair.fault.lock() = Fault::Lost;
        let answer = pair.source.call(pair.request()).await;
        assert!(answer.remark.unwrap().contains(&pair.address), "{kind}");
        if kind != "unfinished" {
            pair.source.group("g").await;
        }
        pair.source.clock.advance(1_000);
        pair.source.broker.core().append.deliver_due().await.unwrap();
        let got = pair.source.pop("g", "t", 32, HOUR_MS).await;
        assert_eq!(
            Vec::from_iter(got.iter().map(|it| (it.id(), it.attempt()))),
            [(kind.into(), 1)]
        );
    }
}

#[tokio::test]
async fn a_target_with_a_full_log_gets_nothing() {
    let pair = Pair::new().await;
    pair.source.send("t", "m0").await;
    let log_bytes_max = 4 * pair.target.broker.config().mapped_file_size_commit_log;
    let config = BrokerConfig { log_bytes_max, ..pair.target.broker.config().clone() };
    pair.target.broker.reconfigure(&config).unwrap();
    pair.target.topic("t", 1).await;
    let megabyte = "x".repeat(1 << 20);
    pair.target.broker.truncate_log().await.unwrap();
    let large = Rig::send_command("t", "large", None, &megabyte);
    while pair.target.call(large.clone()).await.code == response::SUCCESS {}
    pair.set_read_only(true);
    let remark = pair.source.call(pair.request()).await.remark.unwrap();
    assert!(remark.contains("give it more space"), "{remark}");
    assert!(!pair.is_drained());
}

#[tokio::test]
async fn only_a_read_only_broker_transfers_and_only_to_its_cluster() {
    let pair = Pair::new().await;
    pair.source.send("t", "m0").await;
    pair.set_read_only(false);
    assert_eq!(pair.source.call(pair.request()).await.code, response::ILLEGAL_OPERATION);
    pair.set_read_only(true);
    let config = (*pair.source.broker.effective_config()).clone();
    let without = BrokerConfig { cluster_brokers: String::new(), ..config };
    pair.source.broker.reconfigure(&without).unwrap();
    assert_eq!(pair.source.call(pair.request()).await.code, response::INVALID_PARAMETER);
    let store = Command::request(own::STORE_TRANSFERRED);
    assert_eq!(pair.source.call(store.clone()).await.code, response::NO_PERMISSION);

    let head = br#"{"topic":{"topicName":"t","readQueueNums":1,"writeQueueNums":1},"queue":7}"#;
    let mut body = BytesMut::new();
    body.put_u32(head.len() as u32);
    body.put_slice(head);
    body.put_slice(b"\0\0\0\0\0\0\0\0\0\0\0\x03bad");
    let body = body.freeze();
    for length in (1..=body.len()).filter(|length| *length != head.len() + 4) {
        let answer = pair.target.call(store.clone().with_body(body.slice(..length))).await;
        let is_whole = length == body.len();
        let code = if is_whole { response::MESSAGE_ILLEGAL } else { response::INVALID_PARAMETER };
        assert_eq!(answer.code, code, "{length}: {:?}", answer.remark);
    }
}

#[tokio::test]
async fn the_unfinished_messages_of_lite_topics_move_even_without_a_subscriber() {
    use crate::lite;
    let pair = Pair::new().await;
    let pair = Pair { source: lite::prepared(pair.source, "", &[]).await, ..pair };
    lite::send(&pair.source, "a0 b0 a1 b1 c0 c1").await;
    lite::subscribe(&pair.source, "c", &["a", "c"]).await;
    lite::ack(&pair.source, &lite::pop(&pair.source, "c", 1).await).await;
    let leased = lite::pop(&pair.source, "c", 1).await;
    assert_eq!(leased[0].id(), "c0");
    assert_eq!(pair.transfer().await, 3, "c waits for its lease");
    lite::ack(&pair.source, &leased).await;
    assert!(!pair.is_drained());
    assert_eq!(pair.transfer().await, 1);
    assert!(pair.is_drained());
    lite::subscribe(&pair.target, "c", &["a", "b", "c"]).await;
    assert_eq!(lite::drain(&pair.target, "c").await, "a1 b0 b1 c1");
}

#[tokio::test]
async fn a_checkpoint_moves_with_its_job() {
    let pair = Pair::new().await;
    pair.group("g", false, 3).await;
    pair.source.send("t", "job").await;
    let got = pair.source.pop("g", "t", 1, HOUR_MS).await;
    crate::jobs::report(&pair.source, &got[0], crate::jobs::checkpoint("half")).await;
    pair.source.clock.advance(HOUR_MS);
    assert_eq!(pair.transfer().await, 1);
    let raw = &pair.target.pop("g", "t", 1, HOUR_MS).await[0].message.properties;
    assert_eq!(properties::get(raw, waybill_protocol::job::CHECKPOINT), Some("half"));
}
