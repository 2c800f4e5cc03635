//! For every initiator of lease changes, 1,000 messages take as few requests as the limit allows.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::Semaphore;
use tokio_util::sync::{CancellationToken, DropGuard};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::request;
use waybill_sidecar::backend::{MessageService, PoppedMessage, Transport, TransportError};
use waybill_sidecar::receipts::{Holder, Mode, Policy, Receipts, ReceivedLease, RenewalRule};

use super::rig::{BrokerRig, introduce, pop_of, pop_request, send, send_to, take, take_of, until};

const COUNT: usize = 1_000;
const MOST: usize = 256;
/// ceil(1000 / 256)
const REQUESTS: u64 = 4;
const HOLDER: Holder<'_> = Holder { client: "c", group: "g", topic: "t" };

struct World {
    rig: BrokerRig,
    service: MessageService,
    receipts: Receipts,
    _stops: DropGuard,
}

impl World {
    async fn start() -> Self {
        let rig = BrokerRig::start().await;
        let service = rig.service(rig.remote(), |config| {
            config.enable_batch_change_invisible_time = true;
            config.batch_change_invisible_time_max_num = MOST as i64;
        });
        let stop = CancellationToken::new();
        let policy = Policy { max_batch: MOST, ..Policy::default() };
        let receipts = Receipts::start(policy, Arc::new(service.clone()), stop.clone());
        Self { rig, service, receipts, _stops: stop.drop_guard() }
    }

    /// Leases the messages to a client and has the sidecar track them.
    async fn leased(invisible_ms: i64) -> Self {
        let world = Self::start().await;
        // Create the group first, with one consumed message. Only later requests are counted.
        let mut first = pop_request("c", invisible_ms);
        first.poll_ms = 0;
        send(&world.service, 1).await;
        let early = world.service.pop(first).await.expect("a pop").messages;
        world.service.ack(early.into_iter().map(lease).collect()).await;
        send(&world.service, COUNT).await;
        let taken = take(&world.service, "c", COUNT, invisible_ms).await;
        let received = taken.into_iter().map(|message| ReceivedLease {
            handle: message.handle,
            message_id: message.message_id,
            reconsume_times: message.message.reconsume_times,
            mode: Mode::Renew,
        });
        let registered =
            world.receipts.register(HOLDER, RenewalRule::Configured, received.collect());
        assert_eq!(registered.tracked, COUNT);
        assert_eq!(world.rig.changes(), (0, 0));
        world
    }
}

