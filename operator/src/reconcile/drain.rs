//! Brokers that are to go: the last one first, and none before nothing is left in it. Nothing is remembered here: which brokers
//! take no new messages is in the ConfigMap, what is left is asked anew each time, so another operator goes on where one stopped.

use kube::ResourceExt;
use tracing::{info, warn};
use waybill_protocol::remoting::LeftBody;

use super::{Context, broker_tls};
use crate::admin::{AdminError, summary, drain_report};
use crate::api::Broker;
use crate::names::{broker_name, key};

/// The annotation of a Broker with the name of a broker that is to go at once, whatever is left in it. Its volume stays if
/// `spec.storage.reclaim` does not say otherwise.
const ABANDON: &str = "waybill.dev/abandon";

/// How many brokers there are to be now, and what is waited for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DrainState {
    pub(super) replicas: i32,
    /// Why there are still more than asked for. None: there are not.
    pub(super) waits: Option<String>,
}

/// Decides about the last of `running` brokers, if there are more than the resource asks for.
pub(super) async fn step(broker: &Broker, context: &Context, running: i32) -> DrainState {
    let wanted = broker.spec.replicas;
    if running <= wanted {
        return DrainState { replicas: wanted, waits: None };
    }
    let last = running - 1;
    let name = broker_name(&broker.name_any(), last);
    let stays = |why: String| DrainState {
        replicas: running,
        waits: Some(format!("{name} is to go, and {why}")),
    };
    if broker.annotations().get(ABANDON).is_some_and(|abandoned| *abandoned == name) {
        let note = format!("{name} goes as it is: the annotation {ABANDON} says so");
        warn!(resource = key(broker), "{note}");
        context.events.warning(broker, "BrokerAbandoned", note).await;
        return scale_down(last, wanted, &name);
    }
    let address = (context.address)(broker, last);
    for round in 0..2 {
        if round > 0 {
            // What was on its way in when the broker became read only is counted the second time.
            tokio::time::sleep(context.intervals.drain_recheck).await;
        }
        match ask(broker, &address, context).await {
            Ok(report) if report.takes_more() => {
                return stays("does not know yet that it takes no new messages".to_owned());
            }
            Ok(report) if !report.is_nothing() => {
                return stays(format!("still has {}", summary(&report)));
            }
            Ok(_nothing) => {}
            Err(error) => return stays(format!("does not say what is left in it: {error}")),
        }
    }
    let note = format!("nothing is left in {name}: it goes");
    info!(resource = key(broker), "{note}");
    context.events.normal(broker, "BrokerDrained", note).await;
    scale_down(last, wanted, &name)
}

fn scale_down(replicas: i32, wanted: i32, name: &str) -> DrainState {
    DrainState { replicas, waits: (replicas > wanted).then(|| format!("{name} goes, others follow")) }
}

async fn ask(broker: &Broker, address: &str, context: &Context) -> Result<LeftBody, AdminError> {
    let way = broker_tls::way(broker, context)
        .await
        .map_err(|error| AdminError::Unreachable(error.to_string()))?;
    drain_report(&mut way.open(address).await?).await
}
