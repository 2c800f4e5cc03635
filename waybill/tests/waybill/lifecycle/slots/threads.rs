//! Slots follow threads: stated or guessed ones, and those that ordered or cancelled jobs occupy.

use waybill_protocol::group_settings::{FAIRNESS_KEY, RENEW};
use waybill_protocol::grpc::keda::ScaledObjectRef;
use waybill_protocol::grpc::keda::external_scaler_client::ExternalScalerClient;
use waybill_protocol::remoting::codes::{own, request};
use waybill_protocol::remoting::{Command, SendMessageRequestHeader};

use super::{BrokerRig, Client, assert_waiting, poll, poll_request, receive, served};

/// Checks that a consumer gets exactly `count` jobs before its poll has to wait.
async fn assert_gets(client: &Client, count: usize) {
    let mut jobs = 0;
    while jobs < count {
        jobs += served(poll(client, "t", "a")).await.len();
    }
    assert_eq!(jobs, count);
    let full = poll(client, "t", "a");
    assert_waiting(&[&full]).await;
    full.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_states_the_concurrency_and_the_groups_number_is_the_upper_bound() {
    for (slots, expected) in [("auto", 3), ("unlimited", 3), ("5", 3), ("2", 2)] {
        let rig = BrokerRig::with_slots("a", slots).await;
        let sidecar = rig.sidecar("s", "consumerConcurrency: 3\n").await;
        rig.fill("t", 9).await;
        assert_gets(&Client::new(&sidecar.endpoint, "c", "g").await, expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn auto_opens_at_once_only_where_a_buffer_takes_nothing_from_others() {
    for case in ["alone", "shared", "fair", "scaled"] {
        let rig = BrokerRig::with_slots("a", "auto").await;
        let (one, two) = (rig.sidecar("1", "").await, rig.sidecar("2", "").await);
        let mut other = Client::new(&two.endpoint, "other", "g").await;
        rig.fill("t", 70).await;
        match case {
            "shared" => drop(other.receive(1).await),
            "fair" => rig.set(FAIRNESS_KEY.key, "tenant").await,
            "scaled" => {
                let mut keda = ExternalScalerClient::connect(two.endpoint.clone()).await.unwrap();
                let scaler_metadata = [("group".into(), "g".into())].into();
                let trigger = ScaledObjectRef { scaler_metadata, ..Default::default() };
                keda.get_metric_spec(trigger).await.expect("a target");
            }
            _ => {}
        }
        let client = Client::new(&one.endpoint, "c", "g").await;
        assert_eq!(served(poll(&client, "t", "a")).await.len(), 4, "{case}");
        let second = served(poll(&client, "t", "a")).await.len();
        if case == "alone" {
            assert_eq!(second, 32);
            assert_gets(&client, 64 - 36).await;
        } else {
            assert!(second <= 16, "{case}: {second}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn auto_is_cautious_with_clients_that_a_high_guess_would_harm() {
    for (language, version, is_cautious) in [
        ("HTTP", "1.0.8", true),
        ("NODE_JS", "2.0.0", true),
        ("JAVA", "5.0.7", true),
        ("JAVA", "5.0.8", false),
        ("JAVA", "5.0.10", false),
        ("PYTHON", "5.0.7", false),
    ] {
        let rig = BrokerRig::with_slots("a", "auto").await;
        let sidecar = rig.sidecar("s", "").await;
        let client = Client::new(&sidecar.endpoint, "c", "g").await;
        rig.fill("t", 36).await;
        let mut jobs = 0;
        for _ in 0..2 {
            let mut request = poll_request(&client, "t", "a");
            request.metadata_mut().insert("x-mq-language", language.parse().unwrap());
            request.metadata_mut().insert("x-mq-client-version", version.parse().unwrap());
            jobs += receive(client.again(), request).await.len();
        }
        assert_eq!(jobs <= 20, is_cautious, "{language} {version}: {jobs}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_renewal_off_auto_gives_as_many_jobs_as_with_it_on() {
    for switch in
        ["", "enableGrpcChannelReceiptHandleRenew: false\n", "enableProxyAutoRenew: false\n"]
    {
        let rig = BrokerRig::with_slots("a", "auto").await;
        if switch.is_empty() {
            rig.set(RENEW.key, "false").await;
        }
        let sidecar = rig.sidecar("s", switch).await;
        rig.fill("t", 70).await;
        assert_gets(&Client::new(&sidecar.endpoint, "c", "g").await, 64).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn auto_counts_the_jobs_that_a_worker_brings_from_another_sidecar() {
    for (renew, most) in [("true", 64), ("false", 64)] {
        let rig = BrokerRig::with_slots("a", "auto").await;
        rig.set(RENEW.key, renew).await;
        let (one, two) = (rig.sidecar("1", "").await, rig.sidecar("2", "").await);
        rig.fill("t", 2 * most + 9).await;
        let at_one = Client::new(&one.endpoint, "c", "g").await;
        let mut handles = Vec::new();
        while handles.len() < most {
            handles.extend(served(poll(&at_one, "t", "a")).await);
        }
        let mut at_two = Client::new(&two.endpoint, "c", "g").await;
        let waiting = poll(&at_two, "t", "a");
        assert_waiting(&[&waiting]).await;
        at_two.ack_all(&handles).await;
        assert!((1..=most).contains(&served(waiting).await.len()), "renewal: {renew}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_slot_of_an_ordered_group_gets_another_message_group() {
    for slots in ["3", "auto"] {
        let rig = BrokerRig::with_slots("a", slots).await;
        rig.group("g", |group| group.consume_message_orderly = true).await;
        for number in 0..15 {
            let header = SendMessageRequestHeader {
                producer_group: "p".into(),
                default_topic: "TBW102".into(),
                topic: "t".into(),
                properties: format!("__SHARDINGKEY\u{1}{}\u{2}", number / 5).into(),
                ..Default::default()
            };
            let send = Command::request(request::SEND_MESSAGE_V2).with_header(&header);
            rig.ok(send.with_body(b"job".to_vec())).await;
        }
        let sidecar = rig.sidecar("s", "").await;
        let client = Client::new(&sidecar.endpoint, "c", "g").await;
        for offset in [0, 5, 10] {
            let handles = served(poll(&client, "t", "a")).await;
            let handle: super::ReceiptHandle = handles[0].parse().expect("a handle");
            assert_eq!((handles.len(), handle.offset), (1, offset), "{slots}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_job_keeps_its_slot_until_its_listener_returns() {
    let rig = BrokerRig::with_slots("a", "1").await;
    let sidecar = rig.sidecar("s", "").await;
    let mut busy = Client::new(&sidecar.endpoint, "busy", "g").await;
    let mut idle = Client::new(&sidecar.endpoint, "idle", "g").await;
    rig.fill("t", 1).await;
    let cancelled = served(poll(&busy, "t", "a")).await;
    let longest_waiting = poll(&busy, "t", "a");
    assert_waiting(&[&longest_waiting]).await;
    let other = poll(&idle, "t", "a");
    rig.until_polls(1).await;
    cancel_first_job(&rig).await;
    rig.fill("t", 3).await;
    let other = served(other).await;
    assert_waiting(&[&longest_waiting]).await;
    idle.ack_all(&other).await;
    assert_eq!(served(poll(&idle, "t", "a")).await.len(), 1);
    assert_waiting(&[&longest_waiting]).await;
    busy.ack(&cancelled[0]).await;
    assert_eq!(served(longest_waiting).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_whose_cancelled_jobs_are_at_different_brokers_do_not_wait_for_each_other() {
    let mut a = BrokerRig::with_slots("a", "1").await;
    let b = BrokerRig::with_slots("b", "1").await;
    a.address = format!("{};{}", a.address, b.address);
    let sidecar = a.sidecar("s", "").await;
    let (mut clients, mut polls) = (Vec::new(), Vec::new());
    for (rig, name) in [(&a, "a"), (&b, "b")] {
        let client = Client::new(&sidecar.endpoint, name, "g").await;
        rig.fill("t", 1).await;
        assert_eq!(served(poll(&client, "t", name)).await.len(), 1);
        polls.push(poll(&client, "t", name));
        clients.push(client);
    }
    // Meanwhile both brokers learn of both members.
    assert_waiting(&[&polls[0], &polls[1]]).await;
    for rig in [&a, &b] {
        cancel_first_job(rig).await;
        rig.fill("t", 2).await;
    }
    for waiting in polls {
        assert_eq!(served(waiting).await.len(), 1);
    }
}

pub(super) async fn cancel_first_job(rig: &BrokerRig) {
    let mut cancel = Command::request(own::CANCEL_MESSAGE);
    for (key, value) in [("consumerGroup", "g"), ("topic", "t"), ("queueId", "0"), ("offset", "0")]
    {
        cancel.ext.set(key, value);
    }
    rig.ok(cancel).await;
}
