//! Withholds a job's properties from the reader of its result, if that user is denied its topic.

use waybill_protocol::internal::inherited;
use waybill_protocol::job::{JobRecord, WITH_MESSAGE};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{canonical, own, request, response};

use crate::access::{Access, CallerIdentity, rights};

/// The place in a response at which results may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultsIn {
    /// The body consists of encoded messages.
    Messages,
    /// The body is the status of a job, with its message.
    JobStatus,
}

impl ResultsIn {
    /// Returns `None` if the response to a request of a limited user has no result.
    #[must_use]
    pub fn response_to(command: &Command) -> Option<Self> {
        let place = match canonical(command.code) {
            // The position decides, whatever topic the request names.
            request::VIEW_MESSAGE_BY_ID => return Some(Self::Messages),
            request::POP_MESSAGE
            | request::PULL_MESSAGE
            | request::LITE_PULL_MESSAGE
            | request::QUERY_MESSAGE => Self::Messages,
            own::JOB_STATUS if command.ext.get(WITH_MESSAGE).is_some() => Self::JobStatus,
            _ => return None,
        };
        if inherited::may_have_results(command.ext.get("topic")?) { Some(place) } else { None }
    }
}

impl Access {
    /// Returns whether a caller may read the messages of a topic. A lack counts as no refusal.
    #[must_use]
    pub fn allows_reading(&self, caller: &CallerIdentity, topic: &str) -> bool {
        self.allows(caller, rights::reading(topic))
    }

    /// Returns a response without the properties that its results have from denied topics.
    #[must_use]
    pub fn withhold_inherited(
        &self,
        caller: &CallerIdentity,
        place: Option<ResultsIn>,
        mut answer: Command,
    ) -> Command {
        let Some(place) = place else { return answer };
        if answer.code != response::SUCCESS || !self.limits(caller) {
            return answer;
        }
        let withhold =
            |body| inherited::withhold_encoded(body, |topic| self.allows_reading(caller, topic));
        answer.body = match place {
            ResultsIn::Messages => withhold(answer.body),
            ResultsIn::JobStatus => {
                let Ok(mut job) = serde_json::from_slice::<JobRecord>(&answer.body) else {
                    return answer;
                };
                job.stored_message = job.stored_message.take().map(withhold);
                serde_json::to_vec(&job).unwrap_or_default().into()
            }
        };
        answer
    }
}
