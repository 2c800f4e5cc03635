//! Tests that sessions and the receipt manager agree on which clients are present.

use async_trait::async_trait;
use waybill_ops::clock::ManualClock;
use waybill_protocol::handle::ReceiptHandle;

use super::*;
use crate::receipts::{
    Change, ChangeError, Changer, ChannelKind, Holder, Mode, Policy, ReceivedLease,
};

struct IdleBackend;

#[async_trait]
impl Vouch for IdleBackend {
    async fn vouch(&self, _words: LivenessReport) -> LivenessAnswer {
        LivenessAnswer::default()
    }
}

#[async_trait]
impl Changer for IdleBackend {
    async fn change_invisible(
        &self,
        _group: &Arc<str>,
        _topic: &Arc<str>,
        _changes: Vec<Change>,
    ) -> Vec<Result<ReceiptHandle, ChangeError>> {
        std::future::pending().await
    }

    async fn retry_delay_ms(
        &self,
        _group: &Arc<str>,
        _topic: &Arc<str>,
        _times: i32,
    ) -> Option<i64> {
        None
    }
}

fn profile() -> Profile {
    Profile::new(Some("g".into()), Arc::default(), Arc::default())
}

/// Records liveness reports.
struct RecordingVoucher(mpsc::UnboundedSender<LivenessReport>);

#[async_trait]
impl Vouch for RecordingVoucher {
    async fn vouch(&self, report: LivenessReport) -> LivenessAnswer {
        let _closed = self.0.send(report);
        LivenessAnswer::default()
    }
}

fn sessions() -> (Sessions, Receipts) {
    sessions_with(Arc::new(IdleBackend))
}

fn sessions_with(vouch: Arc<dyn Vouch>) -> (Sessions, Receipts) {
    let receipts =
        Receipts::start(Policy::default(), Arc::new(IdleBackend), CancellationToken::new());
    let config = Arc::new(Live::fixed(Config::default()));
    let clock = Arc::new(ManualClock::default());
    (Sessions::new(receipts.clone(), vouch, config, clock), receipts)
}

/// Returns whether a new message would be tracked for the client rather than released.
fn is_served(receipts: &Receipts, offset: i64) -> bool {
    let handle =
        format!("{offset} 1700000000000 60000 0 0 broker-a 0 {offset}").parse().expect("a handle");
    let message =
        ReceivedLease { handle, message_id: String::new(), reconsume_times: 0, mode: Mode::Renew };
    let holder = Holder { client: "c", group: "g", topic: "t" };
    !receipts.register(holder, ChannelKind::Grpc, vec![message]).client_gone
}

#[tokio::test]
async fn a_returning_client_is_served_again() {
    let (sessions, receipts) = sessions();
    let (sender, _commands) = mpsc::channel(1);
    sessions.register("c", profile(), 1, sender.clone()).expect("room");
    assert!(is_served(&receipts, 1));
    assert!(sessions.terminate("c"));
    assert!(!is_served(&receipts, 2), "the client has left");
    sessions.register("c", profile(), 2, sender).expect("room");
    assert!(is_served(&receipts, 3));
    assert!(sessions.terminate("c"));
    assert!(!is_served(&receipts, 4));
    sessions.adopt("c", profile()).expect("room");
    assert!(is_served(&receipts, 5), "also without settings");
}

#[tokio::test]
async fn a_present_client_is_never_treated_as_lost() {
    let (sessions, receipts) = sessions();
    let (sender, _commands) = mpsc::channel(1);
    sessions.register("c", profile(), 1, sender).expect("room");
    // Simulate a return between the registry check and the release.
    receipts.client_lost("c", None);
    assert!(!is_served(&receipts, 1));
    sessions.restore_if_present("c");
    assert!(is_served(&receipts, 2));
}

