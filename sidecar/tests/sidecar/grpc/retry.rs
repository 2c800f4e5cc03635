//! Tests which party chooses the redelivery delay of a nacked message.

use crate::grpc::common::*;
use waybill_protocol::grpc::v2::{Code, Language, ReceiveMessageRequest, Settings, Ua};
use waybill_protocol::remoting::ChangeInvisibleTimeRequestHeader;
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{
    CustomizedRetryPolicy, GroupRetryPolicy, SubscriptionGroupConfig,
};

fn auto_renew() -> ReceiveMessageRequest {
    ReceiveMessageRequest { auto_renew: true, invisible_duration: None, ..receive() }
}

/// Returns the durations requested from the broker, in milliseconds and in order.
fn asked_for(world: &World) -> Vec<i64> {
    let changes = world.brokers.seen(request::CHANGE_MESSAGE_INVISIBLETIME);
    let header = |command: &waybill_protocol::remoting::Command| {
        command.header::<ChangeInvisibleTimeRequestHeader>().expect("a header").invisible_time
    };
    changes.iter().map(header).collect()
}

/// Returns the initiators of those requests.
fn on_behalf_of(world: &World) -> Vec<String> {
    let changes = world.brokers.seen(request::CHANGE_MESSAGE_INVISIBLETIME);
    changes
        .iter()
        .map(|command| command.ext.get("changedBy").unwrap_or("nobody").to_owned())
        .collect()
}

/// Nacks each delivery with the next delay from `asks`.
async fn release(world: &World, peer: &mut Peer, how: &ReceiveMessageRequest, asks: &[i64]) {
    for (delivery, ms) in (1..).zip(asks) {
        let received = peer.receive(how.clone()).await;
        let system = received
            .messages
            .first()
            .and_then(|message| message.system_properties.clone())
            .expect("a message");
        assert_eq!(system.delivery_attempt(), delivery);
        assert_eq!(code(peer.change(system.receipt_handle(), *ms).await.status), Code::Ok);
        world.clock.advance(7_200_001);
    }
}

/// The published Node client cannot read delay lists and requests 0 s. The group's policy still
/// applies.
#[tokio::test]
async fn a_push_consumer_without_a_poll_time_uses_its_groups() {
    let world = World::new().await;
    let mut peer = world.client("c", push()).await;
    peer.send(vec![message("ID")]).await;
    release(&world, &mut peer, &auto_renew(), &[0, 0, 0, 5_000]).await;
    assert_eq!(
        asked_for(&world),
        [10_000, 30_000, 60_000, 5_000],
        "the default schedule, then the requested delay"
    );
    assert_eq!(on_behalf_of(&world), ["client"; 4], "the message waits for a retry");
}

#[tokio::test]
async fn a_groups_policy_overrides_the_default_schedule() {
    let world = World::new().await;
    let list = CustomizedRetryPolicy { next: vec![1_000, 2_000] };
    let group_retry_policy =
        GroupRetryPolicy { customized_retry_policy: Some(list), ..Default::default() };
    world.brokers.group(SubscriptionGroupConfig { group_retry_policy, ..group("g") });
    let mut peer = world.client("c", push()).await;
    peer.send(vec![message("ID")]).await;
    release(&world, &mut peer, &auto_renew(), &[0, 0, 0]).await;
    assert_eq!(asked_for(&world), [1_000, 2_000, 2_000]);
}

fn in_language(language: Language, settings: Settings) -> Settings {
    Settings { user_agent: Some(Ua { language: language.into(), ..Ua::default() }), ..settings }
}

/// These clients may go on with the delays that the group had when they started.
#[tokio::test]
async fn the_group_decides_for_the_push_consumers_of_python_and_node_only() {
    for (language, kind, how, wanted) in [
        (Language::Python, push(), auto_renew(), [10_000, 30_000]),
        (Language::NodeJs, push(), auto_renew(), [10_000, 30_000]),
        (Language::Java, push(), auto_renew(), [5, 3_000]),
        (Language::Python, simple(), receive(), [5, 3_000]),
        (Language::NodeJs, simple(), receive(), [5, 3_000]),
    ] {
        let world = World::new().await;
        let mut peer = world.client("c", in_language(language, kind)).await;
        peer.send(vec![message("ID")]).await;
        release(&world, &mut peer, &how, &[5, 3_000]).await;
        assert_eq!(asked_for(&world), wanted, "{language:?}");
    }
}

/// For a simple consumer zero means at once. A push consumer's untracked nack gets the first delay.
#[tokio::test]
async fn a_simple_consumer_gets_its_requested_delay() {
    let world = World::new().await;
    let mut peer = world.client("c", simple()).await;
    peer.send(vec![message("ID")]).await;
    release(&world, &mut peer, &receive(), &[0, 3_000]).await;
    let mut pusher = world.client("p", push()).await;
    let foreign = peer.receive(receive()).await.handles().remove(0);
    assert_eq!(code(pusher.change(&foreign, 0).await.status), Code::Ok);
    assert_eq!(asked_for(&world), [0, 3_000, 10_000]);
    assert_eq!(
        on_behalf_of(&world),
        ["extension", "extension", "client"],
        "a simple consumer holds it until then"
    );
}
