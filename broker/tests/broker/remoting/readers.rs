//! Several readers with one group name: only a consumer that follows its group skips messages.

use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::codes::response::{PULL_OFFSET_MOVED, SUCCESS};

use super::{Client, command, pull, rig_with, summary};
use crate::support::Rig;

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// A lite pull consumer that subscribes to the topic.
    Subscribed,
    /// A pull consumer after its first heartbeat.
    Registered,
    /// A lite pull consumer before its first heartbeat.
    Unregistered,
}

const KINDS: [Kind; 3] = [Kind::Subscribed, Kind::Registered, Kind::Unregistered];

struct Reader {
    client: Client,
    flags: &'static str,
}

impl Reader {
    async fn start(rig: &Rig, connection: u64, kind: Kind) -> Self {
        let client = match kind {
            Kind::Unregistered => Client::connect(rig, connection),
            _ => Client::join_as(rig, connection, "CONSUME_ACTIVELY", "CLUSTERING").await,
        };
        Self { client, flags: if matches!(kind, Kind::Registered) { "4" } else { "20" } }
    }

    async fn pull_two(&self, offset: u64) -> (i32, Vec<i64>, u64) {
        let fields = [("sysFlag", self.flags), ("subscription", "*"), ("maxMsgNums", "2")];
        summary(&self.client.call(pull(offset, &fields)).await)
    }
}

#[tokio::test]
async fn no_commit_of_another_reader_makes_a_pull_consumer_skip() {
    for kind in KINDS {
        for (other, is_oneway) in KINDS.into_iter().flat_map(|it| [(it, true), (it, false)]) {
            let rig = rig_with(8).await;
            let slow = Reader::start(&rig, 1, kind).await;
            let quick = Reader::start(&rig, 2, other).await.client;
            for (offset, commits) in [(0, &[][..]), (2, &["8"]), (4, &["7"]), (6, &["1", "8"])] {
                for commit in commits {
                    match is_oneway {
                        true => quick.commit_oneway(commit).await,
                        false => quick.commit(commit).await,
                    }
                }
                let read = slow.pull_two(offset as u64).await.1;
                assert_eq!(read, [offset, offset + 1], "{kind:?}, {other:?}, {is_oneway}");
            }
        }
    }
}

#[tokio::test]
async fn a_reader_starts_at_the_position_that_it_was_given() {
    for kind in KINDS {
        let rig = rig_with(6).await;
        let (push, reader) = (Client::join(&rig, 1).await, Reader::start(&rig, 2, kind).await);
        push.pull(0).await;
        assert_eq!(reader.client.position().await, 0);
        push.commit_oneway("6").await;
        assert_eq!(reader.pull_two(0).await.1, [0, 1], "{kind:?}");
    }
}

#[tokio::test]
async fn only_a_subscriber_that_does_not_seek_shares_messages_with_leases() {
    for (kind, expected) in KINDS.into_iter().zip([[1, 3], [1, 2], [1, 2]]) {
        let rig = rig_with(7).await;
        let leased = rig.pop("g", "t", 5, 1_000).await;
        for done in [0, 2, 4] {
            rig.ack("g", "t", &leased[done].handle).await;
        }
        rig.clock.advance(1_000);
        let reader = Reader::start(&rig, 1, kind).await;
        let (_, read, next) = reader.pull_two(reader.client.position().await).await;
        assert_eq!(read, expected, "{kind:?}");
        let shares = matches!(kind, Kind::Subscribed);
        assert_eq!(reader.pull_two(next).await.1, if shares { [5, 6] } else { [3, 4] });
        for offset in [0, 2, 4] {
            assert_eq!(reader.pull_two(offset as u64).await.1, [offset, offset + 1], "{kind:?}");
        }
    }
}

#[tokio::test]
async fn a_pull_in_the_middle_does_not_start_the_group_there() {
    let rig = rig_with(3).await;
    assert_eq!(Reader::start(&rig, 1, Kind::Unregistered).await.pull_two(2).await.1, [2]);
    assert_eq!(Client::join(&rig, 2).await.position().await, 0);
}

#[tokio::test]
async fn a_broadcasting_consumer_that_reconnects_is_not_taken_for_its_neighbour() {
    let rig = rig_with(2).await;
    Client::join(&rig, 1).await.commit_oneway("2").await;
    Client::join_as(&rig, 2, "CONSUME_PASSIVELY", "BROADCASTING").await;
    assert_eq!(Client::connect(&rig, 3).pull(0).await, (SUCCESS, vec![0, 1], 2));
}

#[tokio::test]
async fn every_reader_follows_an_explicit_reset() {
    for kind in KINDS {
        let rig = rig_with(6).await;
        let reader = Reader::start(&rig, 1, kind).await;
        reader.pull_two(0).await;
        let fields = [("timestamp", "-1"), ("isForce", "true"), ("offset", "5")];
        rig.ok(command(request::INVOKE_BROKER_TO_RESET_OFFSET, &fields)).await;
        assert_eq!(reader.pull_two(2).await, (PULL_OFFSET_MOVED, vec![], 5), "{kind:?}");
    }
}

#[tokio::test]
async fn a_restart_does_not_turn_a_commit_into_a_skip() {
    let rig = rig_with(6).await;
    Reader::start(&rig, 1, Kind::Registered).await.pull_two(0).await;
    for offset in ["6", "5"] {
        Client::connect(&rig, 2).commit(offset).await;
    }
    let rig = rig.reopen();
    assert_eq!(Reader::start(&rig, 3, Kind::Unregistered).await.pull_two(2).await.1, [2, 3]);
}