fn lease(message: PoppedMessage) -> waybill_sidecar::backend::LeaseRef {
    waybill_sidecar::backend::LeaseRef {
        group: "g".into(),
        topic: "t".into(),
        handle: message.handle,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_of_a_lost_client_are_released_in_batches() {
    let world = World::leased(600_000).await;
    world.receipts.client_lost("c", None);
    until("all leases are released", || world.receipts.stats().tracked == 0).await;
    assert_eq!(world.rig.changes(), (0, REQUESTS));
    let again = take(&world.service, "d", COUNT, 600_000).await;
    assert!(
        again.iter().all(|message| message.message.reconsume_times == 1),
        "the deliveries are counted"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn undelivered_messages_are_released_in_batches() {
    let world = World::start().await;
    send(&world.service, 1).await;
    let early = take(&world.service, "c", 1, 600_000).await;
    world.service.ack(early.into_iter().map(lease).collect()).await;
    send(&world.service, COUNT).await;
    let taken = take(&world.service, "c", COUNT, 600_000).await;
    // The client does not ask for renewal, so the sidecar tracks no receipts.
    let handles = taken.into_iter().map(|message| message.handle).collect();
    world.receipts.release_undelivered(HOLDER, RenewalRule::Configured, handles);
    until("all is returned", || world.receipts.stats().tracked == 0).await;
    assert_eq!(world.rig.changes(), (0, REQUESTS));
    let again = take(&world.service, "d", COUNT, 600_000).await;
    assert!(
        again.iter().all(|message| message.message.reconsume_times == 0),
        "the deliveries are not counted"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn due_leases_are_renewed_in_batches() {
    let world = World::leased(10_000).await;
    until("half of the lease is over, and all is renewed", || world.rig.changes().1 >= REQUESTS)
        .await;
    until("no request is under way", || world.receipts.stats().in_flight == 0).await;
    assert_eq!(world.rig.changes(), (0, REQUESTS));
    assert_eq!(world.receipts.stats().tracked, COUNT as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn releases_are_batched_by_topic_and_group() {
    const OF_EACH: usize = 500;
    let world = World::start().await;
    let topics = ["t1", "t2", "t3", "t4"];
    let groups = ["g1", "g2"];
    for topic in topics {
        introduce(&world.service, &groups, topic).await;
        send_to(&world.service, topic, OF_EACH, "body").await;
    }
    let targets: Vec<_> =
        groups.iter().flat_map(|group| topics.map(|topic| (*group, topic))).collect();
    let mut leased = Vec::new();
    for target in &targets {
        leased.push(
            take_of(&world.service, pop_of("c", *target, 600_000), OF_EACH).await.into_iter(),
        );
    }
    // A client receives from its topics in rotation.
    while leased.iter().any(|messages| messages.len() > 0) {
        for ((group, topic), messages) in targets.iter().zip(&mut leased) {
            let received = messages.by_ref().take(32).map(|message| ReceivedLease {
                handle: message.handle,
                message_id: message.message_id,
                reconsume_times: 0,
                mode: Mode::Renew,
            });
            let holder = Holder { client: "c", group, topic };
            let registered =
                world.receipts.register(holder, RenewalRule::Configured, received.collect());
            assert!(registered.refused.is_empty());
        }
    }
    assert_eq!(world.receipts.stats().tracked, 8 * OF_EACH as u64);
    world.receipts.client_lost("c", None);
    until("all is returned", || world.receipts.stats().tracked == 0).await;
    assert_eq!(world.rig.changes(), (0, 8 * OF_EACH.div_ceil(MOST) as u64));
}

/// A transport that delays pop responses and lease changes until it is opened.
struct DelayingTransport {
    to: Arc<dyn Transport>,
    answers: Semaphore,
    changes: Semaphore,
    /// One permit per pop's response that has arrived, and per change that waits.
    came: Semaphore,
}

#[async_trait]
impl Transport for DelayingTransport {
    async fn call(
        &self,
        address: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<Command, TransportError> {
        let pop = request.code == request::POP_MESSAGE;
        if request.code == request::BATCH_CHANGE_MESSAGE_INVISIBLETIME {
            self.came.add_permits(1);
            self.changes.acquire().await.expect("open").forget();
        }
        let answer = self.to.call(address, request, timeout).await;
        if pop {
            self.came.add_permits(1);
            self.answers.acquire().await.expect("open").forget();
        }
        answer
    }

    async fn oneway(
        &self,
        address: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<(), TransportError> {
        self.to.oneway(address, request, timeout).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_abandoned_pops_are_released_in_batches() {
    let rig = BrokerRig::start().await;
    let [changes, came] = [0; 2].map(Semaphore::new);
    let late =
        Arc::new(DelayingTransport { to: rig.remote(), answers: Semaphore::new(1), changes, came });
    let service = rig.service(late.clone(), |config| {
        config.enable_batch_change_invisible_time = true;
        config.batch_change_invisible_time_max_num = MOST as i64;
    });
    let policy = Policy { max_batch: MOST, max_requests_per_broker: 4, ..Policy::default() };
    let receipts = Receipts::start(policy, Arc::new(service.clone()), CancellationToken::new());
    send(&service, 1).await;
    let early = take(&service, "c", 1, 600_000).await;
    service.ack(early.into_iter().map(lease).collect()).await;
    late.came.acquire().await.expect("open").forget();
    send(&service, COUNT).await;
    let pops = COUNT.div_ceil(32);
    let given_up: Vec<_> = (0..pops)
        .map(|_| {
            let service = service.clone();
            tokio::spawn(async move { service.pop(pop_request("c", 600_000)).await })
        })
        .collect();
    late.came.acquire_many(pops as u32).await.expect("open").forget();
    for pop in given_up {
        pop.abort();
        assert!(pop.await.is_err(), "nobody waits any more");
    }
    // The first four requests start at once, with one pop's messages each. The rest accumulate.
    const GATHERED: usize = COUNT - 4 * 32;
    for _ in 0..4 {
        late.answers.add_permits(1);
        late.came.acquire().await.expect("open").forget();
    }
    late.answers.add_permits(10_000);
    until("all others have gathered", || receipts.stats().tracked as usize == COUNT).await;
    late.changes.add_permits(10_000);
    let again = take(&service, "d", COUNT, 600_000).await;
    assert!(again.iter().all(|message| message.message.reconsume_times == 0), "nobody had them");
    // One of the first four may be the pop that returned fewer than 32.
    let gathered = GATHERED.div_ceil(MOST) as u64;
    let (single, batches) = rig.changes();
    assert_eq!((single, batches), (0, 4 + gathered));
}
