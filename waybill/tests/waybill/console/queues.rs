//! Job queues: their list, their jobs by state, the search, and the actions.

use std::collections::BTreeSet;

use super::rig::{Browser, Console, Reply, Shop};
use crate::support::process::{Dir, until};

const QUEUE: &str = "/queue?queue=videos";
const ACT: &str = "/confirm?action=jobs&group=videos&topic=videos";

fn studio(settings: &str) -> Shop {
    let shop = Shop::with(Dir::new(), &["--flush", "async"]);
    shop.admin(&format!("queue create videos {settings}"));
    shop
}

/// Returns the id of the job.
fn send(shop: &Shop, key: &str, options: &str) -> String {
    let sent = shop.client(&format!(
        r#"message send --queue videos --key {key} --body ["\u4f1a\u003cb>"] {options}"#
    ));
    sent["messageId"].as_str().unwrap().to_owned()
}

/// Fails one job with a coloured traceback.
fn fail(shop: &Shop) {
    let script = r#"printf 'Traceback:\n  File "a.py"\n\033[31mKeyError\033[0m: <b>%s\n' \
        $WAYBILL_KEYS >&2; exit 1"#;
    let work =
        ["work", "--queue", "videos", "--max-jobs", "1", "--endpoint", &shop.waybill.endpoint];
    crate::support::process::run(&[&work[..], &["--", "sh", "-c", script]].concat());
}

fn tab(browser: &Browser, state: &str) -> Reply {
    browser.get(&format!("{QUEUE}&jobs={state}")).status(200)
}

/// Returns the names of the listed jobs, sorted.
pub(super) fn names(page: &Reply) -> Vec<&str> {
    let links = page.0.split("class=\"mono clip job\"").skip(1);
    let mut names: Vec<_> = links.filter_map(|link| link.split(['>', '<']).nth(1)).collect();
    names.sort_unstable();
    names
}

#[test]
fn the_console_opens_on_the_job_queues_that_a_user_may_see() {
    let shop = studio("");
    send(&shop, "intro", "");
    let users =
        "users: [{accessKey: root, secretKey: s, superUser: true}, {accessKey: ann, secretKey: s}]";
    let file = shop.dir.file("users.yaml", users);
    let (_console, browser) =
        Console::start(&["--broker", &shop.waybill.broker, "--users-file", file.to_str().unwrap()]);
    let (root, ann) = (browser.signed_in("root:s"), browser.signed_in("ann:s"));
    let list = root.wait_for("/", "<h1>Job queues").has(&[">1</span></a>"]).lacks("billing");
    assert_eq!(names(&root.get(&list.link("jobs=waiting")).lacks(">Lag<")), ["intro"]);
    root.get("/overview").has(&["billing", ">Lag<"]).lacks(">Ready<").lacks(">Waiting<");
    shop.admin("group reset --queue videos --to earliest");
    root.wait_for("/overview", "videos has no workers");
    root.get("/queue?queue=billing").status(404);
    for invalid in ["after=x", "by=colour&q=red"] {
        root.get(&format!("{QUEUE}&{invalid}")).status(400);
    }
    ann.get("/").has(&["<h1>Overview"]).lacks("/queues");
    ann.get("/queues").lacks("videos");
    ann.get(QUEUE).status(403);
}

#[test]
fn failed_jobs_show_their_exceptions_and_are_found_and_redriven() {
    let shop = studio("--retries 0");
    let browser = &shop.browser;
    let ids = ["a", "b", "c"].map(|key| {
        let id = send(&shop, key, &format!("--tenant of-{key} --tag do-{key}"));
        fail(&shop);
        id
    });
    let failed = format!("{QUEUE}&jobs=failed");
    browser.wait_for(&failed, "bad\">3<").has(&[">KeyError: &lt;b&gt;a (exit"]).lacks("a.py");
    let job = browser.get(&browser.get("/messages?topic=videos&key=a").link("/message?"));
    tab(browser, "failed").has(&[">do-a<", ">do-c<"]);
    job.has(&["<dd>do-a<", "a.py", "会&lt;b&gt;"]).lacks("[31m").lacks("<b>");
    for search in
        [&format!("id&q={}", ids[1]), "key&q=b", "tag&q=do-b", "tenant&q=of-b", "error&q=%3Cb%3Eb"]
    {
        assert_eq!(names(&tab(browser, &format!("running&find=on&by={search}"))), ["b"]);
        browser.get(&format!("{ACT}&jobs=failed&do=redrive&by={search}")).has(&["Redrive 1 job?"]);
    }
    browser.confirm(&browser.get(&format!("{ACT}&jobs=failed&do=redrive&by=error&q=%3Cb%3Eb")));
    assert_eq!(names(&tab(browser, "failed")), ["a", "c"]);
    browser.confirm(&browser.get(&tab(browser, "failed&by=key&q=a").link("do=redrive")));
    assert_eq!(names(&tab(browser, "waiting")), ["a", "b"]);
    browser
        .get(&format!("{ACT}&jobs=waiting&do=cancel&by=tag&q=do-a"))
        .has(&["Cancel 1 job?", "--tag do-a"]);
}

