//! The search over all job queues, the failures by cause, and the page of a job.

use std::collections::BTreeSet;

use super::queues::names;
use super::rig::{Console, Shop};
use crate::support::process::{Dir, run};

/// A server with the job queues `mails` and `videos`, whose jobs have one attempt.
fn company() -> Shop {
    let shop = Shop::with(Dir::new(), &["--flush", "async"]);
    shop.admin("queue create mails --retries 0");
    shop.admin("queue create videos --retries 0");
    shop.browser.wait_for("/queues", "queue=videos");
    shop
}

fn send(shop: &Shop, queue: &str, key: &str, options: &str) {
    shop.client(&format!("job send --queue {queue} --key {key} --body args-of-{key} {options}"));
}

/// Runs a script for the next job of a queue.
fn work(shop: &Shop, queue: &str, script: &str) {
    let endpoint = &shop.waybill.endpoint;
    let work = ["work", "--queue", queue, "--max-jobs", "1", "--result", "--endpoint", endpoint];
    run(&[&work[..], &["--", "sh", "-c", script]].concat());
}

fn fail(shop: &Shop, queue: &str, key: &str, options: &str, error: &str) {
    send(shop, queue, key, options);
    work(shop, queue, &format!("echo '{error}' >&2; exit 1"));
}

#[test]
fn one_search_covers_queues_states_functions_tenants_and_time() {
    let shop = company();
    let browser = &shop.browser;
    fail(&shop, "videos", "failed", "--tenant acme --tag cut", "no codec");
    send(&shop, "videos", "later", "--tenant acme --tag scale --delay 1h");
    send(&shop, "mails", "ready", "--tenant acme --tag cut");
    send(&shop, "mails", "other", "--tenant globex --tag cut");
    let found = |query: &str| names(&browser.get(&format!("/jobs?{query}")).status(200)).join(" ");
    assert_eq!(found("tenant=acme"), "failed later ready");
    assert_eq!(found("tenant=acme&function=cut"), "failed ready");
    assert_eq!(found("function=cut&queue=mails"), "other ready");
    assert_eq!(found("function=cut&jobs=failed"), "failed");
    assert_eq!(found("tenant=acme&since=1h"), "failed later ready");
    assert_eq!(found("tenant=acme&until=1h"), "");
    browser.get("/jobs").has(&["args-of-failed", "args-of-later", "args-of-ready", ">globex<"]);
    for (text, condition) in [
        ("other", "key=other"),
        ("globex", "tenant=globex"),
        ("scale", "function=scale"),
        ("mails", "queue=mails"),
        ("codec", "error=codec"),
    ] {
        browser.get(&format!("/jobs?text={text}")).status(303).has(&[condition]);
    }
    for invalid in ["since=soon", "jobs=waiting&after=x"] {
        browser.get(&format!("/jobs?{invalid}")).status(400);
    }
    browser.get("/jobs?queue=orders").status(404);
}

#[test]
fn an_ordered_queue_does_not_spoil_a_search_by_tenant() {
    let shop = company();
    let browser = &shop.browser;
    shop.admin("queue create ledger --ordered");
    browser.wait_for("/queues", "queue=ledger");
    fail(&shop, "videos", "failed", "--tenant acme", "no codec");
    let found = browser.get("/jobs?tenant=acme").has(&["bad\">1<"]).lacks("left out");
    assert_eq!(names(&found), ["failed"]);
    browser.get("/failures?tenant=acme").has(&["no codec"]).lacks("left out");
    browser.get("/tenants?queue=ledger").status(200).has(&["has no tenants"]);
}

#[test]
fn an_action_takes_a_key_beside_other_conditions() {
    let shop = company();
    let browser = &shop.browser;
    send(&shop, "videos", "same", "--tenant acme");
    send(&shop, "videos", "same", "--tenant globex");
    let cancel = "/confirm?action=jobs&group=videos&topic=videos&jobs=waiting&do=cancel";
    let preview = browser.get(&format!("{cancel}&key=same&tenant=acme"));
    browser.confirm(&preview.has(&["Cancel 1 job?"]));
    browser.get("/jobs?jobs=waiting").has(&[">globex<"]).lacks(">acme<");
}

#[test]
fn the_pages_of_a_search_have_each_job_of_each_queue_once() {
    let shop = company();
    let file = shop.dir.file("jobs", &"job\n".repeat(40));
    for queue in ["mails", "videos", "mails"] {
        shop.client(&format!("job send --queue {queue} --lines --file {}", file.display()));
    }
    let mut next = Some("/jobs?jobs=waiting".to_owned());
    let mut rows = Vec::new();
    while rows.len() <= 120
        && let Some(path) = next
    {
        let page = shop.browser.get(&path);
        rows.extend(page.links("/message?"));
        next = page.links("after=").pop();
    }
    assert_eq!((rows.len(), BTreeSet::from_iter(&rows).len()), (120, 120));
}

