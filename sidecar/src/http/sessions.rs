//! Opens a worker's session as Server-Sent Events, and closes it.

use std::future::ready;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use serde_json::json;
use waybill_protocol::handle::{ReceiptHandle, TopicType};
use waybill_protocol::internal::sessions::StoppedJob;
use waybill_protocol::job::DeliveryToken;

use super::body::parse;
use super::call::{Call, SESSION_MARK};
use super::errors::{self, Failure, Reply};
use super::receive::handle_text;
use super::routes::decode;
use super::session_queues::{resolve, session_name};
use super::sse::{self, encode};
use super::wire::OpenSession;
use crate::link::Ends;
use crate::messaging::{SessionEvent, SessionQueue, SessionStream, StreamTerms, delivery_name};

const FOR_MS_DEFAULT: u64 = 30_000;
const FOR_MS: std::ops::RangeInclusive<u64> = 1_000..=3_600_000;

/// The events of one group on their way into a stream.
struct GroupEvents {
    events: SessionStream,
    group: String,
    namespace: String,
    /// The session as a receipt handle names it, if the worker asks for handles.
    holder: Option<String>,
}

pub(super) async fn open(call: &Call<'_>) -> Reply {
    let OpenSession {
        session,
        queues,
        concurrency,
        stuck,
        handles,
        for_ms,
        ping_ms,
        local_address,
        remote_address,
    } = parse(&call.body)?;
    let for_ms = for_ms.unwrap_or(FOR_MS_DEFAULT);
    let terms = StreamTerms {
        length: duration("forMs", for_ms)?,
        after_ping: ping_ms.map(|ms| duration("pingMs", ms)).transpose()?,
        ends: Ends::stated(local_address.as_deref(), remote_address.as_deref()),
    };
    if concurrency == Some(0) {
        return Err(Failure::invalid("concurrency must be 1 or more"));
    }
    // Each group, with its name and the name of its session as the worker knows them.
    let mut groups = Vec::new();
    let names_group = call.target.route.path.contains("{group}");
    match queues {
        Some(_) if names_group => {
            return Err(Failure::invalid("a session with queues is opened at /v1/sessions"));
        }
        None if names_group => {
            let group = SessionQueue { caller: call.session(&session)?, name: call.group()? };
            groups.push((group, decode(call.target.group)?.into_owned(), session));
        }
        queues => {
            let queues = queues.unwrap_or_default();
            for (group, shown) in resolve(call, &session, &queues)?.into_iter().zip(queues) {
                let name = session_name(&session, &shown);
                groups.push((group, shown, name));
            }
        }
    }
    let mut openings = Vec::with_capacity(groups.len());
    for (SessionQueue { caller, name }, shown, session) in groups {
        openings.push(async move {
            let opening =
                call.core.open_session(caller, &name, concurrency, stuck.unwrap_or(0), terms);
            let events = opening.await?;
            let namespace = name.strip_suffix(&shown).unwrap_or_default().to_owned();
            let holder =
                if handles == Some(true) { Some(format!("{SESSION_MARK}{session}")) } else { None };
            Ok::<_, Failure>(GroupEvents { events, group: name, namespace, holder })
        });
    }
    let results = join_all(openings).await;
    let has_jobs = results.iter().flatten().any(|group| group.events.has_jobs());
    let failures: Vec<&Failure> = results.iter().filter_map(|one| one.as_ref().err()).collect();
    if let Some(failure) = failure_of_stream(&failures, has_jobs) {
        return Err(failure.clone());
    }
    let mut opened = Vec::with_capacity(results.len());
    for mut group in results.into_iter().flatten() {
        group.events.replace_earlier();
        // The end of one group's events, as when a permission is withdrawn, ends the whole stream.
        let parts = stream::unfold(group, next_part).map(Some).chain(stream::once(ready(None)));
        opened.push(parts.boxed());
    }
    let parts = stream::select_all(opened).scan((), |_, part| ready(part));
    let first = stream::once(ready(encode("ready", &json!({ "forMs": for_ms }))));
    Ok(sse::response(first.chain(parts)))
}