#[test]
fn an_action_changes_only_the_chosen_jobs_of_its_state() {
    let shop = studio("--retry-delay 1h");
    let browser = &shop.browser;
    send(&shop, "again", "");
    fail(&shop);
    send(&shop, "now", "");
    let ids = ["a", "b", "c"].map(|key| send(&shop, key, "--delay 1h"));
    browser.wait_for(&format!("{QUEUE}&jobs=retrying"), "Retry now");
    let [a, b, _] = ids.map(|id| format!("job={},{id}", shop.waybill.broker));
    let run = format!("{ACT}&jobs=scheduled&do=run&{a}&{b}");
    browser.confirm(&browser.get(&run).has(&["Run 2 jobs now?", "waybill message run"]));
    browser.get(&run).has(&["nothing to do"]);
    browser
        .confirm(&browser.get(&format!("{ACT}&jobs=scheduled&do=cancel")).has(&["Cancel 1 job?"]));
    browser.confirm(&browser.get(&format!("{ACT}&jobs=retrying&do=retry")));
    let waiting = browser.wait_for(&format!("{QUEUE}&jobs=waiting"), ">4</span></a>");
    assert_eq!(names(&waiting), ["a", "again", "b", "now"]);
    assert_eq!(names(&tab(browser, "cancelled")), ["c"]);
    for invalid in ["do=run", "do=cancel&job=", "do=cancel&job=x,"] {
        browser.get(&format!("{ACT}&jobs=waiting&{invalid}")).status(400);
    }
}

#[test]
fn a_cancel_looks_again_at_the_brokers_to_which_jobs_may_have_moved() {
    let target = studio("");
    let dir = Dir::new();
    let file = dir.file("broker.yaml", "brokerPermission: 6");
    let source = Shop::with(dir, &["--broker-config", file.to_str().unwrap()]);
    source.admin("queue create videos");
    send(&source, "stays", "");
    source.dir.file("broker.yaml", "brokerPermission: 4");
    let more = ["message", "send", "--queue", "videos", "--body", "x"];
    until("the broker is read-only", || source.waybill.client(&more).code != Some(0));
    let (_console, browser) =
        Console::start(&["--broker", &target.waybill.broker, "--broker", &source.waybill.broker]);
    browser.wait_for("/", "videos");
    let preview = browser.get(&format!("{ACT}&jobs=waiting&do=cancel"));
    send(&target, "moved", "");
    browser.confirm(&preview);
    assert_eq!(names(&tab(&target.browser, "cancelled")), ["moved"]);
}

#[test]
fn jobs_are_paged_across_brokers_and_a_missing_broker_is_named() {
    let [first, second] = [studio(""), studio("")];
    for shop in [&first, &second] {
        let file = shop.dir.file("jobs", &"job\n".repeat(60));
        let send = ["message", "send", "--queue", "videos", "--lines", "--file"];
        shop.waybill.client(&[&send[..], &[file.to_str().unwrap()]].concat()).ok();
    }
    let (_console, browser) =
        Console::start(&["--broker", &first.waybill.broker, "--broker", &second.waybill.broker]);
    browser.wait_for("/", ">120<");
    let (mut next, mut rows) = (Some(format!("{QUEUE}&jobs=waiting")), Vec::new());
    while let Some(path) = next.filter(|_| rows.len() <= 120) {
        let page = browser.get(&path);
        assert!(names(&page).len() <= 50);
        rows.extend(page.links("/message?"));
        next = page.links("after=").pop();
    }
    assert_eq!((rows.len(), BTreeSet::from_iter(&rows).len()), (120, 120));
    drop(second);
    browser.wait_for(QUEUE, "A broker is left out").has(&[">60<"]);
    let preview = browser.get(&format!("{ACT}&jobs=waiting&do=cancel")).has(&["Cancel 60 jobs?"]);
    browser.request("POST", &preview.link("/action?")).status(303);
    browser.wait_for(&preview.link("/action?"), "Partly done");
    assert!(names(&tab(&first.browser, "waiting")).is_empty());
}
