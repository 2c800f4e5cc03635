//! Reading a broker's log: retention, damage and permissions.

use std::process::Command as Process;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use waybill_broker::{Broker, Peer};
use waybill_protocol::remoting::codes::{canonical, own, request, response};
use waybill_protocol::remoting::{self, Command, CreateTopicRequestHeader};

use super::rig::{Site, broker, files, flip, offsets, send, small};
use crate::support::broker::BrokerRig;
use crate::support::process::until;

/// Serves one connection with the broker's responses. `hook` runs before each is sent.
async fn relay<F: Future<Output = Command> + Send>(
    broker: &Arc<Broker>,
    mut hook: impl FnMut(i32, Command) -> F + Send + 'static,
) -> String {
    let (listener, broker) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), broker.clone());
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let ((mut stream, _), mut read) = (listener.accept().await.unwrap(), BytesMut::new());
        while stream.read_buf(&mut read).await.is_ok_and(|bytes| bytes > 0) {
            while let Ok(Some(request)) = remoting::decode(&mut read, remoting::DEFAULT_MAX_FRAME) {
                let answer = broker.handle_boxed(&Peer::local(), request.clone()).await.unwrap();
                let answer = hook(canonical(request.code), answer).await.reply_to(&request);
                let mut frame = BytesMut::new();
                remoting::encode(&answer, &mut frame);
                let _closed = stream.write_all(&frame).await;
            }
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_backup_that_retention_overtakes_continues_with_the_newer_log() {
    let rig = BrokerRig::with(|config| {
        small(config);
        config.log_bytes_max = 4 << 20;
    })
    .await;
    let attributes = Some("+waybill.keep.unfinished=false".to_owned());
    let topic = CreateTopicRequestHeader { attributes, ..CreateTopicRequestHeader::new("t", 1) };
    let create = Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&topic);
    rig.broker.handle_boxed(&Peer::local(), create).await;
    send(&rig.broker, 15).await;
    let first = files(&rig.dir.path().join("data/log")).remove(0);
    let (site, broker, mut checks) = (Site::new(), rig.broker.clone(), 0);
    let address = relay(&rig.broker, move |code, answer| {
        checks += i32::from(code == own::CHECK_SEGMENT);
        let (broker, first) = (broker.clone(), first.clone());
        let is_first = code == own::CHECK_SEGMENT && checks == 1;
        async move {
            if is_first {
                send(&broker, 40).await;
                // The broker's own pass may be running.
                while broker.truncate_log().await.is_err() {}
                tokio::task::block_in_place(|| until("the segment is removed", || !first.exists()));
            }
            answer
        }
    })
    .await;
    site.create(&address, &[]).ok();
    site.restore("latest", "data", &[]).ok();
    let (min, next) = offsets(&site.path("data"));
    assert!((10..45).contains(&min) && next == 55, "{min} {next}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_broker_is_asked_again_and_altered_bytes_are_noticed() {
    let (site, rig, mut requests) = (Site::new(), broker("main", 1).await, 0);
    let address = relay(&rig.broker, move |code, answer| {
        requests += 1;
        std::future::ready(match code {
            _ if requests == 1 => Command::response(response::SYSTEM_BUSY, "busy"),
            own::READ_SEGMENT => answer.clone().with_body(vec![0; answer.body.len()]),
            _ => answer,
        })
    })
    .await;
    site.create(&address, &[]).fails(1, &["invalid part of the segment at 0"]);
    assert!(site.list("name").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_does_not_replace_a_good_backup() {
    let (site, rig) = (Site::new(), broker("main", 15).await);
    site.create(&rig.address, &["--name", "good"]).ok();
    let first = files(&rig.dir.path().join("data/log")).remove(0);
    flip(&first, 500_000);
    site.create(&rig.address, &["--keep", "1"])
        .fails(1, &[first.to_str().unwrap(), "is damaged", "waybill store check"]);
    assert_eq!(site.list("name"), ["good"]);
    site.verify("good").ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_super_user_can_copy_the_log() {
    let site = Site::new();
    let users = "
users:
  - {accessKey: root, secretKey: key, superUser: true}
  - {accessKey: reader, secretKey: key, permissions: [{topic: '*', actions: [SUB]}]}";
    let rig = BrokerRig::with(|config| {
        small(config);
        (config.authentication_enabled, config.authorization_enabled) = (true, true);
        config.users_file_path = site.0.file("users.yaml", users).display().to_string();
    })
    .await;
    let create = |user: &str| {
        Process::new(env!("CARGO_BIN_EXE_waybill"))
            .args(["backup", "create", "--broker", &rig.address, "--to"])
            .arg(site.path("repository"))
            .envs([("WAYBILL_ACCESS_KEY", user), ("WAYBILL_SECRET_KEY", "key")])
            .output()
            .unwrap()
    };
    site.create(&rig.address, &[]).fails(1, &["NO_PERMISSION", "super user"]);
    assert!(String::from_utf8_lossy(&create("reader").stderr).contains("NO_PERMISSION"));
    assert!(!site.path("repository").exists());
    assert!(create("root").status.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_backup_that_has_a_write_has_all_that_other_brokers_confirmed_before() {
    let site = Site::new();
    let first = broker("first", 15).await;
    let second = broker("second", 15).await;
    let brokers = [first.broker.clone(), second.broker.clone()];
    // A pipeline goes on while the first log is copied.
    let address = relay(&first.broker, move |code, answer| {
        let brokers = brokers.clone();
        async move {
            if code == own::CHECK_SEGMENT {
                for broker in &brokers {
                    send(broker, 1).await;
                }
            }
            answer
        }
    })
    .await;
    site.create(&address, &["--broker", &second.address]).ok();
    for name in ["first", "second"] {
        site.restore("latest", name, &["--log", name]).ok();
        assert_eq!(offsets(&site.path(name)), (0, 16), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_without_a_common_moment_fails_and_replaces_none() {
    let site = Site::new();
    let slow = broker("slow", 1).await;
    let other = broker("other", 1).await;
    site.create(&other.address, &["--name", "good"]).ok();
    let address = relay(&slow.broker, |code, mut answer| {
        if code == own::DESCRIBE_LOG {
            answer.body = String::from_utf8_lossy(&answer.body).replace("hasLasted", "x").into();
        }
        std::future::ready(answer)
    })
    .await;
    let made = site.create_without_retries(&address, &["--broker", &other.address, "--keep", "1"]);
    made.fails(1, &["at one moment", "no backup was made"]);
    assert_eq!(site.list("name"), ["good"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_backup_stays_while_its_replacement_is_damaged() {
    let site = Site::new();
    let main = broker("main", 1).await;
    site.create(&main.address, &["--name", "good"]).ok();
    let parts = site.path("repository/parts");
    let good = files(&parts);
    send(&main.broker, 12).await;
    // The first segment's part is written when the second segment is checked.
    let address = relay(&main.broker, move |code, answer| {
        if code == own::CHECK_SEGMENT {
            files(&parts)
                .iter()
                .filter(|part| !good.contains(part))
                .for_each(|part| flip(part, 500));
        }
        std::future::ready(answer)
    })
    .await;
    site.create(&address, &["--keep", "1"]).fails(1, &["cannot be removed", "is damaged"]);
    site.verify("good").ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_goes_down_during_a_backup_does_not_stop_the_others() {
    let site = Site::new();
    let main = broker("main", 2).await;
    let other = broker("other", 1).await;
    let mut is_down = false;
    let address = relay(&other.broker, move |code, answer| {
        is_down |= code == own::CHECK_SEGMENT;
        let refusal = Command::response(response::SERVICE_NOT_AVAILABLE, "it is stopping");
        std::future::ready(if is_down { refusal } else { answer })
    })
    .await;
    let made = site.create_without_retries(&address, &["--broker", &main.address]);
    made.fails(1, &[&format!("lacks {address}"), "it is stopping"]);
    site.restore("latest", "data", &["--log", "main"]).ok();
    assert_eq!(offsets(&site.path("data")), (0, 2));
}
