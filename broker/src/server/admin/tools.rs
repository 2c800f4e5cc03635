//! Bounds the cost of requests from mqadmin, the dashboard and the exporter, and rejects others.

use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, request};

use crate::error::BrokerError;
use crate::server::{HandlerResult, Work, is_from_rocketmq};
use crate::{Broker, limits};

/// Runs a few requests at a time and yields between them, so that a flood cannot starve clients.
pub(crate) async fn throttle(broker: &Broker, command: &Command, work: Work<'_>) -> HandlerResult {
    // The operator and the sidecars must not wait behind a dashboard.
    let _permit = if is_from_rocketmq(command) {
        let permit = tokio::time::timeout(limits::TOOL_WAIT_MAX, broker.tool_requests.acquire());
        let busy = |_| BrokerError::Busy("too many requests of tools are waiting, retry".into());
        let permit = permit.await.map_err(busy)?;
        tokio::task::yield_now().await;
        Some(permit)
    } else {
        None
    };
    let answer = work.await?;
    crate::server::check_response_size(answer.body.len())?;
    Ok(answer)
}

/// Rejects a request without a handler.
pub(crate) async fn reject(code: i32) -> HandlerResult {
    let reason = format!(" request type {code} not supported by Waybill: {}", advice(code));
    Err(BrokerError::NotSupported(reason))
}

/// Returns the replacement of an unsupported request, or the reason why it has none.
fn advice(code: i32) -> &'static str {
    match code {
        // Only 4.x has the codes 50 to 54, which edit plain_acl.yml.
        50..=54 => "use createUser and createAcl of mqadmin 5, or usersFilePath",
        request::CLEAN_EXPIRED_CONSUMEQUEUE
        | request::CLEAN_UNUSED_TOPIC
        | request::DELETE_EXPIRED_COMMITLOG => "retention runs continuously; see fileReservedTime",
        request::GET_NAMESRV_CONFIG | request::UPDATE_NAMESRV_CONFIG => {
            "a broker is its own name server; use getBrokerConfig or updateBrokerConfig"
        }
        request::GET_BROKER_MEMBER_GROUP..=request::RAFT_BROKER_HEART_BEAT_EVENT_REQUEST => {
            "there are no replicas, controllers or broker containers"
        }
        request::UPDATE_AND_CREATE_STATIC_TOPIC => "there are no static topics",
        request::QUERY_CONSUME_QUEUE => "use printMsgByQueue",
        own::LIST_LOGS..=own::RELEASE_LOG => "this broker has no objectStoreUrl",
        request::POP_ROLLBACK => "use waybill lease list",
        _ => "docs/rocketmq-tools.md lists the supported commands",
    }
}
