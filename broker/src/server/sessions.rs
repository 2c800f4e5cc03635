//! SYNC_SESSIONS, which waits until the broker has news of a sidecar's sessions.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use waybill_protocol::internal::sessions::{
    NEWS_PERIOD_MS, SESSIONS_MAX, SessionQuery, SessionUpdates, WAIT_MS_MAX,
};
use waybill_protocol::remoting::Command;

use super::{HandlerResult, Peer, ok_json};
use crate::Broker;
use crate::error::BrokerError;
use crate::limits;

pub(super) async fn sync(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let SessionQuery { sessions, wait_ms } = command.json()?;
    if broker.config().client_gone_after == 0 {
        return Err(BrokerError::NotSupported("sessions need clientGoneAfter".into()));
    }
    if sessions.len() > SESSIONS_MAX {
        let reason = format!("a request has at most {SESSIONS_MAX} sessions");
        return Err(BrokerError::InvalidParameter(reason));
    }
    broker.record_contact(command, &Vec::from_iter(sessions.iter().map(|known| &known.client)));
    let core = broker.core();
    let listener = Arc::new(Notify::new());
    core.settle.follow_sessions(&sessions, &listener);

    let began = Instant::now();
    let end = began + Duration::from_millis(wait_ms.min(WAIT_MS_MAX));
    // A busy session has ordinary news all the time, and would cost a request for each job.
    let period_end = end.min(began + Duration::from_millis(NEWS_PERIOD_MS));
    let (news, waited) = loop {
        let now = Instant::now();
        let news: Vec<_> =
            sessions.iter().filter_map(|known| core.settle.session_news(known)).collect();
        let due = if news.is_empty() { end } else { period_end };
        if now >= due || news.iter().any(|news| news.is_urgent) {
            break (news, now - began);
        }
        tokio::select! {
            biased;
            () = core.receive.polls_stopped() => return Ok(ok_json(&SessionUpdates::default())),
            () = peer.closed.cancelled() => return Ok(ok_json(&SessionUpdates::default())),
            () = listener.notified() => {}
            () = sleep_until(due) => {}
        }
    };

    let waited_ms = u64::try_from(waited.as_millis()).ok();
    let mut updates = SessionUpdates { sessions: Vec::new(), waited_ms };
    let mut jobs = 0;
    for news in news {
        // The others keep their versions, and so are answered later.
        if jobs >= limits::LEASE_LIST_MAX {
            break;
        }
        let state = core.settle.session_state(news);
        jobs += state.leases.len() + state.stops.len();
        updates.sessions.push(state);
    }
    Ok(ok_json(&updates))
}
