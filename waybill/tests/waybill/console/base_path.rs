//! The console below a path of a proxy.

use super::rig::{Console, Shop};

#[test]
fn every_address_stays_below_the_path() {
    let shop = Shop::open();
    shop.waybill
        .client(&["message", "send", "--topic", "orders", "--body", "<a href=\"/x\">"])
        .ok();
    let (_console, by_option) =
        Console::start(&["--broker", &shop.waybill.broker, "--base-path", "/ops/jobs/"]);
    let by_header = shop.browser.with("X-Forwarded-Prefix", "/ops/jobs");
    let message = shop.find("");
    for browser in [by_option, by_header] {
        for path in ["/", "/group?group=billing", "/topic/edit", "/leases", &message] {
            // Some proxies remove their prefix.
            for prefix in ["", "/ops/jobs"] {
                let page = browser.get(&format!("{prefix}{path}")).status(200);
                let page = page.has(&["\"/ops/jobs/console.js"]).0;
                assert_eq!(page.matches("=\"/").count(), page.matches("=\"/ops/jobs/").count());
            }
        }
        browser.get(&message).has(&["href=&quot;/x&quot;"]);
        browser.get("/ops/jobs/console.css").status(200);
        browser.get("/ops/jobs").status(303).has(&["location: /ops/jobs/\r"]);
        let action = browser.get("/confirm?action=pause&group=billing").link("/action?");
        browser.request("POST", &action).has(&["location: /ops/jobs/action?"]);
    }
    for invalid in ["//elsewhere", "/\\elsewhere", "ops", "/a/..", "/\"><b>"] {
        shop.browser.with("X-Forwarded-Prefix", invalid).get("/").has(&["src=\"/console.js"]);
    }
}
