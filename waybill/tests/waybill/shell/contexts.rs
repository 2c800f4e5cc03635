//! Contexts: their file, their keys and TLS, and what overrides them.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use super::Shell;
use crate::support::process::{Dir, Standalone};

pub(super) fn at_home(dir: &Dir) -> (Shell, PathBuf) {
    let file = dir.path().join("settings/contexts.yaml");
    (Shell(vec![("WAYBILL_CONTEXTS_FILE", file.display().to_string())]), file)
}

/// Starts a server that needs keys and has a certificate. Returns it with the certificate's path.
pub(super) fn guarded(dir: &Dir) -> (Standalone, String) {
    let file = |name, text: &str| dir.file(name, text).display().to_string();
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let certificate = file("tls.crt", &made.cert.pem());
    let key = file("tls.key", &made.signing_key.serialize_pem());
    let users = file(
        "users.yaml",
        "users:\n- {accessKey: root, secretKey: 'p#ss: 1', superUser: true}\n\
         - {accessKey: app, secretKey: s, permissions: [{topic: t, actions: [PUB, SUB]}]}\n",
    );
    let broker = format!(
        "tlsServerMode: enforcing\ntlsServerCertPath: {certificate}\ntlsServerKeyPath: {key}\n"
    );
    let sidecar = format!(
        "authenticationEnabled: true\nauthorizationEnabled: true\nusersFilePath: {users}\n\
         tlsCertPath: {certificate}\ntlsKeyPath: {key}\nbackendRequestTimeoutMillis: 60000\n"
    );
    let (broker, sidecar) = (file("broker.yaml", &broker), file("sidecar.yaml", &sidecar));
    let options = ["--flush", "async", "--broker-config", &broker, "--sidecar-config", &sidecar];
    (Standalone::start(dir.path(), &options), certificate)
}

#[test]
fn a_context_gives_every_command_its_address_keys_and_tls() {
    let dir = Dir::new();
    let ((shell, _), (server, ca)) = (at_home(&dir), guarded(&dir));
    let reach = format!("--cluster {} --tls-ca {ca}", server.broker);
    shell.feed(&format!("context create prod {reach} --access-key root --use"), "p#ss: 1\n").ok();
    shell.feed(&format!("context create app {reach} --access-key app"), "s").ok();
    shell.run("topic create t").ok();
    shell.run("--context app message send --topic t --body hello").ok();
    assert!(shell.run("message peek --topic t --context app").ok().out.contains("hello"));
    shell.with("WAYBILL_CONTEXT", "app").run("topic create u").fails(1, &["NO_PERMISSION"]);
    assert_eq!(shell.json("context show")["endpoint"], server.endpoint);
    assert_eq!(shell.json("bench send --topic b --count 20 --warmup 0s")["messages"], 20);
    shell.run("bench leases --topic b2 --messages 4 --warmup 0s --duration 50ms").ok();

    // The endpoint also accepts plain text, so only a wrong authority shows that TLS is used.
    let other = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let other = dir.file("other.crt", &other.cert.pem()).display().to_string();
    let send = format!("bench send --endpoint {} --tls-ca {other}", server.endpoint);
    shell.run(&send).fails(69, &["certificate"]);

    // The current context is not applied to a server that the command names.
    let named = format!("topic list --broker {}", server.broker);
    shell.run(&named).fails(69, &["--tls"]);
    shell.run(&format!("{named} --tls")).fails(1, &["NO_PERMISSION"]);
    shell.run(&format!("{named} --context prod")).ok();

    let variables = Shell(vec![("WAYBILL_CLUSTER", server.broker.clone()), ("WAYBILL_TLS_CA", ca)]);
    let variables = variables.with("WAYBILL_ACCESS_KEY", "app").with("WAYBILL_SECRET_KEY", "s");
    variables.run("message send --topic t --body again").ok();
    // The option wins over all variables.
    let both = Shell([shell.0, variables.0].concat()).with("WAYBILL_CLUSTER", "invalid");
    both.run("topic create u --context prod").ok();
    both.run("topic list").fails(2, &["WAYBILL_CLUSTER is invalid"]);
}

#[test]
fn the_file_is_private_and_its_secrets_are_never_shown() {
    let dir = Dir::new();
    let (shell, file) = at_home(&dir);
    let create = "context create prod --cluster 127.0.0.1:1 --access-key me";
    shell.run(create).fails(2, &["no secret key"]);
    shell.feed(create, "0123hidden\r\n").ok();
    shell.feed(create, "other").fails(1, &["exists", "context update"]);
    shell.run("context update prod --tls --use").ok();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let saved = std::fs::read_to_string(&file).unwrap();
    assert!(saved.contains("\"0123hidden\"\n"), "{saved}");
    let listed = shell.json("context list");
    assert_eq!((&listed[0]["current"], &listed[0]["tls"]), (&true.into(), &true.into()));
    assert!(!(listed.to_string() + &shell.run("context list").ok().out).contains("hidden"));
    shell.run("topic list --context prd").fails(2, &["no context prd"]);
    shell.run("completion bash --context prod").fails(2, &["do not apply"]);

    std::fs::write(&file, saved.replace("secretKey: ", "secretKey: [")).unwrap();
    let broken = shell.run("context list");
    broken.fails(64, &["contexts.yaml line"]);
    assert!(!broken.err.contains("hidden"), "{}", broken.err);
    std::fs::write(&file, saved.replace("current: prod", "current: Prod")).unwrap();
    shell.run("context list").fails(64, &["current: no context has this name"]);
    std::fs::write(&file, saved).unwrap();
    std::fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    shell.run("topic list").fails(64, &["chmod 600"]);
    std::fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    shell.run("context delete prod").ok();
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "contexts: {}\n");
}