#[test]
fn the_action_of_a_cause_reaches_only_its_jobs_in_the_chosen_time() {
    let shop = company();
    let browser = &shop.browser;
    fail(&shop, "videos", "early", "", "<b>disk 1 is full");
    let since = waybill_ops::clock::now_ms() + 1;
    fail(&shop, "videos", "a", "", "<b>disk 20 is full");
    fail(&shop, "videos", "b", "", "<b>disk 300 is full");
    fail(&shop, "videos", "c", "", "no codec");
    fail(&shop, "mails", "d", "", "<b>disk 4 is full");
    browser.get("/failures").has(&["&lt;b&gt;disk # is full", "Redrive 3 jobs"]).lacks("<b>");
    let recent = browser.get(&format!("/failures?since={since}"));
    assert_eq!(names(&browser.get(&recent.link("cause="))), ["a", "b"]);
    let preview = browser.get(&recent.link("do=redrive")).has(&["Redrive 2 jobs?", "--since"]);
    browser.confirm(&preview);
    assert_eq!(names(&browser.get("/jobs?jobs=failed")), ["c", "d", "early"]);
}

#[test]
fn a_parent_shows_its_children_while_it_waits_and_after_each_kind_of_end() {
    let shop = company();
    let browser = &shop.browser;
    let program = env!("CARGO_BIN_EXE_waybill");
    let join = format!("printf 'x\\ny\\n' | {program} job join parts --queue mails");
    for (id, last_run, state) in [
        ("good", Some(join.clone()), "Succeeded"),
        ("bad", Some("exit 1".to_owned()), "Failed"),
        ("unwanted", None, "Cancelled"),
    ] {
        shop.client(&format!("job send --queue videos --id {id} --body x"));
        work(&shop, "videos", &join);
        let address = format!("/job?queue=videos&id={id}");
        let children = [0, 1].map(|index| format!("{id}/parts/{index}"));
        assert_eq!(names(&browser.wait_for(&address, "its children have not all ended")), children);
        if let Some(script) = last_run {
            work(&shop, "mails", "true");
            work(&shop, "mails", "true");
            work(&shop, "videos", &script);
        } else {
            shop.admin(&format!("job cancel --queue videos --id {id}"));
        }
        let page = browser.wait_for(&address, &format!("{state}</span></dd>"));
        assert_eq!(names(&page), children, "{state}");
        let child = browser.get(&format!("/job?queue=mails&id={id}/parts/1"));
        assert_eq!(child.link("/job?queue=videos"), address);
        page.lacks("%DLQ%").lacks("UNIQ_KEY").lacks("RocketMQ");
    }
}

#[test]
fn a_user_finds_nothing_of_a_queue_without_its_permissions() {
    let shop = company();
    fail(&shop, "videos", "secret-key", "--tenant secret-tenant --tag secret-tag", "secret-error");
    shop.client("job send --queue mails --id parent --body x");
    let program = env!("CARGO_BIN_EXE_waybill");
    work(&shop, "mails", &format!("echo secret-body | {program} job join parts --queue videos"));
    let schedule = ["schedule", "create", "secret-schedule", "--queue", "videos"];
    shop.waybill.admin(&[&schedule[..], &["--cron", "30 2 1 1 *"]].concat()).ok();
    let users = "users: [{accessKey: root, secretKey: s, superUser: true}, {accessKey: ann, \
        secretKey: s, permissions: [{topic: mails, actions: [SUB]}, \
        {group: mails}, {group: videos}]}]";
    let file = shop.dir.file("users.yaml", users);
    let (_console, browser) =
        Console::start(&["--broker", &shop.waybill.broker, "--users-file", file.to_str().unwrap()]);
    let root = browser.signed_in("root:s");
    let ann = browser.signed_in("ann:s");
    for path in ["/jobs", "/failures", "/schedules", "/job?queue=mails&id=parent"] {
        root.wait_for(path, "secret-");
        ann.get(path).status(200).lacks("secret-").lacks("videos");
    }
    ann.get("/jobs?text=secret-tenant").status(303).lacks("tenant=");
    for page in ["jobs", "failures", "functions", "tenants", "schedules", "job"] {
        ann.get(&format!("/{page}?queue=videos&id=parent/parts/0")).status(403);
    }
    ann.get("/confirm?action=pause&group=mails").status(403);
}
