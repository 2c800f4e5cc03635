//! A job queue warns of a consumer that pulls, and holds it to the queue's retries.

use waybill_protocol::remoting::codes::{request, response};

use super::rig::{Guarded, command};
use crate::support::process::until;

const REMEDY: [&str; 2] = ["setClientRebalance(false)", "defaultMessageRequestMode: POP"];

/// Pulls the jobs of the usual priority from the queue `q`.
async fn pull(rig: &Guarded, fields: &str) {
    let fields = format!("consumerGroup=q topic=q queueId=5 sysFlag=4 {fields}");
    rig.call(&rig.ports[0], "root", command(request::PULL_MESSAGE, &fields)).await;
}

#[tokio::test]
async fn the_log_the_command_and_the_console_name_the_remedy() {
    let rig = Guarded::start().await;
    rig.run("root", "queue create q").ok();
    let views = || {
        [
            rig.run("root", "queue describe q").out,
            rig.run("root", "queue describe q --output json").out,
            rig.browser("root").get("/queue?queue=q").status(200).0,
        ]
    };
    // A consumer that pops does this too.
    rig.send(&rig.ports[0], "root", "topic=%RETRY%q").await;
    pull(&rig, "topic=%RETRY%q queueId=0").await;
    pull(&rig, "topic=%RESULT%q queueId=0").await;
    for view in views() {
        assert!(!view.contains(REMEDY[0]), "{view}");
    }
    pull(&rig, "").await;
    pull(&rig, "").await;
    for view in views() {
        assert!(REMEDY.iter().all(|setting| view.contains(setting)), "{view}");
    }
    until("the warning", || rig.waybill.log().contains(REMEDY[1]));
    assert_eq!(rig.waybill.log().matches(REMEDY[0]).count(), 1);
}

#[tokio::test]
async fn the_clients_own_retries_do_not_lift_those_of_the_queue() {
    let rig = Guarded::start().await;
    rig.run("root", "queue create q --retries 0").ok();
    let position = rig.send(&rig.ports[0], "root", "topic=q queueId=5").await;
    pull(&rig, "").await;
    let fields = format!("group=q offset={position} delayLevel=0 maxReconsumeTimes=16");
    let failed = command(request::CONSUMER_SEND_MSG_BACK, &fields);
    assert_eq!(rig.call(&rig.ports[0], "root", failed).await.code, response::SUCCESS);
    // A client whose request has failed sends the retry itself.
    rig.send(&rig.ports[0], "root", "topic=%RETRY%q reconsumeTimes=1 maxReconsumeTimes=16").await;
    assert_eq!(rig.pull("TOOLS_CONSUMER", "%DLQ%q").await.len(), 2);
}
