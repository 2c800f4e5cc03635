//! Withholds a job's properties from the reader of its result, if that user is denied its topic.

use std::borrow::Cow;

use waybill_protocol::internal::inherited;
use waybill_protocol::job::{JobRecord, WITH_MESSAGE};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{canonical, own, request, response};

use crate::access::rules::permit;
use crate::access::{Access, CallerIdentity, Permission, User, rights};

/// The field of a request whose filter may meet results. It carries a [`Reader`].
pub const READER: &str = "waybillReader";

/// The permissions of a limited user, for a broker that applies the user's filter to results.
///
/// Whether a result matches would reveal the properties that are withheld, so the filter does not
/// see them either. The broker need not know the user. A forged value can only hide more, since a
/// port replaces it for every limited user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reader(Vec<Permission>);

impl Reader {
    /// Returns `None` if nothing in the topic is hidden from the user.
    #[must_use]
    pub fn of(user: &User, topic: &str) -> Option<Self> {
        if user.super_user || !inherited::may_have_results(topic) {
            return None;
        }
        Some(Self(user.permissions.clone()))
    }

    /// Returns the form for a request.
    #[must_use]
    pub fn encode(&self) -> String {
        serde_json::to_string(&self.0).unwrap_or_default()
    }

    /// Reads that form. An unreadable one permits nothing.
    #[must_use]
    pub fn decode(text: &str) -> Self {
        Self(serde_json::from_str(text).unwrap_or_default())
    }

    /// Returns whether the user may read the messages of a topic.
    #[must_use]
    pub fn may_read(&self, topic: &str) -> bool {
        permit(&self.0, rights::reading(topic))
    }

    /// Returns the properties of a message of `topic` that the user may see.
    #[must_use]
    pub fn view<'a>(&self, topic: &str, raw_properties: &'a str) -> Cow<'a, str> {
        inherited::visible(topic, raw_properties, |source| self.may_read(source))
    }
}

/// Returns the topic of a request that may test the properties of messages.
pub(super) fn filtered_topic(command: &Command) -> Option<&str> {
    match canonical(command.code) {
        request::POP_MESSAGE
        | request::PULL_MESSAGE
        | request::LITE_PULL_MESSAGE
        | own::BROWSE_JOBS
        | own::SEARCH_JOBS
        | own::TALLY_JOBS
        | own::CHANGE_JOBS
        | own::CHANGE_FOUND_JOBS
        | own::CANCEL_JOBS
        | own::RETRY_JOBS => command.ext.get("topic"),
        _ => None,
    }
}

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
    /// Returns what a broker needs to filter a topic for a caller; `None` if nothing is hidden.
    #[must_use]
    pub fn reader(&self, caller: &CallerIdentity, topic: &str) -> Option<Reader> {
        let key = caller.access_key()?;
        if !self.authorizes() || !inherited::may_have_results(topic) {
            return None;
        }
        // A user who was removed a moment ago has no permission left.
        self.users_for(key)?
            .get(key)
            .map_or(Some(Reader::default()), |user| Reader::of(user, topic))
    }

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
