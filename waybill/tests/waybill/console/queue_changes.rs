//! Changes of a job queue: its settings, its pause and its held tenants.

use super::rig::{Console, Shop};
use crate::support::process::Dir;

fn studio() -> Shop {
    let shop = Shop::with(Dir::new(), &["--flush", "async"]);
    shop.admin("queue create videos --rate-limit 30/m --job-timeout 2h --max-unfinished 10");
    shop.browser.wait_for("/queues", "queue=videos");
    shop
}

#[test]
fn the_form_changes_only_the_settings_that_differ() {
    let shop = studio();
    let browser = &shop.browser;
    browser.get("/queue/edit?queue=videos").has(&["value=\"30/m\"", "value=\"2h\""]);
    let form = "/confirm?action=settings&queue=videos&job-timeout=2h&stall-timeout=";
    browser.get(form).has(&["nothing to do"]);
    browser.get(&format!("{form}&retries=many")).status(400);
    let preview = browser.get(&format!("{form}&retries=7&rate-limit="));
    let command = "queue update videos --retries 7 --rate-limit default --cluster";
    browser.confirm(&preview.has(&[command]));
    let settings = &shop.admin("queue describe videos")["settings"];
    assert_eq!((&settings["retries"], settings.get("rateLimit")), (&7.into(), None));
}

#[test]
fn one_tenant_is_held_and_released() {
    let shop = studio();
    let browser = &shop.browser;
    shop.client("job send --queue videos --body x --tenant acme");
    let tenants = "/tenants?queue=videos";
    browser.get("/confirm?action=hold&queue=videos&tenant=").status(400);
    browser.confirm(&browser.get(&browser.get(tenants).link("action=hold")));
    let queue = shop.admin("queue describe videos");
    assert_eq!((&queue["heldTenants"][0], &queue["paused"]), (&"acme".into(), &false.into()));
    // A held tenant keeps its row when it has no jobs.
    shop.admin("queue pause videos --tenant idle");
    browser.get(tenants).has(&[">idle<"]).lacks("action=hold");
    browser.confirm(
        &browser.get(&browser.get(tenants).link("unhold&amp;queue=videos&amp;tenant=acme")),
    );
    assert_eq!(shop.admin("queue describe videos")["heldTenants"], serde_json::json!(["idle"]));
}

#[test]
fn a_manager_changes_its_own_queue_within_its_limits() {
    let shop = studio();
    shop.admin("queue create mails");
    let users = "users: [{accessKey: ann, secretKey: s, permissions: [\
        {topic: videos, actions: [SUB, MANAGE]}, {group: videos}, \
        {topic: mails, actions: [SUB]}, {group: mails}]}]";
    let file = shop.dir.file("users.yaml", users);
    let (_console, browser) =
        Console::start(&["--broker", &shop.waybill.broker, "--users-file", file.to_str().unwrap()]);
    let ann = browser.signed_in("ann:s");
    let page = ann.wait_for("/queue?queue=videos", "action=pause").has(&["/queue/edit"]);
    ann.confirm(&ann.get(&page.link("action=pause")));
    let settings = "/confirm?action=settings&queue=videos";
    ann.confirm(&ann.get(&format!("{settings}&retries=2")));
    ann.get(&format!("{settings}&max-unfinished=11")).status(403);
    let queue = shop.admin("queue describe videos");
    assert_eq!((&queue["paused"], &queue["settings"]["retries"]), (&true.into(), &2.into()));
    ann.get("/queue?queue=mails").status(200).lacks("action=pause").lacks("/queue/edit");
    ann.get("/queue/edit?queue=mails").status(403);
    for action in
        ["pause&group=mails", "settings&queue=mails&retries=1", "hold&queue=mails&tenant=a"]
    {
        ann.get(&format!("/confirm?action={action}")).status(403);
    }
}

#[test]
fn a_manager_creates_and_deletes_its_own_queues() {
    let shop = studio();
    let users = "users: [{accessKey: bob, secretKey: s}, {accessKey: ann, secretKey: s, \
        permissions: [{topic: 'red%*', actions: [SUB, MANAGE]}, {group: 'red%*'}, \
        {topic: videos, actions: [SUB]}]}]";
    let file = shop.dir.file("users.yaml", users);
    let (_console, browser) =
        Console::start(&["--broker", &shop.waybill.broker, "--users-file", file.to_str().unwrap()]);
    browser.signed_in("bob:s").get("/").status(200).lacks("/queue/new");
    browser.signed_in("bob:s").get("/queue/new").status(403);
    let ann = browser.signed_in("ann:s");
    ann.get(&ann.get("/").link("/queue/new")).has(&["create-queue", "name=\"retries\""]);
    let create = |query: &str| ann.get(&format!("/confirm?action=create-queue&queue={query}"));
    create("mails").status(403);
    create("red%25a+b").status(400);
    create("red%25mails&retries=many").status(400);
    let preview = create("red%25mails&ordered=on&retries=2&rate-limit=");
    ann.confirm(&preview.has(&["queue create red%mails --ordered --retries 2 --cluster"]));
    let settings = &shop.admin("queue describe red%mails")["settings"];
    assert_eq!((&settings["retries"], &settings["ordered"]), (&2.into(), &true.into()));
    create("red%25mails").status(400).has(&["exists already"]);

    shop.client("job send --queue red%mails --body x --message-group a");
    let page = ann.wait_for("/queue?queue=red%25mails", "action=delete-queue");
    ann.confirm(&ann.get(&page.link("action=delete-queue")).has(&["1 unfinished job,"]));
    assert_eq!(shop.admin("queue list").as_array().map(Vec::len), Some(1));
    ann.get("/confirm?action=delete-queue&queue=red%25mails").status(404);
    ann.get("/confirm?action=delete-queue&queue=videos").status(403);
    // A plain topic is no job queue, even for an administrator.
    shop.browser.get("/confirm?action=create-queue&queue=orders").status(400);
    shop.browser.get("/confirm?action=delete-queue&queue=billing").status(404);
}

#[test]
fn a_full_queue_and_a_held_tenant_need_attention() {
    let dir = Dir::new();
    let config = dir.file("broker.yaml", "topicUnfinishedCeiling: 1\n");
    let shop = Shop::with(dir, &["--broker-config", config.to_str().unwrap()]);
    // One result reaches the ceiling too, which is no trouble.
    shop.client("job send --queue red%mails --body x --id a");
    shop.admin("job cancel --queue red%mails --id a");
    shop.admin("queue create videos --max-unfinished 10");
    shop.admin("queue pause videos --tenant acme");
    shop.client("job send --queue videos --body x --tenant acme");
    let titles = ["videos is full on ", "videos holds 1 tenant"];
    let page = shop.browser.wait_for("/queue?queue=videos", titles[0]);
    page.has(&titles).has(&["unfinished jobs at most: 1, which no setting lifts"]);
    let notices = shop.client("top")["attention"].to_string();
    assert!(titles.iter().all(|title| notices.contains(title)), "{notices}");
    assert!(!notices.contains("%RESULT%mails is full"), "{notices}");
    assert!(!shop.waybill.get("/metrics").contains("%RESULT%mails\",limit="));
}
