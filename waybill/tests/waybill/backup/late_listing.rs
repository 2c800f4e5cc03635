//! A bucket that lists a new object only after a while.

use std::time::Duration;

use waybill_store::MemoryObjects;

use super::rig::broker;
use crate::support::process::{Dir, run};

#[path = "../../../../broker/tests/broker/support/s3.rs"]
#[allow(dead_code, unreachable_pub, reason = "the broker's tests use the rest")]
mod s3;

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_and_a_probe_wait_for_the_listing() {
    let (source, dir) = (broker("broker-a", 3).await, Dir::new());
    let server = s3::S3Server::start(MemoryObjects::default());
    *server.listing_delay.lock() = Duration::from_millis(300);
    s3::write_keys(dir.path(), "tester");
    let endpoint = server.endpoint();
    let bucket =
        ["--bucket-endpoint", &endpoint, "--bucket-credentials", dir.path().to_str().unwrap()];
    let in_bucket = |words: &[&str]| run(&[words, &bucket].concat()).ok().out;

    assert!(in_bucket(&["store", "probe", "s3://bucket"]).contains("can hold a log and backups"));
    assert_eq!(server.objects.names(""), [""; 0]);
    let to = ["--to", "s3://bucket", "--name", "first", "--keep", "1"];
    in_bucket(&[&["backup", "create", "--broker", &source.address][..], &to].concat());
    assert!(in_bucket(&["backup", "list", "--from", "s3://bucket"]).contains("first"));
    in_bucket(&["backup", "verify", "first", "--from", "s3://bucket"]);
}
