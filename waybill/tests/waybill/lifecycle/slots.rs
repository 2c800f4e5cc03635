//! Slots, and the ack of a job that outlived the limit on work, over real brokers and sidecars.

mod buffer_time;
mod filling;
mod go_client;
mod threads;

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use waybill_broker::Peer;
use waybill_protocol::grpc::v2::{self, Code};
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::overrides::{RENEW_MAX_TIME, SLOTS};
use waybill_protocol::remoting::{
    AckMessageRequestHeader, Command, CreateTopicRequestHeader, CustomizedRetryPolicy,
    PopMessageRequestHeader, PopMessageResponseHeader, SendMessageRequestHeader, Slots,
    SubscriptionGroupConfig,
};
use waybill_sidecar::backend::{RemoteTransport, Transport, remote_options};
use waybill_sidecar::config::Config;

use super::client::{Client, receive};
use super::rig::{BrokerRig, remoting_config, until};
use crate::support::PATIENCE;
use crate::support::client::{Grpc, announce, resource, seconds, signed};

/// The time for which a poll is watched to see that it waits.
const WATCH: Duration = Duration::from_millis(400);

type Poll = JoinHandle<Vec<String>>;

impl BrokerRig {
    /// Starts a broker with the topics `t` and `u`, and the group `g`.
    async fn with_slots(name: &str, slots: &str) -> Self {
        let rig = Self::named(name).await;
        for topic in ["t", "u"] {
            let header = CreateTopicRequestHeader::new(topic, 1);
            rig.ok(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header)).await;
        }
        rig.set(SLOTS, slots).await;
        rig
    }

    async fn set(&self, key: &str, value: &str) {
        self.group("g", |group| {
            group.attributes.insert(key.into(), value.into());
            let next = vec![1];
            group.group_retry_policy.customized_retry_policy = Some(CustomizedRetryPolicy { next });
        })
        .await;
    }

    async fn ok(&self, command: Command) {
        let answer = self.broker.handle_boxed(&Peer::local(), command).await.expect("an answer");
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    }

    async fn fill(&self, topic: &str, count: usize) {
        let header = SendMessageRequestHeader {
            producer_group: "p".into(),
            default_topic: "TBW102".into(),
            topic: topic.into(),
            ..Default::default()
        };
        for _ in 0..count {
            let send = Command::request(request::SEND_MESSAGE_V2).with_header(&header);
            self.ok(send.with_body(b"job".to_vec())).await;
        }
    }

    async fn until_polls(&self, count: usize) {
        until("the polls wait", async || {
            self.broker.core().receive.polling("g", "t").unwrap() == count
        })
        .await;
    }
}

/// Starts a push consumer's long poll, at any broker if `broker` is empty.
fn poll(client: &Client, topic: &str, broker: &str) -> Poll {
    tokio::spawn(receive(client.again(), poll_request(client, topic, broker)))
}

fn poll_request(
    client: &Client,
    topic: &str,
    broker: &str,
) -> tonic::Request<v2::ReceiveMessageRequest> {
    let mut request = client.receive_request(32);
    let broker = Some(v2::Broker { name: broker.into(), ..Default::default() });
    request.get_mut().message_queue =
        Some(v2::MessageQueue { topic: resource(topic), broker, ..Default::default() });
    request.get_mut().long_polling_timeout = seconds(50);
    request
}

async fn served(poll: Poll) -> Vec<String> {
    timeout(PATIENCE, poll).await.expect("the poll is served").expect("no panic")
}

async fn assert_waiting(polls: &[&Poll]) {
    sleep(WATCH).await;
    assert!(polls.iter().all(|poll| !poll.is_finished()), "a full consumer's poll has returned");
}

