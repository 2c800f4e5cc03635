//! Each action: its preview, its command and its effect.

use serde_json::json;

use super::rig::Shop;

#[test]
fn leases_are_extended_together_and_released_alone() {
    let shop = Shop::open();
    shop.send("--body one");
    shop.send("--body two");
    assert_eq!(shop.receive("--max 2").len(), 2);
    let browser = &shop.browser;
    let preview = browser.get("/confirm?action=extend&group=billing&by=2h");
    let preview =
        preview.has(&["Extend 2 leases?", "waybill lease extend --group billing --by 2h --broker"]);
    assert_eq!(shop.admin("lease list")["leases"][0]["changes"], 0);
    browser.confirm(&preview).has(&["2 of 2 leases extended"]);
    browser.confirm(&preview);
    assert_eq!(shop.admin("lease list")["leases"][0]["changes"], 1, "a ticket runs once");

    let ticked =
        browser.get("/leases").has(&["Set by an administrator"]).link(",billing,orders,0,1,");
    browser.confirm(
        &browser
            .get(&format!("/confirm?action=release&lease={ticked}&lease={ticked}"))
            .has(&["Release 1 lease?"]),
    );
    let again = shop.receive("--max 2");
    assert_eq!((again.len(), &again[0]["body"]), (1, &json!("two")));
    assert!(browser.get("/leases?order=attempts").link(",billing,").contains(",0,1,"));
    assert!(browser.get("/leases?order=age").link(",billing,").contains(",0,0,"));
}

#[test]
fn a_running_and_a_waiting_job_are_cancelled() {
    let shop = Shop::open();
    let ids = ["one", "two", "three"].map(|it| shop.send(&format!("--body {it} --key job-{it}")));
    shop.receive("--max 1");
    let browser = &shop.browser;
    let running = browser.get("/group?group=billing").has(&["job-one"]).link("action=cancel");
    browser.confirm(&browser.get(&running).has(&["is working on it", "waybill message cancel"]));
    let page = shop.find(&format!("id={}", ids[1]));
    let waiting = browser.get(&page).link("action=cancel");
    browser.confirm(&browser.get(&waiting).lacks("is working on it").lacks(">Cancel</a>"));
    browser.get(&page).has(&["Cancelled for"]).lacks("action=cancel");
    let left = shop.receive("--max 3");
    assert_eq!((left.len(), &left[0]["body"]), (1, &json!("three")));
}

#[test]
fn a_reset_is_previewed_by_message_and_not_by_offset() {
    let shop = Shop::open();
    (0..5).for_each(|number| drop(shop.send(&format!("--body {number}"))));
    shop.receive("--max 1");
    shop.receive("--max 2 --ack");
    let preview =
        |to| shop.browser.get(&format!("/confirm?action=reset&group=billing&topic=orders&to={to}"));
    preview("latest").has(&[">0 finished", ">3 unfinished", ">1 lease "]);
    shop.browser.confirm(&preview("2h").has(&[">2 finished", ">0 unfinished"]).lacks("--to 2h"));
    assert_eq!(shop.receive("--max 32").len(), 5);
}

#[test]
fn a_message_is_followed_through_its_dead_letter_and_back() {
    let shop = Shop::open();
    shop.admin("group create billing --retry-max-times 0 --update");
    let id = shop.send("--body one");
    shop.send("--body two");
    shop.receive("--max 2");
    let (browser, address) = (&shop.browser, shop.find(&format!("id={id}")));
    browser.get(&address).has(&["Delivered to", "Attempt 1 of 1"]);
    browser.confirm(
        &browser.get("/confirm?action=release").has(&["2 messages on the last attempt", "--all"]),
    );
    browser.wait_for("/", "billing has 2 dead letters");
    let page = browser
        .get(&address)
        .has(&[": attempt 1 failed", "An administrator set", "Dead-lettered by"])
        .lacks("Finished by");
    browser.confirm(&browser.get(&page.link("action=redrive-one")));
    let again = shop.receive("--max 2 --ack");
    assert_eq!((again.len(), &again[0]["body"]), (1, &json!("one")));
    browser
        .get(&address)
        .has(&["Dead-lettered by", "Redriven for", "Acknowledged by"])
        .lacks("redrive-one");
    browser.confirm(
        &browser.get("/confirm?action=redrive&group=billing").has(&["Redrive 1 dead letter?"]),
    );
    assert_eq!(shop.receive("")[0]["body"], "two");
}

