//! The text that jobs write, and that callers read.

use std::time::Duration;

use waybill_protocol::internal::output::OutputQuery;
use waybill_protocol::job::WAIT_MS_MAX;
use waybill_protocol::remoting::Command;

use super::job_memory::charge_wait;
use super::jobs::names;
use super::{HandlerResult, bounded_body, ok_json};
use crate::{Broker, Peer};

pub(super) async fn write(broker: &Broker, command: &Command) -> HandlerResult {
    let write = command.json()?;
    let core = broker.core();
    Ok(ok_json(&core.manage.write_output(names(command)?, &write).await?))
}

pub(super) async fn read(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    bounded_body(command)?;
    let mut query = command.json::<OutputQuery>()?;
    query.wait_ms = query.wait_ms.min(WAIT_MS_MAX.unsigned_abs());
    let (group, topic) = names(command)?;
    let _memory = charge_wait(topic, Duration::from_millis(query.wait_ms))?;
    let core = broker.core();
    Ok(ok_json(&core.manage.read_output((group, topic), &query, broker, &peer.closed).await?))
}
