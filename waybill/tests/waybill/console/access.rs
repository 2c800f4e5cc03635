//! Credentials, permissions and foreign pages.

use super::rig::{Browser, Console, Shop};
use crate::support::process::{Dir, Standalone, run};

const USERS: &str = "
users:
  - {accessKey: root, secretKey: one, superUser: true}
  - accessKey: clerk
    secretKey: two
    permissions: [{topic: orders, actions: [SUB]}, {group: billing}]
";

#[test]
fn foreign_pages_can_link_but_neither_read_nor_act() {
    let shop = Shop::open();
    let browser = &shop.browser;
    let action = browser.get("/confirm?action=delete&topic=orders").link("/action?");
    let foreign = browser.with("Sec-Fetch-Site", "same-site");
    foreign.get("/").status(403);
    let navigating = foreign.with("Sec-Fetch-Dest", "document");
    navigating.get("/").status(200).has(&["default-src 'none'", "frame-ancestors 'none'"]);
    navigating.request("POST", &action).status(403);
    browser.with("Origin", "http://other.example").request("POST", &action).status(403);
    browser.with("Host", "localhost.example").get("/").status(403);
    browser.with("Host", "localhost.example").get("/healthz").status(200);
    browser.request("POST", "/action?ticket=0").status(404);
    browser.get(&action).status(404);
    shop.admin("topic describe orders");
    browser
        .with("Origin", &format!("http://{}", browser.address))
        .request("POST", &action)
        .status(303);
}

#[test]
fn users_see_and_do_only_what_their_permissions_allow() {
    let shop = Shop::open();
    shop.send("--body open");
    shop.receive("");
    let hidden = shop.client("message send --topic hidden-topic --body hidden-body");
    shop.client("message receive --topic hidden-topic --group billing --invisible 1h");
    shop.admin("group create hidden-group");
    shop.client("message receive --topic orders --group hidden-group --invisible 1h");
    shop.client("message send --topic hidden-topic --key twin --body hidden-body");
    let file = shop.dir.file("users.yaml", USERS);
    let (_console, anonymous) =
        Console::start(&["--broker", &shop.waybill.broker, "--users-file", file.to_str().unwrap()]);
    anonymous.get("/").status(401).has(&["www-authenticate: Basic"]);
    for wrong in ["root:two", "root:", "nobody:", "root/clerk:one"] {
        anonymous.signed_in(wrong).get("/").status(401);
    }
    let (root, clerk) = (anonymous.signed_in("root:one"), anonymous.signed_in("clerk:two"));
    let message = shop.find("");
    let by_id = format!("/messages?id={}", hidden["messageId"].as_str().unwrap());
    for path in [
        "/",
        "/topics",
        "/groups",
        "/leases",
        "/messages",
        "/topic?topic=orders",
        "/group?group=billing",
        "/group?group=billing&jobs=waiting",
        "/messages?key=twin",
        &message,
        &by_id,
    ] {
        root.wait_for(path, "hidden-");
        clerk.get(path).status(200).lacks("hidden-");
    }
    let secret = root.get("/messages?topic=hidden-topic").link("/message?");
    let download = root.get(&secret).link("/message/body");
    let [resend, recall] = ["resend", "recall"]
        .map(|action| message.replace("/message?", &format!("/confirm?action={action}&")));
    for path in [
        &secret,
        &download,
        &resend,
        &recall,
        "/topic?topic=hidden-topic",
        "/group?group=hidden-group",
        "/job?group=hidden-group&topic=orders&id=1",
        "/job?group=billing&topic=hidden-topic&id=1",
        "/messages?topic=hidden-topic",
        "/confirm?action=delete&topic=orders",
        "/confirm?action=release&group=billing",
        "/confirm?action=redrive&group=hidden-group",
        "/confirm?action=reset&group=hidden-group&topic=orders&to=latest",
    ] {
        clerk.get(path).status(403);
    }
    clerk.get(&download.replace("hidden-topic", "orders")).status(404);

    let extend = "/confirm?action=extend&by=1m&group=billing&topic=orders";
    clerk.request("POST", &root.get(extend).link("/action?")).status(403);
    clerk.confirm(&clerk.get(extend));
    let preview = root.get(extend);
    (0..256).for_each(|_| drop(clerk.get("/confirm?action=redrive&group=billing").status(200)));
    root.confirm(&preview);
    let pending = clerk.get(extend).link("/action?");
    shop.dir.file("users.yaml", &USERS.replace(", {group: billing}", ""));
    clerk.wait_for("/group?group=billing", "403 Forbidden");
    clerk.request("POST", &pending).status(403);
}

#[test]
fn standalone_protects_its_console_like_its_sidecar() {
    let dir = Dir::new();
    let users = dir.file("users.yaml", USERS);
    let config = dir.file(
        "sidecar.yaml",
        &format!("authenticationEnabled: true\nusersFilePath: {}\n", users.display()),
    );
    let waybill = Standalone::start(dir.path(), &["--sidecar-config", config.to_str().unwrap()]);
    let browser = Browser::new(waybill.console.as_ref().expect("a console"));
    browser.get("/").status(401);
    browser.signed_in("clerk:wrong").wait_for("/", "Too many failed sign-ins").status(429);
    browser.signed_in("root:one").get("/").status(200);
    waybill.admin(&["topic", "list"]).fails(1, &["NO_PERMISSION", "WAYBILL_ACCESS_KEY"]);
}

#[test]
fn a_wrong_secret_key_shows_in_the_log_and_to_administrators() {
    let dir = Dir::new();
    let users = dir.file("users.yaml", USERS);
    let config = dir.file(
        "sidecar.yaml",
        &format!("authenticationEnabled: true\nusersFilePath: {}\n", users.display()),
    );
    let waybill = Standalone::start(dir.path(), &["--sidecar-config", config.to_str().unwrap()]);
    for (user, key) in [("swapped-secret", "root"), ("root", "mistyped")] {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_waybill"));
        command.args(["topic", "list", "--broker", &waybill.broker]);
        command.env("WAYBILL_ACCESS_KEY", user).env("WAYBILL_SECRET_KEY", key);
        assert!(!command.output().unwrap().status.success());
    }
    let log = waybill.log();
    assert!(log.contains("user=\"root\"") && !log.contains("swapped-secret"), "{log}");
    let browser = Browser::new(waybill.console.as_ref().expect("a console"));
    let notice = "wrong secret key of user root";
    browser.signed_in("root:one").wait_for("/", notice).lacks("swapped-secret");
    browser.signed_in("clerk:two").get("/").status(200).lacks(notice);
}

#[test]
fn only_a_chosen_address_can_prevent_the_start() {
    run(&["console", "--listen", "0.0.0.0:0"]).fails(2, &["--users-file"]);
    let (first, second, dir) = (Shop::open(), Shop::open(), Dir::new());
    assert_ne!(first.browser.address, second.browser.address);
    run(&["console", "--listen", &first.browser.address]).fails(1, &["cannot listen"]);
    assert_eq!(Standalone::start(dir.path(), &["--no-console"]).console, None);
}
