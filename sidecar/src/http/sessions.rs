//! Opens a worker's session as Server-Sent Events, and closes it.

use std::future::ready;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use serde_json::json;

use super::body::parse;
use super::call::Call;
use super::errors::{self, Failure, Reply};
use super::routes::decode;
use super::sse::{self, encode};
use super::wire::OpenSession;
use crate::messaging::{SessionEvent, SessionStream};

const FOR_MS_DEFAULT: u64 = 30_000;
const FOR_MS: std::ops::RangeInclusive<u64> = 1_000..=3_600_000;

pub(super) async fn open(call: &Call<'_>) -> Reply {
    let OpenSession { session, concurrency, for_ms } = parse(&call.body)?;
    let for_ms = for_ms.unwrap_or(FOR_MS_DEFAULT);
    if !FOR_MS.contains(&for_ms) {
        return Err(Failure::invalid(format!(
            "forMs must be from {} to {}",
            FOR_MS.start(),
            FOR_MS.end()
        )));
    }
    if concurrency == Some(0) {
        return Err(Failure::invalid("concurrency must be 1 or more"));
    }
    let (caller, group) = (call.session(&session)?, call.group()?);
    let events =
        call.core.open_session(caller, &group, concurrency, Duration::from_millis(for_ms)).await?;
    let namespace = group.strip_suffix(&*decode(call.target.group)?).unwrap_or_default().to_owned();
    let first = stream::once(ready(encode("ready", &json!({ "forMs": for_ms }))));
    let parts = first.chain(stream::unfold((events, namespace), next_part));
    Ok(sse::response(parts))
}

pub(super) async fn close(call: &Call<'_>) -> Reply {
    call.core.close_session(&call.session(&decode(call.target.id)?)?, &call.group()?).await?;
    Ok(errors::json(&json!({})))
}

async fn next_part(
    (mut events, namespace): (SessionStream, String),
) -> Option<(String, (SessionStream, String))> {
    let texts = events.next().await?.into_iter().map(|event| match event {
        SessionEvent::Stop(delivery, job) => {
            let topic = job.topic.strip_prefix(&namespace).unwrap_or(&job.topic);
            let (id, reason) = (&job.message_id, job.reason);
            let data =
                json!({"delivery": delivery, "topic": topic, "messageId": id, "reason": reason});
            encode("stop", &data)
        }
        SessionEvent::Drain => encode("drain", &json!({})),
        SessionEvent::Ending(left) => encode("ending", &json!({ "inMs": left.as_millis() })),
    });
    let text = Some(texts.collect::<String>()).filter(|text| !text.is_empty());
    Some((text.unwrap_or_else(|| sse::COMMENT.to_owned()), (events, namespace)))
}
