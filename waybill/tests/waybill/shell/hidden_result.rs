//! A result that the user may not read does not pass for an empty one.

use super::Shell;
use crate::support::process::{Dir, Standalone};

const USERS: &str = "users:
- {accessKey: admin, secretKey: s, superUser: true}
- {accessKey: sender, secretKey: s, permissions: [{topic: t, actions: [PUB]}]}
";

#[test]
fn a_sender_is_told_that_the_result_is_hidden() {
    let dir = Dir::new();
    let users = dir.file("users.yaml", USERS);
    let keys = "authenticationEnabled: true\nauthorizationEnabled: true";
    let file = dir.file("s.yaml", &format!("{keys}\nusersFilePath: {}\n", users.display()));
    let waybill = Standalone::start(dir.path(), &["--sidecar-config", file.to_str().unwrap()]);
    let shell = Shell(vec![("WAYBILL_ENDPOINT", waybill.endpoint.clone())]);
    let user = |name| shell.with("WAYBILL_ACCESS_KEY", name).with("WAYBILL_SECRET_KEY", "s");
    let (admin, sender) = (user("admin"), user("sender"));
    admin.run(&format!("group create g --results on --broker {}", waybill.broker)).ok();
    admin.run("message send --topic t --key k --tag resize --body x").ok();
    admin.run("message receive --topic t --group g --ack").ok();
    let status = "message status --topic t --group g --key k --wait";
    for (user, is_hidden) in [(sender, true), (admin, false)] {
        assert_eq!(user.run(&format!("{status} --raw")).ok().err.contains("hidden"), is_hidden);
        assert_eq!(user.json(status)["tag"], "resize");
        assert_eq!(user.json(status).get("detailsHidden").is_some(), is_hidden);
    }
}
