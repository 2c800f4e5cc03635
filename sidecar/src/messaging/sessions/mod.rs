//! Workers that prove their life with a stream, and make their calls through any sidecar.
//!
//! Only the sidecar with the stream registers such a worker, and so vouches for it or calls it dead.
//! Each sidecar that it uses *follows* it for some seconds: the brokers say which leases to renew.
//!
//! - `followed`: those sessions, and what brokers have said of them
//! - `sync`: the requests in which brokers tell their news
//! - `missed`: the jobs of lost answers
//! - `queues`: one receive for a worker with several queues, which has a session for each
//! - `shares`: the slots that such a worker has left for each queue
//! - `stream`: the events for the worker

mod followed;
mod missed;
mod queues;
mod shares;
mod stream;
mod sync;

use std::sync::Arc;

use tokio::time::{Instant, timeout};
use waybill_protocol::internal::sessions::attempt_hash;
use waybill_protocol::remoting::ConfirmedDeliveries;

pub(super) use self::followed::FollowedSessions;
use self::followed::Session;
use self::missed::{EndedReceive, KnownLease};
pub(crate) use self::queues::SessionQueue;
pub(crate) use self::stream::{SessionEvent, SessionStream, StreamTerms, delivery_name};
use super::{Caller, Delivery, Messaging, Problem, Receive, ReceivePermit, permissions, rules};
use crate::backend::BackendError;
use crate::limits::SESSION_SYNC_PERIOD;
use crate::receipts::{Holder, RenewalRule};

impl Messaging {
    /// Follows the session of a caller while the result is held.
    async fn follow(&self, caller: &Caller, group: &str) -> Result<Arc<Session>, Problem> {
        self.access.authorize(&caller.identity, [permissions::in_group(rules::group(group)?)])?;
        let (session, is_new) = self.followed.find_or_add(&caller.client_id, group)?;
        // To isolate a suspect, a receive must know what other sidecars have just delivered.
        if is_new || session.has_broker(|it| it.has_suspects) {
            // A slow broker is left to the waiting request.
            let _late = timeout(SESSION_SYNC_PERIOD, self.sync_session(&session)).await;
        }
        Ok(session)
    }

    /// Like [`Self::receive`], for leases that last as long as the caller's session.
    pub(crate) async fn receive_in_session(
        self: &Arc<Self>,
        caller: &Caller,
        permit: ReceivePermit,
        receive: Receive,
    ) -> Result<Delivery, Problem> {
        let (group, topic) = (permit.group.clone(), permit.topic.clone());
        let session = self.follow(caller, &group).await?;
        if session.has_broker(|it| it.is_unsupported) {
            return Err(BackendError::NotSupported.into());
        }
        let (attempt, began) = (attempt_hash(receive.attempt_id.as_deref()), Instant::now());
        // It may have been lost here, and have opened its next stream elsewhere.
        self.receipts.client_returned(&caller.client_id);
        let receive = Receive { profile: session.profile(), ..receive };
        let reports = receive.reports.clone();
        let delivery = tokio::select! {
            biased;
            // The poll of a frozen worker must not fetch the jobs that the worker is about to lose.
            () = session.departed.notified() => return Err(Problem::NoNewMessage),
            delivery = self.receive(caller, permit, receive) => delivery,
        };
        // After any other error, the worker repeats the receive once more.
        if attempt != 0 && delivery.as_ref().err().is_none_or(is_empty) {
            let first = delivery.as_ref().ok().and_then(|it| it.unwritten().first());
            let pop_time = first.map(|it| it.handle.pop_time);
            let missed =
                session.missed.lock().add_receive(EndedReceive { attempt, began, pop_time });
            self.release_missed(&session, missed);
        }
        let delivery = delivery?;
        // Confirmed before the answer, a lease outlasts this sidecar from the first moment. If this
        // request is lost, the periodic confirmation of all leases makes up for it.
        if let Some(first) = delivery.unwritten().first()
            && !reports.is_some_and(|reports| reports.has_confirmed(first.handle.pop_time))
        {
            let handles = delivery.unwritten().iter().map(|message| &message.handle);
            let deliveries = handles
                .map(|it| (it.queue_id.cast_unsigned(), it.offset.cast_unsigned(), it.pop_time));
            let body = ConfirmedDeliveries { group, topic, deliveries: deliveries.collect() };
            Box::pin(self.messages.confirm_deliveries(&first.handle.broker_name, body)).await;
        }
        Ok(delivery)
    }

    fn release_missed(&self, session: &Session, leases: Vec<KnownLease>) {
        for KnownLease { topic, handle, .. } in leases {
            let holder = Holder { client: &session.client, group: &session.group, topic: &topic };
            self.receipts.release_undelivered(holder, RenewalRule::Always, vec![handle]);
        }
    }

    /// Ends a session, and releases its leases without counting an attempt.
    pub(crate) async fn close_session(&self, caller: &Caller, group: &str) -> Result<(), Problem> {
        let session = self.follow(caller, group).await?;
        session.departed.notify_waiters();
        let is_complete = self.sync_session(&session).await;
        self.join(caller, session.profile())?;
        session.news.send_modify(|news| news.closes += 1);
        self.leave(caller)?;
        let rest =
            || BackendError::Unavailable("a broker may still have jobs of the session".into());
        is_complete.then_some(()).ok_or_else(|| rest().into())
    }
}

/// Returns whether a receive has ended without a job, and without a failure.
pub(crate) fn is_empty(problem: &Problem) -> bool {
    problem.is_pause() || matches!(problem, Problem::NoNewMessage | Problem::NoMatchingMessage)
}
