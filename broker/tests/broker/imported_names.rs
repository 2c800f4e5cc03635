//! The topic or group that a name means in a namespace.

use waybill_protocol::internal::imported::{IMPORTED, NameMatch, NameQuery};
use waybill_protocol::internal::job_queue::MARK;
use waybill_protocol::remoting::codes::{own, request};
use waybill_protocol::remoting::{Command, CreateTopicRequestHeader, SubscriptionGroupConfig};

use crate::support::Rig;

async fn mark_topic(rig: &Rig, name: &str, mark: &str) {
    let header = CreateTopicRequestHeader::new(name, 1);
    let mut create = Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header);
    create.ext.set("attributes", format!("+{mark}=true"));
    rig.ok(create).await;
}

async fn resolve(rig: &Rig, name: &str, is_group: bool) -> NameMatch {
    let query = NameQuery { namespace: "staging".into(), name: name.into(), is_group };
    rig.ok(Command::request(own::RESOLVE_NAME).with_json(&query)).await.json().unwrap()
}

#[tokio::test]
async fn an_imported_topic_that_becomes_a_job_queue_serves_no_namespace() {
    let rig = Rig::new();
    mark_topic(&rig, "orders", IMPORTED).await;
    assert_eq!(resolve(&rig, "orders", false).await, NameMatch::Imported);
    assert_eq!(resolve(&rig, "orders", true).await, NameMatch::Missing);
    mark_topic(&rig, "orders", MARK).await;
    assert_eq!(resolve(&rig, "orders", false).await, NameMatch::Missing);
}

#[tokio::test]
async fn dead_letters_are_where_their_group_is() {
    let rig = Rig::new();
    let attributes = [(format!("+{IMPORTED}"), "true".to_owned())].into();
    let group_name = "billing".to_owned();
    rig.group_with(SubscriptionGroupConfig { group_name, attributes, ..Default::default() }).await;
    assert_eq!(resolve(&rig, "%DLQ%billing", false).await, NameMatch::Imported);
    rig.group("staging%billing").await;
    assert_eq!(resolve(&rig, "%DLQ%billing", false).await, NameMatch::Own);
}