#[test]
fn messages_are_sent_again_and_recalled() {
    let shop = Shop::open();
    let id = shop.send("--body one --tag paid --key k --property a=b");
    let browser = &shop.browser;
    let address = shop.find("key=k");
    browser.confirm(&browser.get(&browser.get(&address).link("action=resend")));
    shop.admin(&format!(
        "message resend --topic orders --position {}",
        address.rsplit('=').next().unwrap()
    ));
    let received = shop.receive("--max 32");
    assert_eq!(received.len(), 3);
    for copy in &received[1..] {
        assert_ne!(copy["messageId"], id);
        assert_eq!(
            json!([copy["body"], copy["tag"], copy["properties"]]),
            json!(["one", "paid", {"a": "b"}])
        );
    }

    let id = shop.send("--body later --delay 5h");
    let address =
        browser.get(&browser.get("/topic?topic=orders").link("state=delayed")).link("/message?");
    assert_eq!(address, shop.find(&format!("id={id}")));
    assert_eq!(address, browser.get(&format!("/messages?id={id}")).link("/message?"));
    browser.confirm(&browser.get(&browser.get(&address).has(&["Due in"]).link("action=recall")));
    assert_eq!(shop.admin("topic describe orders")["delayed"], 0);
    browser.get(&address).status(404);
}

#[test]
fn topics_are_created_changed_and_deleted() {
    let shop = Shop::open();
    let browser = &shop.browser;
    browser.confirm(&browser.get("/confirm?action=create&topic=--update&queues=2&type=fifo"));
    let change = browser.get("/confirm?action=change&topic=--update&retention=12h");
    browser.confirm(&change.has(&["0 messages older than 12h"]));
    shop.send("--body one");
    shop.receive("");
    let delete = browser.get("/confirm?action=delete&topic=orders");
    browser.confirm(&delete.has(&["1 stored message,", "1 unfinished message and 1 lease"]));
    let topics = shop.admin("topic list");
    assert_eq!(
        json!([
            topics[0]["name"],
            topics[0]["messageType"],
            topics[0]["retentionHours"],
            topics[1]
        ]),
        json!(["--update", "FIFO", 12, null])
    );
}

#[test]
fn slots_are_changed_in_the_console_and_shown_with_the_members() {
    let shop = Shop::open();
    let preview =
        |slots| shop.browser.get(&format!("/confirm?action=slots&group=billing&slots={slots}"));
    for wrong in ["0", "-1", "100001", "many"] {
        preview(wrong).status(400).has(&["--slots", "1 to 100000, auto or unlimited"]);
    }
    shop.browser.confirm(&preview("2").has(&["waybill group create billing --update --slots 2"]));
    (0..5).for_each(|number| drop(shop.send(&format!("--body {number}"))));
    // A member that has left has no slots.
    let _worker = shop.work();
    shop.browser.wait_for("/leases", ">2 live leases<");
    let described = shop.admin("group describe billing");
    for members in [&described["members"], &shop.admin("top")["groups"]["billing"]["clients"]] {
        let member = members.as_object().and_then(|all| all.values().next()).expect("a member");
        assert_eq!((&member["slots"], &member["jobs"]), (&json!(2), &json!(2)));
    }
    assert_eq!(described["slots"], "2");
    shop.browser.get("/group?group=billing").has(&["data-label=\"Slots\">2<"]);
}