/// Returns the failure of one queue that refuses the whole stream, if any.
///
/// After `ready`, a worker opens no stream for 20 s, in which it would lose its jobs in a queue that
/// was left out. So it must hear of a passing failure, and try again. A lasting refusal of one
/// queue, though, must not take its running jobs in the others from a living worker.
fn failure_of_stream<'a>(failures: &[&'a Failure], has_jobs: bool) -> Option<&'a Failure> {
    let passing = failures.iter().copied().find(|failure| failure.is_retryable());
    if has_jobs { passing } else { passing.or(failures.first().copied()) }
}

fn duration(field: &str, ms: u64) -> Result<Duration, Failure> {
    if !FOR_MS.contains(&ms) {
        let text = format!("{field} must be from {} to {}", FOR_MS.start(), FOR_MS.end());
        return Err(Failure::invalid(text));
    }
    Ok(Duration::from_millis(ms))
}

pub(super) async fn close(call: &Call<'_>) -> Reply {
    call.core.close_session(&call.session(&decode(call.target.id)?)?, &call.group()?).await?;
    Ok(errors::json(&json!({})))
}

async fn next_part(mut group: GroupEvents) -> Option<(String, GroupEvents)> {
    let texts = group.events.next().await?.into_iter().map(|event| match event {
        SessionEvent::Stop(broker, job) => group.encode_stop(broker, &job),
        SessionEvent::Ping => encode("ping", &json!({})),
        SessionEvent::Drain => encode("drain", &json!({})),
        SessionEvent::Ending(left) => encode("ending", &json!({ "inMs": left.as_millis() })),
    });
    let text = Some(texts.collect::<String>()).filter(|text| !text.is_empty());
    Some((text.unwrap_or_else(|| sse::COMMENT.to_owned()), group))
}

impl GroupEvents {
    fn encode_stop(&self, broker: String, job: &StoppedJob) -> String {
        let mut data = json!({
            "delivery": delivery_name(&broker, &job.topic, job.delivery),
            "topic": job.topic.strip_prefix(&self.namespace).unwrap_or(&job.topic),
            "messageId": job.message_id,
            "reason": job.reason,
        });
        if let (Some(holder), Some(fields)) = (&self.holder, data.as_object_mut()) {
            let (queue, offset, pop_time) = job.delivery;
            let handle = ReceiptHandle {
                start_offset: offset.cast_signed(),
                pop_time,
                invisible_time: 0,
                revive_queue_id: 0,
                topic_type: TopicType::Normal,
                broker_name: broker,
                queue_id: queue.cast_signed(),
                offset: offset.cast_signed(),
                commit_log_offset: None,
            };
            let token =
                DeliveryToken { group: self.group.clone(), topic: job.topic.clone(), handle };
            fields.insert("receiptHandle".to_owned(), handle_text(&token, Some(holder)).into());
        }
        encode("stop", &data)
    }
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;

    use super::*;
    use crate::messaging::Problem;

    #[test]
    fn a_stream_is_not_ready_without_a_queue_that_has_failed_for_a_passing_reason() {
        let lasting = Failure::new(StatusCode::FORBIDDEN, "FORBIDDEN", "no permission");
        let passing = Failure::from(Problem::TooManyClients);
        let code = |failures: &[&Failure], has_jobs: bool| {
            failure_of_stream(failures, has_jobs).map(Failure::code)
        };
        for has_jobs in [false, true] {
            assert_eq!(code(&[], has_jobs), None);
            assert_eq!(code(&[&passing], has_jobs), Some(passing.code()));
            assert_eq!(code(&[&lasting, &passing], has_jobs), Some(passing.code()));
        }
        assert_eq!(code(&[&lasting], false), Some("FORBIDDEN"));
        assert_eq!(code(&[&lasting], true), None, "the other queues' jobs need the stream");
    }
}
