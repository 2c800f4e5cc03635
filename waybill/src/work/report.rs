//! Tells the server how a job has ended.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use waybill_ops::logs::LogLimiter;
use waybill_protocol::grpc::v2;
use waybill_protocol::job::{JobOutcome, Report};

use super::ending::{Ending, Outcome};
use crate::client::{CallError, Delivery, PushConsumer};
use crate::failure::Failure;

/// The pause before a result is reported again.
const REPORT_PAUSE: Duration = Duration::from_millis(500);
/// How long a report is repeated that the server rejects for good. An outage has no limit.
pub(super) const REJECTED_LIMIT: Duration = Duration::from_secs(300);

/// Ends the lease, retrying through outages of any length: the job would otherwise run again.
pub(super) async fn until_answered(
    consumer: &PushConsumer,
    delivery: &Delivery,
    mut ending: Ending,
) -> Result<(), Failure> {
    let message_id = &delivery.message_id;
    let (mut rejections, mut log) = (Rejections::default(), LogLimiter::default());
    loop {
        let Err(error) = report(consumer, delivery, &ending).await else { return Ok(()) };
        if error.is(v2::Code::InvalidReceiptHandle) {
            if ending.outcome == Outcome::Succeeded {
                let reason = error.message();
                tracing::warn!(message_id, reason, "the job's lease was lost, so it may run again");
            }
            return Ok(());
        }
        if ending.result.is_some() && error.is_too_large() {
            tracing::warn!(message_id, reason = error.message(), "job failed for good");
            ending = Ending::with_error(Outcome::FailedForGood, "", error.message());
            continue;
        }
        if rejections.is_final(&error, Instant::now()) {
            return Err(error.into());
        }
        if log.record(Instant::now().into_std()).is_some() {
            let failure = Failure::from(error);
            let error = failure.message();
            tracing::warn!(message_id, error, "cannot report a job's result, retrying");
        }
        sleep(REPORT_PAUSE).await;
    }
}

/// All calls but the ack are boxed, so that the task of a job stays small.
async fn report(
    consumer: &PushConsumer,
    delivery: &Delivery,
    ending: &Ending,
) -> Result<(), CallError> {
    if ending.result.is_some() {
        let report = Report { result: ending.result.clone(), ..JobOutcome::Succeed.into() };
        return Box::pin(consumer.finish(delivery, &report)).await;
    }
    if ending.outcome == Outcome::FailedForGood {
        let report = Report { error: ending.error.clone(), ..JobOutcome::Fail.into() };
        match Box::pin(consumer.finish(delivery, &report)).await {
            // The server is older, or its calls over HTTP are off.
            Err(error) if is_lasting(&error) => {}
            finished => return finished,
        }
    }
    if let Some(error) = &ending.error {
        // It is for the console and the dead letter. The log has it in any case.
        let _unsupported = Box::pin(consumer.note_error(delivery, error.clone())).await;
    }
    match ending.outcome {
        Outcome::Succeeded => match consumer.ack(delivery).await {
            // Unlike RocketMQ's ack, a report counts after a redelivery in every group.
            Err(lost) if lost.is(v2::Code::InvalidReceiptHandle) => {
                Box::pin(consumer.finish(delivery, &JobOutcome::Succeed.into())).await.or(Err(lost))
            }
            acked => acked,
        },
        Outcome::Failed(delay) => Box::pin(consumer.nack(delivery, delay)).await,
        Outcome::FailedForGood => Box::pin(consumer.dead_letter(delivery)).await,
        Outcome::Snoozed(delay) => Box::pin(consumer.snooze(delivery, delay)).await,
        Outcome::Released => Box::pin(consumer.release(delivery)).await,
        Outcome::Crashed => Box::pin(consumer.release_crashed(delivery)).await,
        Outcome::Interrupted => Box::pin(consumer.release_interrupted(delivery)).await,
    }
}

/// The time since which the server has done nothing but reject a report.
#[derive(Default)]
struct Rejections(Option<Instant>);

impl Rejections {
    /// Records an error, and returns whether to give up.
    fn is_final(&mut self, error: &CallError, now: Instant) -> bool {
        // A group that keeps no results rejects one as a bad request.
        let is_rejected = is_lasting(error) || error.is(v2::Code::BadRequest);
        self.0 = is_rejected.then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now - since >= REJECTED_LIMIT)
    }
}

/// Returns whether only a change of configuration or software would make the call succeed.
pub(super) fn is_lasting(error: &CallError) -> bool {
    use v2::Code::{ConsumerGroupNotFound, Forbidden, NotImplemented, TopicNotFound, Unauthorized};
    matches!(error, CallError::Transport { code: tonic::Code::Unimplemented, .. })
        || [Unauthorized, Forbidden, TopicNotFound, ConsumerGroupNotFound, NotImplemented]
            .into_iter()
            .any(|code| error.is(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_outlasts_any_outage_but_not_a_lasting_rejection() {
        let refused =
            |code: v2::Code| CallError::Refused { code: code.into(), message: String::new() };
        let outages = [
            tonic::Status::unavailable("no sidecar").into(),
            refused(v2::Code::InternalServerError),
            refused(v2::Code::ProxyTimeout),
        ];
        let (mut rejections, mut now) = (Rejections::default(), Instant::now());
        for error in outages.iter().flat_map(|error| [error, error]) {
            now += Duration::from_secs(3_600);
            assert!(!rejections.is_final(error, now));
        }
        let forbidden = refused(v2::Code::Forbidden);
        assert!(!rejections.is_final(&forbidden, now));
        assert!(rejections.is_final(&forbidden, now + REJECTED_LIMIT));
    }
}
