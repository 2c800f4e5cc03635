//! The rules of ordinary pops, which lite pops share.

use waybill_protocol::remoting::{
    CLIENT_LEASES, ChangeInvisibleTimeRequestHeader, HOLDER_DIED_WITH,
};

use super::*;

async fn poll_with_leases(rig: &Rig, client: &str, leases: usize) -> String {
    let header = PopMessageRequestHeader { poll_time: POLL_MS, ..pop_header(rig, client, 1) };
    let mut command = Command::request(own::POP_LITE_TOPICS).with_header(&header);
    command.ext.set(CLIENT_LEASES, leases.to_string());
    ids(&rig.got(&rig.woken(command).await))
}

/// Releases a message as a sidecar does whose client has died with two leases.
async fn die_with(rig: &Rig, got: &Got) {
    let header = ChangeInvisibleTimeRequestHeader {
        consumer_group: "g".into(),
        topic: "p".into(),
        queue_id: got.handle.queue_id,
        extra_info: got.handle.to_string(),
        offset: got.handle.offset,
        ..Default::default()
    };
    let mut command = Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header);
    command.ext.set(HOLDER_DIED_WITH, "2");
    rig.ok(command).await;
}

#[tokio::test]
async fn the_waiting_member_with_the_fewest_leases_is_served_first() {
    for is_wildcard in [true, false] {
        let rig = rig(if is_wildcard { &[("lite.sub.wildcard", "*")] } else { &[] }).await;
        if !is_wildcard {
            subscribe(&rig, "busy", &["a", "b"]).await;
            subscribe(&rig, "idle", &["a", "b"]).await;
        }
        let idle = async {
            rig.until_waiting("g", "p", 1).await;
            poll_with_leases(&rig, "idle", 0).await
        };
        let sends = async {
            rig.until_waiting("g", "p", 2).await;
            send(&rig, "a0").await;
            rig.until_waiting("g", "p", 1).await;
            send(&rig, "b0").await;
        };
        let (busy, idle, ()) = tokio::join!(biased; poll_with_leases(&rig, "busy", 3), idle, sends);
        assert_eq!((idle.as_str(), busy.as_str()), ("a0", "b0"), "wildcard: {is_wildcard}");
    }
}

#[tokio::test]
async fn a_suspect_reserves_a_subscriber_once_it_is_overdue_and_never_another_member() {
    let rig = rig(&[]).await;
    let long = async |client| {
        let header = pop_header(&rig, client, 32);
        pop_with(&rig, PopMessageRequestHeader { invisible_time: 600_000, ..header }).await
    };
    subscribe(&rig, "dying", &["s"]).await;
    subscribe(&rig, "c", &["s", "a", "b", "c"]).await;
    subscribe(&rig, "other", &["x", "y"]).await;
    send(&rig, "a0 x0").await;
    let mut running = long("c").await;
    assert_eq!(ids(&long("other").await), "x0");
    send(&rig, "s0").await;
    for _ in 0..4 {
        die_with(&rig, &pop(&rig, "dying", 1).await[0]).await;
    }
    send(&rig, "b0").await;
    running.extend(long("c").await);
    assert_eq!(ids(&running), "a0 b0", "the suspect needs an idle holder, and blocks nothing yet");
    rig.clock.advance(60_000);
    send(&rig, "c0 y0").await;
    assert_eq!(ids(&long("other").await), "y0");
    assert_eq!(ids(&long("c").await), "");
    ack(&rig, &running).await;
    assert_eq!(ids(&long("c").await), "s0", "it runs alone");
}

#[tokio::test]
async fn a_limit_that_keeps_messages_back_is_counted() {
    let by_group = rig(&[("waybill.max.leases", "4")]).await;
    // The lite topics have the limits of the parent's four queues together.
    let by_queue = Rig::with(|config| config.pop_inflight_message_threshold = 1);
    for (rig, limit) in [(by_group, "group"), (prepared(by_queue, "", &[]).await, "inflight")] {
        subscribe(&rig, "c", &["a", "b"]).await;
        send(&rig, "a0 a1 a2 a3 b0").await;
        assert_eq!(ids(&pop(&rig, "c", 32).await), "a0 a1 a2 a3");
        let series = format!("waybill_consumer_{limit}_limit_reached_total{{");
        let text = crate::requests::metrics(&rig);
        assert!(
            text.lines().any(|line| line.starts_with(&series) && line.ends_with(" 1")),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_receive_that_is_repeated_after_a_restart_gets_the_same_messages() {
    let rig = rig(&[]).await;
    subscribe(&rig, "c", &["a", "b"]).await;
    send(&rig, "a0 b0 a1").await;
    let receive = async |rig: &Rig| {
        let attempt_id = Some("first".into());
        pop_with(rig, PopMessageRequestHeader { attempt_id, ..pop_header(rig, "c", 32) }).await
    };
    assert_eq!(ids(&receive(&rig).await), "a0 a1 b0");
    let again = receive(&rig.reopen()).await;
    assert_eq!(ids(&again), "a0 a1 b0");
    assert_eq!(again.iter().map(lite_offset).collect::<Vec<_>>(), ["0", "1", "0"]);
    assert!(again.iter().all(|got| got.attempt() == 1));
}
