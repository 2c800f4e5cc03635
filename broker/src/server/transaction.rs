//! END_TRANSACTION from producers, and CHECK_TRANSACTION_STATE to them.

use bytes::BytesMut;
use waybill_ops::access::remoting::{HALF_TOPIC, Principal};
use waybill_protocol::message::{StoredMessage, offset_msg_id, properties, sys_flag};
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{
    CheckTransactionStateRequestHeader, Command, EndTransactionRequestHeader,
};

use super::{HandlerResult, is_from_rocketmq, ok, peer_decisions};
use crate::Broker;
use crate::core::{EndTransaction, TransactionCheck};
use crate::error::BrokerError;
use crate::limits;
use crate::rows::decision::Decision;

pub(super) async fn end(broker: &Broker, command: &Command) -> HandlerResult {
    let header: EndTransactionRequestHeader = command.header()?;
    let decision = match header.commit_or_rollback {
        sys_flag::TRANSACTION_COMMIT => Decision::Commit,
        sys_flag::TRANSACTION_ROLLBACK => Decision::Rollback,
        // The producer is still undecided and will get another check.
        0 => return Ok(ok()),
        other => {
            return Err(BrokerError::InvalidParameter(format!(
                "commitOrRollback is {other}, expected {} (commit), {} (rollback) or 0 (not \
                 known yet)",
                sys_flag::TRANSACTION_COMMIT,
                sys_flag::TRANSACTION_ROLLBACK
            )));
        }
    };
    let (table_offset, position) = (header.tran_state_table_offset, header.commit_log_offset);
    let position = u64::try_from(position).ok().filter(|_| table_offset == position).ok_or_else(|| {
        BrokerError::NotFound(format!(
            "tranStateTableOffset {table_offset} and commitLogOffset {position} name no transaction"
        ))
    })?;
    if let Some(answer) = peer_decisions::forward(broker, command, &header).await? {
        return Ok(answer);
    }
    let end = EndTransaction {
        position,
        producer_group: header.producer_group.clone(),
        message_id: header.msg_id.clone(),
        decision,
    };
    // A sidecar has checked the permission for the topic that a gRPC client named.
    let named = header.topic.as_deref().filter(|_| !is_from_rocketmq(command));
    let principal = Principal::of(command);
    let may_send = |topic: &str| {
        named.is_none_or(|named| named == topic)
            && principal.as_ref().is_none_or(|user| user.may_send(topic, &broker.gate.access))
    };
    let ended = broker.core().append.end_transaction(&end, &may_send).await;
    ended.map(|()| ok()).map_err(|error| peer_decisions::explain(broker, &header, error))
}

/// Builds a transaction check. Returns `None` if the message cannot be encoded.
fn check_request(broker: &Broker, check: &TransactionCheck, for_sidecar: bool) -> Option<Command> {
    let position = check.position.cast_signed();
    let mut message = StoredMessage {
        queue_offset: position,
        physical_offset: position,
        ..check.message.clone()
    };
    let times = check.checks.saturating_add(1).to_string();
    properties::set(&mut message.properties, properties::TRANSACTION_CHECK_TIMES, &times);
    if !for_sidecar {
        // Apache checks with a copy of the half message, which differs in these two ways.
        message.sys_flag &= !sys_flag::TRANSACTION;
        properties::set(&mut message.properties, properties::WAIT, "false");
    }
    if message.properties.len() > limits::PROPERTIES_BYTES_MAX {
        message.properties.clone_from(&check.message.properties);
    }
    let mut body = BytesMut::new();
    message.encode(&mut body).ok()?;
    let id = properties::get(&message.properties, properties::UNIQ_KEY).map(str::to_owned);
    let header = CheckTransactionStateRequestHeader {
        topic: Some(HALF_TOPIC.to_owned()),
        tran_state_table_offset: position,
        commit_log_offset: position,
        msg_id: id.clone(),
        transaction_id: id,
        offset_msg_id: Some(offset_msg_id(broker.store_host(), position)),
        broker_name: Some(broker.name().to_owned()),
    };
    Some(
        Command::request(request::CHECK_TRANSACTION_STATE)
            .with_header(&header)
            .with_body(body.freeze()),
    )
}

impl Broker {
    /// Sends due transaction checks and gives up transactions that have no checks left.
    ///
    /// Returns the number of checks sent.
    ///
    /// # Errors
    /// The store rejects writes. The next call retries.
    pub async fn check_transactions(&self) -> Result<u64, BrokerError> {
        // What falls due during this call waits for the next, so that the call ends.
        let (mut sent, began_ms) = (0, self.core().state.date());
        loop {
            let core = self.core();
            // The clock may have been set back.
            let now_ms = began_ms.min(core.state.date());
            let due = core.append.transactions_due(now_ms, limits::CHECKS_PER_BATCH).await?;
            if due.is_empty() {
                return Ok(sent);
            }
            let (mut checked, mut postponed, mut refused) = (Vec::new(), Vec::new(), Vec::new());
            // A transaction may have been decided in the meantime.
            for check in due.iter().filter(|check| core.append.open_half(check.position).is_some())
            {
                let list = match self.send_check(check) {
                    Some(true) => &mut checked,
                    Some(false) => &mut refused,
                    None => &mut postponed,
                };
                list.push(check.position);
            }
            self.metrics.transaction_checks(checked.len() as u64);
            self.metrics.checks_postponed((postponed.len() + refused.len()) as u64);
            sent += checked.len() as u64;
            // Only checks that were sent count. A crash at this point loses the count of one check.
            core.append.record_checks(&checked, &postponed, &refused).await?;
        }
    }

    /// Sends a transaction check to one producer. Returns whether a connection has taken it, or
    /// `None` if there is no producer.
    fn send_check(&self, check: &TransactionCheck) -> Option<bool> {
        // Any user can name any producer group, so the topic decides.
        let producers = self.clients().producers(&check.producer_group, |principal| {
            principal.may_send(&check.message.topic, &self.gate.access)
        });
        // Rotate through the producers from one check to the next.
        let first = (check.checks as usize).checked_rem(producers.len())?;
        Some(producers[first..].iter().chain(&producers[..first]).any(|(producer, is_sidecar)| {
            check_request(self, check, *is_sidecar).is_some_and(|request| producer.send(request))
        }))
    }
}
