//! Schedules, by command and in the console.

use serde_json::json;

use super::rig::{Console, Shop};
use crate::support::process::{Dir, run};

const TAB: &str = "/schedules?queue=videos";

fn studio() -> Shop {
    let shop = Shop::with(Dir::new(), &["--flush", "async"]);
    shop.admin("queue create videos");
    shop
}

#[test]
fn the_commands_take_a_schedule_through_its_life() {
    let shop = studio();
    let command = |words: &[&str]| {
        let rest = ["--queue", "videos", "--broker", &shop.waybill.broker];
        run(&[&["schedule"], words, &rest].concat())
    };
    let create = ["create", "nightly", "--cron", "30 2 1 1 *", "--tag", "cut", "--tenant", "acme"];
    assert!(command(&create).out.contains("created; its next time is 20"));
    assert!(command(&create).out.contains("unchanged"));
    for (words, cause) in [
        (&["create", "nightly", "--cron", "0 0 * * *"][..], "exists with another definition"),
        (&["create", "other", "--cron", "0 0 30 2 *"], "never fires"),
        (&["update", "other", "--tag", "x"], "has no schedule other"),
        (&["delete", "other"], "has no schedule other"),
    ] {
        let refused = command(words);
        assert!(refused.out.is_empty() && refused.err.contains(cause), "{}", refused.err);
    }
    command(&["update", "nightly", "--timezone", "Asia/Tokyo", "--body", "x", "--tenant", ""]);
    let id = shop.admin("schedule run nightly --queue videos")["messageId"].clone();
    let shown = shop.admin("schedule describe nightly --queue videos");
    assert_eq!(shown["job"], json!({ "body": "x", "tag": "cut" }));
    assert_eq!(
        [&shown["lastJob"]["messageId"], &shown["lastJob"]["state"]],
        [&id, &json!("waiting")]
    );
    assert!(command(&["describe", "nightly"]).out.contains("-12-31T17:30:00Z"));
    command(&["pause", "nightly"]);
    assert!(command(&["list"]).out.contains("30 2 1 1 *  Asia/Tokyo  paused"));
    command(&["delete", "nightly"]);
    assert_eq!(shop.admin("schedule list --queue videos")["schedules"], json!([]));
}

#[test]
fn the_tab_shows_and_changes_schedules_for_those_who_may() {
    let shop = studio();
    let users = "users: [{accessKey: root, secretKey: s, superUser: true}, \
        {accessKey: ann, secretKey: s}, \
        {accessKey: bob, secretKey: s, permissions: [{topic: videos, actions: [SUB]}, {group: videos}]}]";
    let file = shop.dir.file("users.yaml", users);
    let (_console, browser) =
        Console::start(&["--broker", &shop.waybill.broker, "--users-file", file.to_str().unwrap()]);
    let root = browser.signed_in("root:s");
    root.wait_for("/queue?queue=videos", TAB);
    root.get("/schedule/edit?queue=videos").has(&["Cron expression"]);
    let action = |verb: &str| format!("/confirm?action=schedule&queue=videos&name=n&verb={verb}");
    let create = action("create&cron=30+2+1+1+*&timezone=UTC&tag=%3Cb%3E&body=");
    root.confirm(&root.get(&create)).has(&["Done"]);
    for (verb, shown) in [("run", "Waiting"), ("pause", "Paused")] {
        let preview = root.get(&root.get(TAB).link(&format!("verb={verb}")));
        root.confirm(&preview).has(&["Done"]);
        root.get(TAB).has(&["30 2 1 1 *", "&lt;b&gt;", shown]);
    }
    root.get(&root.get("/schedules").link("/job?")).has(&["<h1>Job &lt;b&gt;", ">Waiting<"]);
    browser.signed_in("ann:s").get("/schedules").status(200).lacks("videos");
    root.get("/schedule/edit?queue=videos&name=n").has(&["value=\"30 2 1 1 *\""]);
    browser.signed_in("ann:s").get(TAB).status(403);
    let bob = browser.signed_in("bob:s");
    bob.get(TAB).has(&["Paused"]).lacks("verb=");
    bob.get(&action("delete")).status(403);
    root.confirm(&root.get(&action("delete"))).has(&["Done"]);
    root.get(TAB).has(&["No schedules."]);
}
