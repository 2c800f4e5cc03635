//! A preview promises nothing that the broker rejects.

use super::rig::Shop;

#[test]
fn a_change_that_the_broker_would_reject_gets_no_ticket() {
    let shop = Shop::open();
    shop.admin("topic create pair --queues 2");
    (0..2).for_each(|_| drop(shop.send("--body one")));
    shop.browser.confirm(&shop.browser.get("/confirm?action=send&topic=pair&body=one"));
    shop.receive("--max 1 --ack");
    shop.receive("--max 1");
    let rejects = |query: &str, reason| {
        let page = shop.browser.get(&format!("/confirm?action={query}"));
        page.status(409).has(&["would reject this", reason]).lacks("/action?");
    };
    let cancel = format!("cancel&broker={}&group=billing&topic=orders", shop.waybill.broker);
    for (query, reason) in [
        ("create&topic=new&retention=400d", "fileReservedTime"),
        ("change&topic=orders&retention=400d", "fileReservedTime"),
        ("change&topic=orders&type=lite&unique=on", "not available for the type LITE"),
        ("change&topic=pair&read-queues=1", "Lower writeQueueNums"),
        ("settings&group=billing&max-key-leases=1", "has no effect without"),
        ("settings&group=billing&orderly=true&fairness-key=tenant", "in an ordered group"),
        ("extend&group=billing&by=6d23h30m", "at most 7 days"),
        ("send&topic=orders&body=b&delay=4000d", ""),
        (&format!("{cancel}&queue=0&offset=0"), "already finished"),
        (&format!("{cancel}&queue=0&offset=9"), "no such message"),
    ] {
        rejects(query, reason);
    }
    shop.browser.confirm(&shop.browser.get("/confirm?action=extend&group=billing&by=6d22h"));

    let resend = shop.browser.get(&shop.find("")).link("action=resend");
    shop.admin("topic create orders --permission read --update");
    shop.browser.get(&resend).status(409).has(&["forbidden"]);
    shop.browser.get("/confirm?action=send&topic=orders&body=b").status(400);
    assert_eq!(shop.admin("topic list").as_array().map(Vec::len), Some(2));
}

#[test]
fn a_message_that_a_sidecar_would_reject_gets_no_ticket() {
    let shop = Shop::open();
    shop.admin("topic create plain");
    for query in [
        "topic=plain&body=",
        "topic=plain&body=b&delay=1m",
        "topic=plain&body=b&message-group=g",
        "topic=plain&body=b&tag=a%7Cb",
        "topic=plain&body=b&properties=nonsense",
        "topic=plain&body=b&properties=RETRY_TOPIC%3Dorders",
        "topic=plain&body=b&properties=a%3Db%02TAGS%01c",
        "topic=%25DLQ%25billing&body=b",
    ] {
        shop.browser.get(&format!("/confirm?action=send&{query}")).status(400).lacks("/action?");
    }
    shop.browser.get("/confirm?action=send&topic=missing&body=b").status(404);
}
