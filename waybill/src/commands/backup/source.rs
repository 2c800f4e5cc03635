//! Reads the log of a running broker.

use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::Deserialize;
use waybill_admin::{Error, Request, logs};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;
use waybill_store::{LogOutline, SegmentOutline};

use super::manifest::{Part, SegmentCopy};
use super::repository::RETRY_PAUSE;
use crate::broker::Broker;
use crate::failure::Failure;

/// Checking a segment reads up to a gibibyte.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

/// The response to DESCRIBE_LOG.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Description {
    pub(super) cluster: String,
    pub(super) broker: String,
    #[serde(flatten)]
    pub(super) log: LogOutline,
    /// The number of the pause that the request has begun.
    pub(super) pause: Option<u64>,
    /// Whether the pause that the request has ended had lasted until then.
    #[serde(default)]
    has_lasted: bool,
}

/// Why a segment was not copied.
pub(super) enum CopyError {
    /// Retention has removed it.
    Removed,
    Failed(Failure),
}

impl From<Failure> for CopyError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

pub(super) struct Source {
    pub(super) broker: Broker,
    pub(super) retry_for: Duration,
}

impl Source {
    pub(super) async fn describe(&self) -> Result<Description, Failure> {
        self.description(logs::describe()).await
    }

    pub(super) async fn pause(&self) -> Result<Description, Failure> {
        self.description(logs::pause()).await
    }

    /// Returns whether the pause has lasted until now. The end that it named is then durable.
    pub(super) async fn resume(&self, pause: u64) -> Result<bool, Failure> {
        Ok(self.description(logs::resume(pause)).await?.has_lasted)
    }

    async fn description(&self, request: Request<Description>) -> Result<Description, Failure> {
        let answer = self.call(request.command()).await?;
        request.read(answer).map_err(|error| match error {
            Error::Unreadable(_) => self.invalid("description of its log"),
            Error::Refused { .. } => self.broker.failure(&error),
        })
    }

    /// Has the broker verify a segment up to the log position `end`.
    pub(super) async fn check(
        &self,
        segment: SegmentOutline,
        end: u64,
    ) -> Result<SegmentCopy, CopyError> {
        let body = self.ask(logs::check_segment(segment.base, segment.seed.into(), end)).await?;
        let SegmentOutline { base, size, seed } = segment;
        let copy = serde_json::from_slice(&body).map(|contents| SegmentCopy {
            base,
            size,
            seed,
            contents,
        });
        Ok(copy.ok().filter(SegmentCopy::is_valid).ok_or_else(|| self.invalid("list of parts"))?)
    }

    pub(super) async fn read(
        &self,
        segment: SegmentOutline,
        part: &Part,
    ) -> Result<Bytes, CopyError> {
        let request =
            logs::read_segment(segment.base, segment.seed.into(), part.offset, part.bytes);
        let bytes = self.ask(request).await?;
        if !part.matches(&bytes) {
            return Err(self.invalid(&format!("part of the segment at {}", segment.base)).into());
        }
        Ok(bytes)
    }

    async fn ask(&self, request: Request<Option<Bytes>>) -> Result<Bytes, CopyError> {
        let answer = self.call(request.command()).await?;
        match request.read(answer) {
            Ok(bytes) => bytes.ok_or(CopyError::Removed),
            Err(error @ Error::Refused { code: response::SYSTEM_ERROR, .. }) => {
                let hint = "stopping the broker and running waybill store check on its store; \
                            keep the earlier backups";
                Err(self.broker.failure(&error).hint(hint).into())
            }
            Err(error) => Err(self.broker.failure(&error).into()),
        }
    }

    /// Repeats a request while the broker is busy or restarts, or its log moves.
    async fn call(&self, request: Command) -> Result<Command, Failure> {
        let (broker, mut failing_since) = (&self.broker, None);
        loop {
            let result = broker.call_within(request.clone(), ANSWER_TIMEOUT).await;
            let is_final = result.as_ref().is_ok_and(|answer| {
                !matches!(answer.code, response::SYSTEM_BUSY | response::SERVICE_NOT_AVAILABLE)
            });
            if is_final
                || failing_since.get_or_insert_with(Instant::now).elapsed() >= self.retry_for
            {
                return result;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    fn invalid(&self, what: &str) -> Failure {
        Failure::failed(format!("the broker at {} sent an invalid {what}", self.broker.address))
            .hint("again; if this repeats, check the broker's disk and version")
    }
}
