//! A repeated send gives one user no power over the message of another.

use super::rig::Guarded;
use crate::support::process::program;

/// Two users who may send to `t`.
const FIRST: &str = "no-sub";
const SECOND: &str = "no-group";

fn waybill(user: &str, line: &str) -> serde_json::Value {
    let line = format!("{line} --output json");
    let mut command = program();
    command.args(line.split(' ')).env("WAYBILL_ACCESS_KEY", user).env("WAYBILL_SECRET_KEY", "s");
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

async fn start() -> Guarded {
    let rig = Guarded::start().await;
    let create = "topic create t --type mixed --dedup-window 1h --dedup-by key";
    waybill("root", &format!("{create} --broker {}", rig.waybill.broker));
    rig
}

#[tokio::test]
async fn a_message_that_can_be_withdrawn_counts_only_for_its_user() {
    let rig = start().await;
    let kinds = [("delayed", "TIMER_DELAY_SEC\u{1}3600"), ("half", "TRAN_MSG\u{1}true sysFlag=4")];
    for (number, port) in rig.ports.iter().enumerate() {
        for (kind, more) in kinds {
            let fields =
                format!("properties=UNIQ_KEY\u{1}id\u{2}KEYS\u{1}{kind}{number}\u{2}{more}");
            let first = rig.send(port, FIRST, &fields).await;
            // A user cannot pass for another.
            let second = rig.send(port, SECOND, &format!("{fields} waybillSender={FIRST}")).await;
            assert_ne!(second, first, "{kind}");
            assert_eq!(rig.send(port, FIRST, &fields).await, first, "{kind}");
            assert_eq!(rig.send(port, SECOND, &fields).await, second, "{kind}");
        }
        let plain = format!("properties=KEYS\u{1}plain{number}");
        assert_eq!(rig.send(port, FIRST, &plain).await, rig.send(port, SECOND, &plain).await);
    }
}

#[tokio::test]
async fn over_grpc_only_its_user_gets_the_handle_of_a_delayed_message() {
    let rig = start().await;
    let send = |user, more| {
        let line =
            format!("message send --endpoint {} --topic t --key k --body b", rig.waybill.endpoint);
        waybill(user, &format!("{line}{more}"))
    };
    let first = send(FIRST, " --delay 1h");
    assert_eq!(send(FIRST, " --delay 1h"), first);
    let second = send(SECOND, "");
    assert_ne!(second["messageId"], first["messageId"]);
    assert!(second["recallHandle"].is_null());
}
