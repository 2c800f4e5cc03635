//! Scale-down: removes brokers from the highest number down, each only after it has drained.
//!
//! This module keeps no state. The read-only brokers are listed in the ConfigMap and the drain
//! report is fetched each time, so another operator can resume at any point.

use kube::ResourceExt;
use tracing::{info, warn};
use waybill_protocol::remoting::{LeftBody, Readers};

use super::scaling::{ABANDON, Scaling};
use super::{hosted_logs, volume_claims};
use crate::admin::{AdminError, Connection, drain_report, share_readers, summary, transfer};
use crate::api::{Broker, ScaleDown};
use crate::names::{broker_name, key};
use crate::reconcile::{ApiError, Context, broker_tls};

/// The current replica target of a scale-down, and what blocks it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DrainState {
    pub(crate) replicas: i32,
    /// Why surplus brokers remain; `None` if there are none.
    pub(crate) waits: Option<String>,
}

/// Decides whether the last of the `running` brokers can be removed, if it is surplus.
///
/// `outdated_peer` could take over its log, and does not know yet that the log is read-only.
pub(super) async fn step(
    scaling: &Scaling<'_>,
    context: &Context,
    running: i32,
    outdated_peer: Option<String>,
) -> Result<DrainState, ApiError> {
    let broker = &*scaling.broker;
    let wanted = broker.spec.replicas;
    if running <= wanted || broker.is_stopped() {
        return Ok(DrainState { replicas: wanted, waits: scaling.waits.clone() });
    }
    let last = running - 1;
    let name = broker_name(&broker.name_any(), last);
    let stays = |why: String| {
        Ok(DrainState { replicas: running, waits: Some(format!("{name} is draining and {why}")) })
    };
    if scaling.abandons_last() {
        let note =
            format!("{name} is removed without draining, as the annotation {ABANDON} requests");
        warn!(resource = key(broker), "{note}");
        context.events.warning(broker, "BrokerAbandoned", note).await;
        return Ok(scale_down(last, wanted, &name));
    }
    if let Some(peer) = outdated_peer {
        return stays(format!("waits for {peer} to confirm the configuration"));
    }
    let address = hosted_logs::address(broker, last, context);
    for round in 0..2 {
        if round > 0 {
            // The second check catches messages that were arriving when the broker became
            // read-only.
            tokio::time::sleep(context.intervals.drain_recheck).await;
        }
        let drained = match spread_readers(broker, context, running).await {
            Ok(()) => drain(broker, &address, context).await,
            Err((number, error)) if number == last => Err(error),
            Err((number, error)) => {
                let peer = broker_name(&broker.name_any(), number);
                return stays(format!("waits for {peer} to tell which groups read there: {error}"));
            }
        };
        match drained {
            Ok((report, _)) if report.takes_more() => {
                return stays("is not read-only yet".to_owned());
            }
            Ok((report, failure)) if !report.is_nothing() => {
                let failure = failure.map(|error| format!("; it cannot transfer them: {error}"));
                return stays(format!(
                    "still has {}{}",
                    summary(&report),
                    failure.unwrap_or_default()
                ));
            }
            Ok(_nothing) => {}
            Err(error) => return stays(format!("does not report its remaining messages: {error}")),
        }
    }
    volume_claims::mark_drained(broker, context, last).await?;
    let note = format!("{name} has drained and is being removed");
    info!(resource = key(broker), "{note}");
    context.events.normal(broker, "BrokerDrained", note).await;
    Ok(scale_down(last, wanted, &name))
}

fn scale_down(replicas: i32, wanted: i32, name: &str) -> DrainState {
    DrainState {
        replicas,
        waits: (replicas > wanted)
            .then(|| format!("{name} is being removed; more brokers will follow")),
    }
}

/// Tells the surplus brokers of the groups that read at any broker, so that their messages count.
///
/// Fails with the number of the broker that does not respond.
pub(super) async fn spread_readers(
    broker: &Broker,
    context: &Context,
    running: i32,
) -> Result<(), (i32, AdminError)> {
    let (none, mut all) = (Readers::new(), Readers::new());
    for number in (0..running).rev() {
        for (topic, groups) in share(broker, context, number, &none).await? {
            all.entry(topic).or_default().extend(groups);
        }
    }
    for number in broker.spec.replicas..running {
        share(broker, context, number, &all).await?;
    }
    Ok(())
}

async fn share(
    broker: &Broker,
    context: &Context,
    number: i32,
    others: &Readers,
) -> Result<Readers, (i32, AdminError)> {
    let address = hosted_logs::address(broker, number, context);
    let mut connection =
        connect(broker, &address, context).await.map_err(|error| (number, error))?;
    share_readers(&mut connection, others).await.map_err(|error| (number, error))
}

pub(super) async fn connect(
    broker: &Broker,
    address: &str,
    context: &Context,
) -> Result<Connection, AdminError> {
    let connector = broker_tls::connector(broker, context).await;
    connector.map_err(|error| AdminError::Unreachable(error.to_string()))?.open(address).await
}

/// Lets a broker transfer messages for some seconds. Returns what is left, and why the transfer
/// failed.
async fn drain(
    broker: &Broker,
    address: &str,
    context: &Context,
) -> Result<(LeftBody, Option<AdminError>), AdminError> {
    let mut connection = connect(broker, address, context).await?;
    let waits = broker.spec.scale_down == Some(ScaleDown::Wait) || broker.spec.replicas == 0;
    let report = drain_report(&mut connection, !waits).await?;
    if waits || report.takes_more() || report.is_nothing() {
        return Ok((report, None));
    }
    let remaining = 0..broker.spec.replicas;
    let targets: Vec<String> = remaining.map(|number| (context.address)(broker, number)).collect();
    match transfer(&mut connection, &targets).await {
        Ok(()) => Ok((drain_report(&mut connection, true).await?, None)),
        Err(error) => Ok((report, Some(error))),
    }
}