#[test]
fn the_form_changes_only_the_settings_that_differ() {
    let shop = Shop::open();
    shop.admin("group create billing --update --invisible-duration 90s --batch-max 10");
    shop.browser.get("/group?group=billing").has(&["name=\"invisible-duration\" value=\"1m30s\""]);
    let form = "slots=auto&renew=off&invisible-duration=1m30s&renew-max-time=&batch-max=";
    let preview = shop.browser.get(&format!("/confirm?action=settings&group=billing&{form}"));
    shop.browser.confirm(&preview.has(&["--update --renew off --batch-max default --broker"]));
    assert_eq!(
        shop.admin("group describe billing")["settings"],
        json!({"limits": {"slots": "auto"}, "leases": {"renew": false, "invisibleMs": 90_000}})
    );
}

#[test]
fn a_group_is_paused_changed_and_resumed() {
    let shop = Shop::open();
    shop.send("--body one");
    shop.admin("group reset --group billing --topic orders --to earliest");
    let (browser, page) = (&shop.browser, "/group?group=billing");
    let pause = browser.get(&browser.get(page).lacks("action=resume").link("action=pause"));
    browser.confirm(&pause.has(&["1 unfinished message and", "waybill group pause billing"]));
    browser.get(page).has(&[">Job timeout: 3h<", "Limit on work: 3h"]);
    let timeout = "/confirm?action=settings&group=billing&consume-timeout-minutes=1";
    browser.get(timeout).has(&["--consume-timeout has no effect"]);
    let form = "retry-max-times=3&retry-delays=10s,1m&consume-timeout-minutes=&orderly=";
    browser.confirm(&browser.get(&format!("/confirm?action=settings&group=billing&{form}")));
    let group = shop.admin("group describe billing");
    assert_eq!(json!([group["consumeEnabled"], group["retryMaxTimes"]]), json!([false, 3]));
    let paused = browser.get(page).has(&["value=\"10s,1m\"", ">Paused<"]).lacks("action=pause");
    browser.confirm(&browser.get(&paused.link("action=resume")));
    assert_eq!(shop.receive("").len(), 1);
}

#[test]
fn a_message_from_the_form_arrives_as_it_was_typed() {
    let shop = Shop::open();
    let form = "body=+-%3Cb%3E%0D%0A&tag=paid&keys=a+b&properties=x%3D1%0D%0A%0D%0Ay%3D2%3D3";
    let preview = shop.browser.get(&format!("/confirm?action=send&topic=orders&{form}"));
    shop.browser.confirm(&preview.has(&["waybill message send", "6 bytes"]).lacks("<b>"));
    let message = &shop.receive("")[0];
    assert_eq!(
        json!([message["body"], message["tag"], message["keys"], message["properties"]]),
        json!([" -<b>\n", "paid", ["a", "b"], {"x": "1", "y": "2=3"}])
    );
    shop.browser.confirm(&shop.browser.get("/confirm?action=send&topic=orders&body=b&delay=1h"));
    assert_eq!(shop.admin("topic describe orders")["delayed"], 1);
}

#[test]
fn the_form_says_that_a_message_was_a_repeat() {
    let shop = Shop::open();
    shop.admin("topic create once --dedup-window 1h --dedup-by key");
    let form = "/confirm?action=send&topic=once&body=b&keys=k";
    shop.browser.confirm(&shop.browser.get(form)).lacks("not stored");
    shop.browser.confirm(&shop.browser.get(form)).has(&["not stored: it is a repeat"]);
}

#[test]
fn the_form_and_a_sidecar_choose_the_same_queue_for_a_message_group() {
    let shop = Shop::open();
    shop.admin("topic create lanes --type fifo --queues 64");
    shop.client("message send --topic lanes --message-group customer-17 --body one");
    let form = "/confirm?action=send&topic=lanes&message-group=customer-17&body=two";
    shop.browser.confirm(&shop.browser.get(form));
    let topic = shop.admin("topic describe lanes");
    assert!(topic["queues"].as_array().unwrap().iter().any(|queue| queue["nextOffset"] == 2));
}
