//! A command acts only on the server that was named, and so does a job of `waybill work`.

use std::process::Stdio;

use super::Shell;
use crate::support::process::{Dir, PROGRAM, Standalone, program, until};

/// Returns a loopback address on which the usual ports are this test's own.
fn own_host() -> String {
    let [a, b, c] = [(); 3].map(|()| rand::random_range(2..=254_u8));
    format!("127.{a}.{b}.{c}")
}

fn stored(server: &Standalone) -> String {
    server.admin(&["message", "peek", "--topic", "t", "--raw"]).out
}

#[test]
fn an_endpoint_leads_to_no_broker_that_names_another() {
    let (host, dirs) = (own_host(), [Dir::new(), Dir::new()]);
    let usual = Standalone::start_again(&format!("{host}:10911"), dirs[0].path());
    let other = Standalone::start_at(&format!("{host}:0"), dirs[1].path());
    usual.client(&["message", "send", "--topic", "t", "--body", "precious"]).ok();
    let shell = Shell(vec![("WAYBILL_ENDPOINT", other.endpoint.clone())]);
    shell.run("message send --topic t --body test").ok();
    shell.run("topic purge t").fails(2, &[&other.endpoint, "no broker", "--cluster"]);
    assert_eq!(stored(&usual).trim(), "precious");

    let (_, port) = usual.endpoint.rsplit_once(':').unwrap();
    let own = shell.with("WAYBILL_ENDPOINT", &format!("{host}:{port}"));
    assert_eq!(own.json("topic purge t")["messages"], 1);
}

#[test]
fn a_broker_on_another_port_has_no_endpoint_while_the_usual_one_is_closed() {
    let dir = Dir::new();
    let config = dir.file("broker.yaml", "clientEndpoint: ''").display().to_string();
    let free = format!("{}:0", own_host());
    let server = Standalone::start_at_with(&free, dir.path(), &["--broker-config", &config]);
    let shell = Shell(vec![("WAYBILL_CLUSTER", server.broker.clone())]);
    shell.run("message send --topic t --body x").fails(2, &["names no endpoint", "--endpoint"]);
    assert!(shell.json("context show")["endpoint"].is_null());
    shell.run("topic list").ok();
}

#[test]
fn a_job_connects_as_its_worker_does() {
    let dirs = [Dir::new(), Dir::new()];
    let (server, ca) = super::contexts::guarded(&dirs[0]);
    let stranger = Standalone::start(dirs[1].path(), &[]);
    let (shell, _) = super::contexts::at_home(&dirs[0]);
    let reach = format!("--cluster {} --tls-ca {ca} --access-key root", server.broker);
    shell.feed(&format!("context create own {reach}"), "p#ss: 1\n").ok();
    shell.run(&format!("context create stranger --cluster {} --use", stranger.broker)).ok();
    let forgotten = shell.with("WAYBILL_ENDPOINT", &stranger.endpoint);
    let with_keys = shell.with("WAYBILL_ACCESS_KEY", "root").with("WAYBILL_SECRET_KEY", "p#ss: 1");
    let options = format!("--endpoint {} --tls-ca tls.crt", server.endpoint);
    for (topic, shell, options) in
        [("a", &forgotten, "--context own"), ("b", &with_keys, options.as_str())]
    {
        shell.run(&format!("--context own message send --topic {topic} --body {topic}")).ok();
        let mut worker = program()
            .args(format!("work --topic {topic} --group g {options} -- sh -c").split(' '))
            .args([
                r#"dir=$PWD; cd /; "$0" message send --topic t; echo $? >"$dir/$1""#,
                PROGRAM,
                topic,
            ])
            .envs(shell.0.iter().cloned())
            .current_dir(dirs[0].path())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let code = || std::fs::read_to_string(dirs[0].path().join(topic)).unwrap_or_default();
        until("the job ends", || !code().is_empty());
        worker.kill().and_then(|()| worker.wait()).unwrap();
        assert_eq!((code().as_str(), stored(&stranger).as_str()), ("0\n", ""), "{options}");
    }
    assert_eq!(shell.run("--context own message peek --topic t --raw").ok().out, "a\nb\n");
    assert!(shell.with("WAYBILL_CONTEXT", "-").json("context show")["context"].is_null());
}
