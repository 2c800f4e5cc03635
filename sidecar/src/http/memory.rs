//! Charges the large bodies of requests and responses to the memory budget.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::body::Body as _;
use hyper::{Response, Version};
use tonic::body::Body;
use waybill_ops::budget::{Charge, MEMORY, Purpose, SMALL_BYTES};

use super::call::Call;
use super::errors::Reply;
use super::routes::Operation;
use crate::access::CallerIdentity;
use crate::limits::{self, BODY_WAIT, HTTP1_BUFFER_BYTES, MEMORY_WAIT};
use crate::link::Link;
use crate::messaging::Problem;

/// More waiting bodies would fill the window that they share with the admitted ones.
const UNREAD_STREAMS_MAX: u32 = limits::HTTP2_CONNECTION_WINDOW / limits::HTTP2_STREAM_WINDOW - 1;

/// The origin of a large body.
#[derive(Clone, Copy)]
pub(super) struct Payer<'a> {
    pub(super) identity: &'a CallerIdentity,
    /// The account without authentication. It is empty for a call about a lease.
    pub(super) topic: &'a str,
    pub(super) link: &'a Link,
    pub(super) version: Version,
    pub(super) operation: Operation,
}

impl<'a> Payer<'a> {
    pub(super) fn of(call: &'a Call<'_>) -> Self {
        let Call { identity, target, link, head, .. } = call;
        Self {
            identity,
            topic: target.topic,
            link,
            version: head.version,
            operation: target.route.operation,
        }
    }

    pub(super) fn account(self) -> &'a str {
        self.identity.access_key().unwrap_or(self.topic)
    }

    pub(super) fn is_about_leases(self) -> bool {
        matches!(
            self.operation,
            Operation::Ack | Operation::Nack | Operation::Extend | Operation::Join
        )
    }

    /// Charges bytes of a request before they are read. Only its first charge waits long, or
    /// bodies of unknown length would wait for each other.
    pub(super) async fn charge_upload(
        self,
        bytes: usize,
        is_first: bool,
    ) -> Result<Charge, Problem> {
        let (purpose, waiting) = match self.is_about_leases() {
            true => (Purpose::LeaseUpload, Purpose::Lease),
            false => (Purpose::Upload, Purpose::Wait),
        };
        // Acks wait longer, so only a few of them may.
        if self.version == Version::HTTP_2 && !self.is_about_leases() {
            return Ok(self.link.charge_stream(self.account(), purpose, bytes).await?);
        }
        let user = self.identity.access_key().unwrap_or_default();
        let unread = Arc::clone(&self.link.unread_bodies);
        let (may_wait, buffer_bytes) = if self.version == Version::HTTP_2 {
            let streams = Arc::strong_count(&unread) - 1;
            (streams <= UNREAD_STREAMS_MAX as usize, limits::HTTP2_STREAM_WINDOW as usize)
        } else {
            // The connection keeps its large buffer, or is closed after the call.
            let _claimed = self.link.claim(user, Purpose::Wait, bytes.min(HTTP1_BUFFER_BYTES));
            (true, HTTP1_BUFFER_BYTES)
        };
        if let Some(charge) = MEMORY.try_body(self.account(), purpose, bytes) {
            return Ok(charge);
        }
        // An account of its own, so that waiting bodies stop none of the user's small calls.
        let account = format!("{}/uploads", self.account());
        let buffer = MEMORY.try_body(&account, waiting, bytes.min(buffer_bytes));
        let patience =
            if is_first && may_wait && buffer.is_some() { BODY_WAIT } else { Duration::ZERO };
        Ok(MEMORY.await_body(self.account(), purpose, bytes, patience).await?)
    }

    /// Waits for the memory to work on a request that has arrived.
    pub(super) async fn charge_copies(self, bytes: usize) -> Result<Charge, Problem> {
        let purpose = if self.is_about_leases() { Purpose::LeasePayload } else { Purpose::Payload };
        Ok(MEMORY.await_body(self.account(), purpose, limits::copies_of(bytes), BODY_WAIT).await?)
    }
}

/// Runs a call that only reads. A response that does not fit is made again once it has its memory.
pub(super) async fn read<F: Future<Output = Reply>>(
    call: &Call<'_>,
    answer: impl Fn() -> F,
) -> Reply {
    let account = Payer::of(call).account();
    let mut reserved = None;
    loop {
        let response = answer().await?;
        let length = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
        if length <= SMALL_BYTES {
            return Ok(response);
        }
        // Its buffer has grown by doubling.
        let bytes = length + length / 2;
        if let Some(charge) = reserved.or_else(|| MEMORY.try_payload(account, bytes)) {
            let (head, body) = response.into_parts();
            let body = body.collect().await.map_err(|_| Problem::Defect)?.to_bytes();
            return Ok(Response::from_parts(head, Body::new(Full::new(charge.attach(body)))));
        }
        drop(response);
        let _permit = call.caller().admit_waits(1)?;
        reserved =
            Some(MEMORY.await_payload(account, bytes, MEMORY_WAIT).await.map_err(Problem::from)?);
    }
}
