//! WAYBILL_NAMESPACE: a name means one queue, whatever else exists and wherever a command goes.

use super::Shell;
use crate::support::process::{Dir, Standalone};

#[test]
fn no_command_of_a_namespace_touches_the_queue_of_that_name_outside_it() {
    let dir = Dir::new();
    let server = Standalone::start(dir.path(), &["--flush", "async"]);
    let production = Shell(vec![("WAYBILL_CLUSTER", server.broker.clone())]);
    let staging = production.with("WAYBILL_NAMESPACE", "staging");
    let at_endpoint = Shell(vec![("WAYBILL_ENDPOINT", server.endpoint.clone())]);
    production.run("job send --queue videos --body real").ok();

    staging.run("queue delete videos").fails(1, &["staging%videos does not exist"]);
    let pod = production.with("WAYBILL_QUEUE", "staging%mails");
    pod.run("queue delete videos").fails(1, &["staging%videos does not exist"]);
    staging.run("topic delete videos").fails(1, &["staging%videos"]);
    staging.run("message peek --topic %DLQ%videos").fails(1, &["%DLQ%staging%videos"]);
    at_endpoint.with("WAYBILL_NAMESPACE", "staging").run("job send --queue videos --body a").ok();
    staging.run("job send --queue staging%videos --body b").ok();
    let worked = staging.run("work --topic videos --group videos --max-jobs 2 -- cat").ok();
    assert!(["ab", "ba"].contains(&worked.out.as_str()), "{}", worked.out);
    let listed = staging.json("queue list");
    assert!(listed[0]["name"] == "staging%videos" && listed[1].is_null(), "{listed}");
    staging.run(&format!("queue delete videos --broker {}", server.broker)).ok();

    let listed = production.json("queue list");
    assert!(listed[0]["name"] == "videos" && listed[1].is_null(), "{listed}");
    assert_eq!(listed[0]["counts"]["waiting"], 1);
    let misnamed = production.with("WAYBILL_NAMESPACE", "my.shop");
    misnamed.run("job send --queue videos --body x").fails(2, &["WAYBILL_NAMESPACE is invalid"]);
}
