//! Counts and logs rejected remoting requests whose senders do not read the response.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::{counter::Counter, family::Family};
use prometheus_client::registry::Registry;
use waybill_protocol::remoting::codes::{canonical, own, request};
use waybill_protocol::remoting::{Command, Language};

use crate::logs::LogLimiter;

/// A remark may quote the request, which can be large.
const REMARK_CHARS_MAX: usize = 500;

/// Returns whether the sender of a request may never learn that it was rejected.
#[must_use]
#[inline]
pub fn may_ignore_response(command: &Command) -> bool {
    command.is_oneway() || (!command.is_from_waybill() && is_ignored_by_clients(command))
}

fn is_ignored_by_clients(command: &Command) -> bool {
    match canonical(command.code) {
        // Flink's sink and Java's popping consumer get a response, and discard it.
        request::END_TRANSACTION | request::ACK_MESSAGE | request::CHANGE_MESSAGE_INVISIBLETIME => {
            true
        }
        // Only Java's client marks all of its one-way requests.
        request::UPDATE_CONSUMER_OFFSET
        | request::UNLOCK_BATCH_MQ
        | request::SEND_MESSAGE
        | request::SEND_MESSAGE_V2
        | request::SEND_BATCH_MESSAGE => command.language != Language::Java,
        _ => false,
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    request: &'static str,
    response_code: i32,
}

crate::metrics! {
    /// The record of one process. Cheap to clone.
    #[derive(Clone, Debug)]
    pub struct UnreadRejections {
        /// Rejected remoting requests whose senders may not read the response
        rejected: Family<Labels, Counter> = "waybill_unread_rejections";
    }
    unregistered {
        limiters: Arc<Mutex<HashMap<Labels, LogLimiter>>>,
    }
}

impl UnreadRejections {
    /// Adds the counter to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        self.register_table(registry);
    }

    /// Records the rejection of a request with this code.
    #[cold]
    pub fn record(&self, client: SocketAddr, code: i32, rejection: &Command) {
        let code = canonical(code);
        // Unknown codes share one label, or a peer could create series without limit.
        let request = request::name(code).or_else(|| own::name(code)).unwrap_or("UNKNOWN");
        let labels = Labels { request, response_code: rejection.code };
        self.rejected.get_or_create(&labels).inc();
        let due = self.limiters.lock().entry(labels).or_default().record(Instant::now());
        let Some(suppressed) = due else { return };
        let remark = rejection.remark.as_deref().unwrap_or_default();
        tracing::warn!(
            %client,
            request,
            response_code = rejection.code,
            reason = remark.chars().take(REMARK_CHARS_MAX).collect::<String>(),
            suppressed,
            "request rejected, and its sender may not notice"
        );
    }
}
