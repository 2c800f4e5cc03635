//! The reports that members cause, with a running reporter and paused time.

use std::time::Duration;

use async_trait::async_trait;
use tokio_util::sync::CancellationToken;
use waybill_ops::clock::ManualClock;
use waybill_protocol::internal::members::MemberState;
use waybill_protocol::remoting::Slots;

use super::*;
use crate::clients::{LivenessAnswer, LivenessReport, Sessions, Vouch};

#[derive(Default)]
struct Record {
    list: Arc<MemberList>,
    connection: u64,
    leases: usize,
    reports: usize,
    lists: usize,
    samples: usize,
}

#[async_trait]
impl Vouch for Mutex<Record> {
    async fn brokers(&self) -> Vec<String> {
        vec!["a".to_owned()]
    }

    async fn vouch(&self, _broker: &str, report: LivenessReport) -> LivenessAnswer {
        let mut record = self.lock();
        record.reports += 1;
        if let Some(list) = report.members {
            record.lists += 1;
            record.list = list;
        }
        LivenessAnswer { members_version: Some(record.list.version), ..Default::default() }
    }

    fn connection(&self, _broker: &str) -> u64 {
        self.lock().connection
    }

    fn slot_usage(&self, _client: &str, _group: &str) -> Option<SlotUsage> {
        self.lock().samples += 1;
        Some(SlotUsage { slots: 1, leases: self.lock().leases })
    }
}

struct Rig {
    sessions: Sessions,
    clock: Arc<ManualClock>,
    broker: Arc<Mutex<Record>>,
}

impl Rig {
    fn start() -> Self {
        let (clock, broker) = (Arc::new(ManualClock::new(0)), Arc::<Mutex<Record>>::default());
        let (other, receipts) = crate::clients::tests::sessions();
        let config = Arc::clone(&other.inner.config);
        let sessions = Sessions::new(receipts, broker.clone(), config, clock.clone());
        tokio::spawn(sessions.clone().run(CancellationToken::new()));
        Self { sessions, clock, broker }
    }

    fn receive(&self, group: &str) -> OpenReceive<'_> {
        let terms = MemberTerms { client: "c", group, subscribed: "", slots: Slots::Exact(1) };
        self.sessions.members().begin_receive(Some(ClientKind::Stateless), terms, "t")
    }

    async fn pass(&self, ms: u64) {
        for _ in 0..ms / 10 {
            self.clock.advance(10);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    fn states(&self) -> Vec<MemberState> {
        self.broker.lock().list.members.iter().map(|member| member.state).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_thousand_idle_groups_cost_one_list_and_one_sample_for_each_receive() {
    let rig = Rig::start();
    for _ in 0..5 {
        let _open: Vec<_> = (0..1_000).map(|group| rig.receive(&group.to_string())).collect();
        rig.pass(19_000).await;
    }
    assert_eq!(rig.states(), [MemberState::Receiving; 1_000]);
    let Record { reports, lists, samples, .. } = *rig.broker.lock();
    assert_eq!((reports, lists, samples), (10, 1, 5_000));
}

#[tokio::test(start_paused = true)]
async fn only_a_state_that_lasts_is_reported() {
    let rig = Rig::start();
    let receive = rig.receive("g");
    for leases in [0, 1].repeat(20) {
        drop(rig.receive("g"));
        rig.broker.lock().leases = leases;
        rig.pass(if leases == 0 { 300 } else { 200 }).await;
    }
    assert_eq!(rig.broker.lock().lists, 1);
    rig.pass(800).await;
    assert_eq!(rig.states(), [MemberState::Full]);
    rig.broker.lock().leases = 0;
    rig.pass(260).await;
    assert_eq!(rig.states(), [MemberState::Receiving]);
    drop(receive);
    rig.pass(1_010).await;
    assert_eq!(rig.states(), [MemberState::NotReceiving]);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_comes_after_the_last_receive_states_the_slots() {
    for of_group in [Slots::Unlimited, Slots::Auto, Slots::Exact(20)] {
        let rig = Rig::start();
        let members = rig.sessions.members();
        let terms = MemberTerms { client: "c", group: "g", subscribed: "", slots: of_group };
        drop(members.begin_receive(Some(ClientKind::Session), terms, "t"));
        members.join(ClientKind::Session, MemberTerms { slots: Slots::Exact(8), ..terms });
        rig.broker.lock().leases = 8;
        rig.pass(1_010).await;
        assert_eq!(rig.states(), [MemberState::Full], "{of_group}");
        assert_eq!(rig.broker.lock().list.members[0].slots, Some(8), "{of_group}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_broker_that_has_lost_the_list_gets_it_again() {
    let rig = Rig::start();
    let _open = rig.receive("g");
    rig.pass(1_000).await;
    for (connection, within_ms) in [(2, 300), (2, 10_100)] {
        *rig.broker.lock() = Record { connection, ..Record::default() };
        rig.pass(within_ms).await;
        assert_eq!(rig.states(), [MemberState::Receiving]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stateless_member_leaves_a_minute_after_its_last_call() {
    let rig = Rig::start();
    drop(rig.receive("g"));
    rig.pass(50_000).await;
    rig.sessions.members().record_call("c", "g");
    rig.pass(59_000).await;
    assert_eq!(rig.states(), [MemberState::NotReceiving]);
    rig.pass(2_000).await;
    assert_eq!(rig.states(), []);
}