#[tokio::test(flavor = "multi_thread")]
async fn slots_hold_over_brokers_and_topics_and_an_empty_one_keeps_none() {
    let mut a = BrokerRig::with_slots("a", "2").await;
    let b = BrokerRig::with_slots("b", "2").await;
    a.address = format!("{};{}", a.address, b.address);
    let sidecar = a.sidecar("s", "").await;
    let mut client = Client::new(&sidecar.endpoint, "c", "g").await;
    let other_topic = poll(&client, "u", "a");
    assert_waiting(&[&other_topic]).await;

    b.fill("t", 1).await;
    let first = served(poll(&client, "t", "b")).await;
    a.fill("t", 1).await;
    let second = served(poll(&client, "t", "a")).await;
    assert_eq!((first.len(), second.len()), (1, 1));
    a.fill("u", 5).await;
    assert_waiting(&[&other_topic]).await;
    client.ack_all(&first).await;
    assert_eq!(served(other_topic).await.len(), 1);

    a.fill("t", 5).await;
    b.fill("t", 5).await;
    let polls = [poll(&client, "t", "a"), poll(&client, "t", "b")];
    assert_waiting(&[&polls[0], &polls[1]]).await;
    client.ack_all(&second).await;
    until("one is served", async || polls.iter().any(Poll::is_finished)).await;
    sleep(WATCH).await;
    assert_eq!(a.leases("g").await.len() + b.leases("g").await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_sidecar_counts_the_leases_that_a_consumer_brings() {
    let rig = BrokerRig::with_slots("a", "2").await;
    let (one, two) = (rig.sidecar("1", "").await, rig.sidecar("2", "").await);
    rig.fill("t", 9).await;
    let at_one = Client::new(&one.endpoint, "c", "g").await;
    let handles = served(poll(&at_one, "t", "a")).await;
    assert_eq!(handles.len(), 2);
    let mut at_two = Client::new(&two.endpoint, "c", "g").await;
    let waiting = poll(&at_two, "t", "a");
    assert_waiting(&[&waiting]).await;
    at_two.ack(&handles[0]).await;
    assert_eq!(served(waiting).await.len(), 1);

    // The first sidecar has seen neither the ack nor the new lease.
    let mut at_one = Client::new(&one.endpoint, "c", "g").await;
    let waiting = poll(&at_one, "t", "a");
    assert_waiting(&[&waiting]).await;
    at_two.ack(&handles[1]).await;
    let last = served(waiting).await;
    assert_eq!((last.len(), rig.leases("g").await.len()), (1, 2));
    assert_eq!(at_one.ack(&last[0]).await, Some(Code::Ok));
}

#[tokio::test(flavor = "multi_thread")]
async fn lowering_takes_no_job_away_and_raising_serves_a_waiting_consumer() {
    let rig = BrokerRig::with_slots("a", "unlimited").await;
    let sidecar = rig.sidecar("s", "subscriptionGroupConfigCacheRefreshSeconds: 1\n").await;
    let mut client = Client::new(&sidecar.endpoint, "c", "g").await;
    rig.fill("t", 30).await;
    let handles = served(poll(&client, "t", "a")).await;
    assert_eq!(handles.len(), 30);
    rig.set(SLOTS, "1").await;
    assert!(served(poll(&client, "t", "a")).await.is_empty(), "the change ends a waiting poll");
    rig.fill("t", 5).await;
    let waiting = poll(&client, "t", "a");
    assert_eq!(client.ack_all(&handles[1..]).await, Some(Code::Ok));
    assert_waiting(&[&waiting]).await;
    rig.set(SLOTS, "3").await;
    assert!(served(waiting).await.is_empty());
    assert_eq!(served(poll(&client, "t", "a")).await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_waiting_member_with_the_fewest_leases_is_served_first() {
    for slots in ["5", "auto"] {
        let rig = BrokerRig::with_slots("a", slots).await;
        let (one, two) = (rig.sidecar("1", "").await, rig.sidecar("2", "").await);
        let mut busy = Client::new(&one.endpoint, "busy", "g").await;
        let idle = Client::new(&two.endpoint, "idle", "g").await;
        rig.fill("t", 2).await;
        // All polls name the broker: a consumer with several sources would only watch.
        let handles = served(poll(&busy, "t", "a")).await;
        assert_eq!(handles.len(), 2);
        let longest_waiting = poll(&busy, "t", "a");
        rig.until_polls(1).await;
        let later = poll(&idle, "t", "a");
        rig.until_polls(2).await;
        sleep(WATCH).await;
        rig.fill("t", 1).await;
        assert_eq!(served(later).await.len(), 1, "{slots}");

        // Acks during a poll count.
        let _later = poll(&idle, "t", "a");
        rig.until_polls(2).await;
        busy.ack_all(&handles).await;
        sleep(WATCH).await;
        rig.fill("t", 1).await;
        assert_eq!(served(longest_waiting).await.len(), 1, "{slots}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_number_limits_a_simple_consumer_until_its_lease_expires_and_auto_does_not() {
    for (slots, expected) in [("2", 2), ("auto", 30)] {
        let rig = BrokerRig::with_slots("a", slots).await;
        let sidecar = rig.sidecar("s", "minInvisibleTimeMillsForRecv: 1000\n").await;
        let mut grpc = Grpc::connect(sidecar.endpoint.clone()).await.expect("a connection");
        let _telemetry = announce(&mut grpc, "c", "g", v2::ClientType::SimpleConsumer).await;
        rig.fill("t", 30).await;
        let request = v2::ReceiveMessageRequest {
            group: resource("g"),
            message_queue: Some(v2::MessageQueue { topic: resource("t"), ..Default::default() }),
            batch_size: 32,
            invisible_duration: seconds(1),
            long_polling_timeout: seconds(50),
            ..Default::default()
        };
        for _ in 0..2 {
            let poll = tokio::spawn(receive(grpc.clone(), signed("c", request.clone())));
            assert_eq!(served(poll).await.len(), expected, "{slots}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cautious_auto_opens_up_to_the_threads_of_a_default_client() {
    let rig = BrokerRig::with_slots("a", "auto").await;
    rig.set(waybill_protocol::group_settings::FAIRNESS_KEY.key, "tenant").await;
    let sidecar = rig.sidecar("s", "").await;
    let client = Client::new(&sidecar.endpoint, "c", "g").await;
    rig.fill("t", 50).await;
    let mut handles = served(poll(&client, "t", "a")).await;
    assert_eq!(handles.len(), 4);
    while handles.len() < 20 {
        handles.extend(served(poll(&client, "t", "a")).await);
    }
    assert_waiting(&[&poll(&client, "t", "a")]).await;
    assert_eq!(rig.leases("g").await.len(), 20);
    assert!(sidecar.metrics().await.contains("waybill_sidecar_polls_waiting_for_slots 1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_has_auto_and_one_from_before_slots_stays_unlimited() {
    let rig = BrokerRig::start().await;
    let core = rig.broker.core();
    let old = SubscriptionGroupConfig { group_name: "old".into(), ..Default::default() };
    core.manage.put_group("old", |_| Ok(old)).await.expect("a group without attributes");
    core.state.group_for_pop("on-first-use").await.expect("a group");
    for (name, slots) in
        [("old", Slots::Unlimited), ("new", Slots::Auto), ("on-first-use", Slots::Auto)]
    {
        rig.group(name, |group| group.retry_max_times = 3).await;
        assert_eq!(Slots::of(&core.state.catalog().group(name).unwrap().config.attributes), slots);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remoting_consumer_that_pops_has_slots_too() {
    remoting_consumer_has_slots(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remoting_consumer_has_slots_without_renewal() {
    remoting_consumer_has_slots(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unrenewed_lease_of_a_remoting_consumer_keeps_its_slot_until_it_expires() {
    let rig = BrokerRig::with_slots("a", "1").await;
    let sidecar = rig.sidecar("s", &remoting_config(false)).await;
    let address = sidecar.remoting.expect("a remoting port").to_string();
    let transport = RemoteTransport::new(remote_options(&Config::default()));
    let mut pop = Command::request(request::POP_MESSAGE).with_header(&PopMessageRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        queue_id: -1,
        max_msg_nums: 1,
        invisible_time: 2_000,
        poll_time: 25_000,
        ..Default::default()
    });
    pop.ext.set("bname", "a");
    let pop = async || -> PopMessageResponseHeader {
        let answer = transport.call(&address, pop.clone(), PATIENCE).await.expect("an answer");
        answer.header().expect("a message")
    };
    rig.fill("t", 2).await;
    let first = pop().await;
    assert_eq!(first.invisible_time, 2_000, "the client learns the real duration");
    assert!(pop().await.pop_time - first.pop_time >= 1_990);
}

async fn remoting_consumer_has_slots(renews: bool) {
    let rig = BrokerRig::with_slots("a", "1").await;
    let sidecar = rig.sidecar("s", &remoting_config(renews)).await;
    let address = sidecar.remoting.expect("a remoting port").to_string();
    let transport = RemoteTransport::new(remote_options(&Config::default()));
    let call = async |mut command: Command| {
        command.ext.set("bname", "a");
        transport.call(&address, command, PATIENCE).await.expect("an answer")
    };
    let pop = |topic: &str| {
        call(Command::request(request::POP_MESSAGE).with_header(&PopMessageRequestHeader {
            consumer_group: "g".into(),
            topic: topic.into(),
            queue_id: -1,
            max_msg_nums: 32,
            invisible_time: 60_000,
            poll_time: 25_000,
            ..Default::default()
        }))
    };
    let mut other_topic = Box::pin(pop("u"));
    assert!(timeout(WATCH, &mut other_topic).await.is_err());
    rig.fill("t", 3).await;
    let first: PopMessageResponseHeader = pop("t").await.header().expect("a message");
    rig.fill("u", 3).await;
    assert!(timeout(WATCH, &mut other_topic).await.is_err(), "the only slot is occupied");
    assert_eq!(rig.leases("g").await.len(), 1);
    let ack = AckMessageRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        extra_info: format!("0 {} 60000 0 0 a 0 0", first.pop_time),
        queue_id: 0,
        offset: 0,
    };
    call(Command::request(request::ACK_MESSAGE).with_header(&ack)).await;
    assert_eq!(other_topic.await.code, response::SUCCESS);
    let leases = rig.leases("g").await;
    assert_eq!((leases.len(), leases[0]["topic"].as_str()), (1, Some("u")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_succeeds_after_the_limit_on_work_is_done() {
    for batches in [true, false] {
        let rig = BrokerRig::with_slots("a", "unlimited").await;
        rig.set(RENEW_MAX_TIME, "1000").await;
        let sidecar =
            rig.sidecar("s", &format!("enableBatchChangeInvisibleTime: {batches}\n")).await;
        let mut slow = Client::new(&sidecar.endpoint, "slow", "g").await;
        let mut other = Client::new(&sidecar.endpoint, "other", "g").await;
        rig.fill("t", 2).await;
        let first = slow.receive(2).await;
        let second = other.receive(2).await;
        let handle: ReceiptHandle = first[0].parse().expect("a handle");
        let invented = ReceiptHandle { pop_time: handle.pop_time + 1, ..handle }.to_string();
        assert_eq!(slow.ack(&invented).await, Some(Code::InvalidReceiptHandle));
        assert_eq!(slow.ack(&first[0]).await, Some(Code::Ok));
        assert_eq!(rig.leases("g").await.len(), 1, "the other message is not finished");
        assert_eq!(other.ack_all(&second).await, Some(Code::Ok));
        assert!(rig.leases("g").await.is_empty());
    }
}
