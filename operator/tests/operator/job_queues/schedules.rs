//! `spec.schedules` are the schedules that the operator owns.

use waybill_protocol::internal::schedules::{Overlap, Schedule, ScheduleAnswer, ScheduleRequest};

use super::*;

async fn ask(broker: &TestBroker, request: ScheduleRequest) -> Vec<Schedule> {
    let answer = broker.broker.handle_boxed(&Peer::local(), request.command(NAME)).await;
    answer.unwrap().json::<ScheduleAnswer>().unwrap().schedules
}

#[tokio::test]
async fn the_brokers_have_the_schedules_of_the_resource_and_no_earlier_ones() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    let list = || ask(&broker, ScheduleRequest::List { after: None, max: 10 });
    let job = json!({ "tag": "report", "tenant": "acme", "expireAfter": "1h", "retryDelay": "2s" });
    let nightly = json!({ "name": "nightly", "cron": "30 2 * * *", "overlap": "Skip", "job": job });
    let resting = json!({ "name": "resting", "cron": "0 0 1 * *", "paused": true });
    let (reason, message) = apply(&rig, json!({ "schedules": [nightly, resting] })).await;
    assert_eq!(reason, Reason::Applied, "{message}");
    let [first, second] = &list().await[..] else { panic!("two schedules") };
    assert_eq!(first.definition.overlap, Overlap::Skip);
    assert_eq!(first.definition.job.expire_after_ms, Some(3_600_000));
    assert_eq!(first.definition.job.properties["tenant"], "acme");
    assert_eq!(first.definition.job.properties["WAYBILL_RETRY_DELAY_MS"], "2000");
    assert!(second.paused && !first.paused);

    let never = json!({ "name": "never", "cron": "0 0 30 2 *" });
    let (reason, message) = apply(&rig, json!({ "schedules": [never] })).await;
    assert!(reason == Reason::InvalidSpec && message.contains("never fires"), "{message}");
    let long = json!({ "name": "long", "cron": "0 0 * * *", "job": { "jobTimeout": "4h" } });
    let (reason, message) = apply(&rig, json!({ "schedules": [long] })).await;
    assert!(reason == Reason::InvalidSpec && message.contains("exceeds that of"), "{message}");
    assert_eq!(list().await.len(), 2);

    ask(&broker, ScheduleRequest::Pause { name: "nightly".into(), paused: true }).await;
    assert_eq!(apply(&rig, json!({ "schedules": [nightly] })).await.0, Reason::Applied);
    assert!(matches!(&list().await[..], [only] if only.name == "nightly" && only.paused));
    apply(&rig, json!({})).await;
    assert_eq!(list().await, []);
}
