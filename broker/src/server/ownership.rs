//! Keeps a broker that has lost its log, and does not know yet, from responding.
//!
//! A commit proves ownership by itself. Responses that settle something from memory alone wait for
//! a put: see [`Proof`]. Acks and extensions get theirs in the core, which sees the outcome
//! of each entry. All other responses pass [`Broker::respond_as_owner`], except on a volume.

use std::time::Duration;

use futures::future::BoxFuture;
use waybill_net::remoting::decisions::is_final;
use waybill_protocol::remoting::requests::Proof;
use waybill_protocol::remoting::{Command, Treatment};

use crate::Broker;
use crate::error::BrokerError;
use waybill_store::{Moment, StoreError};

/// The longest that a response waits for its proof.
const PATIENCE: Duration = Duration::from_secs(10);
/// The same for a response that is sent without a proof during an outage of the object store.
const SHORT_PATIENCE: Duration = Duration::from_millis(500);

/// Waits for the proof. If it fails, `answer` becomes an error on which the client retries.
pub(super) async fn prove(broker: &Broker, request: &Command, answer: &mut Command) {
    if is_final(answer)
        && !request.is_oneway()
        && let Err(error) = broker.core().state.prove_ownership().await
    {
        *answer = BrokerError::from(error).to_response();
    }
}

impl Broker {
    /// Returns the response of `handle`, or an error if a successor was serving the log before.
    pub async fn respond_as_owner<'a>(
        &self,
        request: Command,
        handle: impl FnOnce(Command) -> BoxFuture<'a, Option<Command>>,
    ) -> Option<Command> {
        let arrival = Arrival::of(self, &request);
        let mut answer = handle(request).await?;
        if let Some(arrival) = arrival.filter(|it| it.lacks_proof(self, &answer)) {
            Box::pin(arrival.prove(self, &mut answer)).await;
        }
        Some(answer)
    }
}

/// The arrival of a request, whose response needs a proof that no successor was serving by then.
#[derive(Clone, Copy)]
struct Arrival {
    moment: Moment,
    survives_outage: bool,
}

impl Arrival {
    /// Returns `None` for a request that reads nothing of the log, or gets no response.
    fn of(broker: &Broker, command: &Command) -> Option<Self> {
        let survives_outage = match Treatment::of(command.code).proof {
            Proof::Exempt => return None,
            _ if command.is_oneway() => return None,
            proof => proof == Proof::Lenient,
        };
        Some(Self { moment: broker.core().state.store().moment(), survives_outage })
    }

    /// Returns whether `answer` must wait for [`Arrival::prove`].
    fn lacks_proof(self, broker: &Broker, answer: &Command) -> bool {
        is_final(answer) && !broker.core().state.store().is_proven(self.moment)
    }

    /// Waits for the proof. If it fails, `answer` becomes an error on which the client retries.
    async fn prove(self, broker: &Broker, answer: &mut Command) {
        let patience = if self.survives_outage { SHORT_PATIENCE } else { PATIENCE };
        match broker.core().state.store().prove(self.moment, patience).await {
            Ok(()) => {}
            Err(StoreError::ObjectStore(_)) if self.survives_outage => {}
            Err(error) => *answer = BrokerError::from(error).to_response().reply_to(answer),
        }
    }
}
