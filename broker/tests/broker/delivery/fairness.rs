//! Fair shares on a real store and its index.

use waybill_protocol::group_settings::FAIRNESS_KEY;
use waybill_protocol::message::{BatchItem, encode_batch, properties};
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{Command, SendMessageRequestHeader, SubscriptionGroupConfig};

use crate::support::{Got, Rig};

/// Sends the messages `tenant0`, `tenant1` and so on.
async fn send(rig: &Rig, tenant: &str, count: usize) {
    let item = |number| {
        let id = format!("{tenant}{number}");
        let own = [(properties::UNIQ_KEY, id.as_str()), ("tenant", tenant)];
        let properties = properties::encode(own).unwrap();
        BatchItem { flag: 0, body: id.into(), properties }
    };
    let items: Vec<_> = (0..count).map(item).collect();
    let header = SendMessageRequestHeader { topic: "t".into(), ..Default::default() };
    let send = Command::request(request::SEND_BATCH_MESSAGE).with_header(&header);
    rig.ok(send.with_body(encode_batch(&items).unwrap())).await;
}

async fn next(rig: &Rig, max: i32) -> Vec<String> {
    rig.pop("g", "t", max, 60_000).await.iter().map(Got::id).collect()
}

#[tokio::test]
async fn shares_and_backlogs_survive_a_restart() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    let attributes = [(FAIRNESS_KEY.key.to_owned(), "tenant".to_owned())].into();
    let group_name = "g".into();
    rig.group_with(SubscriptionGroupConfig { group_name, attributes, ..Default::default() }).await;
    send(&rig, "early", 1).await;
    assert_eq!(next(&rig, 1).await, ["early0"]);
    // This backlog is long enough to be counted by the index.
    send(&rig, "noisy", 5_000).await;
    assert_eq!(next(&rig, 3).await, ["noisy0", "noisy1", "noisy2"]);
    send(&rig, "quiet", 3).await;
    assert_eq!(next(&rig, 1).await, ["quiet0"]);

    let rig = rig.reopen();
    assert_eq!(next(&rig, 4).await, ["quiet1", "quiet2", "noisy3", "noisy4"]);
    assert_eq!(rig.broker.core().inspect.counts(Some("g"), None).unwrap()[0].topics[0].lag, 5_004);
}