#[tokio::test(start_paused = true)]
async fn a_call_in_flight_at_termination_does_not_revive_the_client() {
    let (report, mut told) = mpsc::unbounded_channel();
    let (sessions, _receipts) = sessions_with(Arc::new(RecordingVoucher(report)));
    let (sender, _commands) = mpsc::channel(1);
    let run = sessions.clone();
    tokio::spawn(async move { run.run(CancellationToken::new()).await });
    sessions.register("c", profile(), 1, sender).expect("room");
    assert_eq!(told.recv().await.expect("words").alive, ["c"]);
    assert!(sessions.terminate("c"));
    // For example a heartbeat that another task of the client had already sent.
    assert!(!sessions.record_unconfigured("c", "g", None));
    let report = told.recv().await.expect("words");
    assert_eq!((report.alive, report.left), (vec![], vec!["c".to_owned()]));
    // The next full report lists all present clients.
    sessions.record_unconfigured("stranger", "g", None);
    assert_eq!(told.recv().await.expect("words").alive, ["stranger"]);
    assert!(sessions.terminate("stranger"), "brokers must not consider the client present");
    assert_eq!(told.recv().await.expect("words").left, ["stranger"]);
    assert!(!sessions.terminate("nobody"));
}

#[tokio::test(start_paused = true)]
async fn a_forward_clock_step_expires_no_client() {
    let receipts =
        Receipts::start(Policy::default(), Arc::new(IdleBackend), CancellationToken::new());
    let clock = Arc::new(ManualClock::default());
    let config = Arc::new(Live::fixed(Config::default()));
    let sessions = Sessions::new(receipts.clone(), Arc::new(IdleBackend), config, clock.clone());
    let (sender, _commands) = mpsc::channel(1);
    sessions.register("c", profile(), 1, sender).expect("room");
    let stop = CancellationToken::new();
    let running = tokio::spawn(sessions.clone().run(stop.clone()));
    // Stay half a second out of phase with the scans, which run every second.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let second = async || {
        clock.advance(1_000);
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    for _ in 0..100 {
        second().await;
    }
    clock.advance(3_600_000);
    for _ in 0..19 {
        second().await;
    }
    assert_eq!(sessions.len(), 1, "the client was idle for 119 seconds, not for an hour");
    for _ in 0..3 {
        second().await;
    }
    assert!(sessions.is_empty());
    stop.cancel();
    running.await.expect("it ends");
}

#[tokio::test]
async fn a_client_id_gives_no_access_to_the_leases_of_another_group() {
    let (sessions, receipts) = sessions();
    sessions.adopt("known", profile()).expect("capacity");
    sessions.record_unconfigured("new", "g", None);
    let offers = [("known", "other", 0), ("new", "other", 0), ("known", "g", 1), ("new", "g", 2)];
    for (client, group, tracked) in offers {
        sessions.adopt_leases(vec![AdoptableLease {
            client: client.into(),
            group: group.into(),
            handle: format!("0 77 60000 0 0 broker 0 {tracked}"),
            left_ms: 60_000,
            ..AdoptableLease::default()
        }]);
        assert_eq!(receipts.stats().tracked, tracked, "{client} in {group}");
    }
}

#[tokio::test]
async fn a_client_that_dies_before_it_sends_settings_is_reported() {
    let (report, mut told) = mpsc::unbounded_channel();
    let (_, receipts) = sessions();
    let (clock, config) =
        (Arc::new(ManualClock::default()), Arc::new(Live::fixed(Config::default())));
    let sessions =
        Sessions::new(receipts.clone(), Arc::new(RecordingVoucher(report)), config, clock.clone());
    let (closed, open) = (Arc::new(Link::default()), Arc::default());
    sessions.record_unconfigured("c", "g", Some(&closed));
    sessions.record_unconfigured("busy", "g", Some(&open));
    closed.mark_closed_by_peer();
    clock.advance(limits::STREAMLESS_GRACE_MS);
    sessions.sweep().await;
    assert_eq!(told.try_recv().expect("a report").gone, ["c"]);
    assert!(!is_served(&receipts, 1));
    sessions.record_unconfigured("c", "g", None);
    assert!(is_served(&receipts, 2), "the client was only disconnected");
}
