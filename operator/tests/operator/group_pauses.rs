//! A command's pause of a job queue lasts, and that of another group does not end in silence.

use serde_json::{Value, json};
use waybill_protocol::remoting::SubscriptionGroupConfig;

use crate::rig::{GROUPS, Rig, TestBroker, group, unused_address};

const NAME: &str = "billing";

/// Applies the group of a job queue. Returns whether the status reports a pause afterwards.
async fn apply(rig: &Rig, mut spec: Value) -> bool {
    (spec["jobQueue"], spec["results"]) = (json!(true), json!(true));
    rig.api.put(&group(NAME, spec));
    rig.group(NAME).await;
    rig.api.get(GROUPS, NAME).unwrap()["status"]["paused"] == true
}

async fn set_paused(broker: &TestBroker, paused: bool) {
    let set = |old: Option<&SubscriptionGroupConfig>| {
        Ok(SubscriptionGroupConfig { consume_enable: !paused, ..old.cloned().unwrap() })
    };
    broker.broker.core().manage.put_group(NAME, set).await.unwrap();
}

fn is_paused(broker: &TestBroker) -> bool {
    !broker.group(NAME).unwrap().consume_enable
}

#[tokio::test]
async fn the_pause_of_a_command_survives_an_edit_and_reaches_a_new_broker() {
    let (first, second) = (TestBroker::start().await, TestBroker::start().await);
    let rig = Rig::new([first.address.as_str(), &second.address]);
    rig.scale(1);
    assert!(!apply(&rig, json!({})).await);
    set_paused(&first, true).await;
    assert!(apply(&rig, json!({ "retry": { "maxTimes": 1 } })).await && is_paused(&first));
    rig.scale(2);
    assert!(apply(&rig, json!({})).await && is_paused(&second));
    set_paused(&first, false).await;
    set_paused(&second, false).await;
    assert!(!apply(&rig, json!({})).await && !is_paused(&first) && !is_paused(&second));
}

#[tokio::test]
async fn a_plain_group_ends_a_pause_and_says_so_even_beside_an_edit() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    for retries in [1, 2] {
        rig.api.put(&group(NAME, json!({ "retry": { "maxTimes": retries } })));
        rig.group(NAME).await;
        assert!(!is_paused(&broker));
        set_paused(&broker, true).await;
    }
    assert!(rig.api.events().iter().any(|(_, note)| note.contains("its pause was ended")));
}

#[tokio::test]
async fn a_pause_that_left_the_spec_ends_on_a_broker_that_was_away() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    apply(&rig, json!({ "paused": true })).await;
    *rig.addresses.lock() = vec![unused_address()];
    assert!(apply(&rig, json!({})).await);
    *rig.addresses.lock() = vec![broker.address.clone()];
    assert!(!apply(&rig, json!({})).await && !is_paused(&broker));
    set_paused(&broker, true).await;
    assert!(apply(&rig, json!({})).await);
}

#[tokio::test]
async fn a_resource_that_is_created_again_ends_the_pause_of_its_spec_but_not_of_a_command() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    apply(&rig, json!({ "paused": true })).await;
    rig.api.delete(GROUPS, NAME);
    assert!(!apply(&rig, json!({})).await && !is_paused(&broker));
    set_paused(&broker, true).await;
    rig.api.delete(GROUPS, NAME);
    assert!(apply(&rig, json!({})).await && is_paused(&broker));
    assert!(rig.api.events().iter().all(|(reason, _)| reason != "DriftCorrected"));
}
