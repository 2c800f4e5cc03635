//! The state and the progress of a job as Server-Sent Events.

use std::future::ready;

use futures::{StreamExt as _, stream};
use hyper::{Response, StatusCode};
use serde_json::json;
use tonic::body::Body;

use super::call::Call;
use super::errors::{Failure, Reply};
use super::jobs::to_wire;
use super::routes::decode;
use super::sse::{self, encode};
use crate::messaging::{JobFollower, Subscription};

/// The name and the id of the last event.
const END: &str = "end";

/// The follower and the caller's name for the topic, until the last event.
type Rest = Option<(JobFollower, String)>;

pub(super) async fn follow(call: &Call<'_>) -> Reply {
    // Only this status keeps an EventSource from reconnecting.
    if call.head.headers.get("last-event-id").is_some_and(|id| id == END) {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NO_CONTENT;
        return Ok(response);
    }
    let (group, topic, id) = (call.group()?, call.topic()?, decode(call.target.id)?);
    let of = Subscription { group: &group, topic: &topic };
    let follower = JobFollower::new(call.core.clone(), call.caller(), of, &id).await?;
    let (first, rest) = event(follower, decode(call.target.topic)?.into_owned());
    Ok(sse::response(stream::once(ready(first)).chain(stream::unfold(rest, next_part))))
}

fn event(follower: JobFollower, topic: String) -> (String, Rest) {
    let (job, is_hidden) = follower.job();
    let job = to_wire(job, &topic, is_hidden);
    if job.state.has_ended() {
        (format!("id: {END}\n{}", encode(END, &json!(job))), None)
    } else {
        (encode("status", &json!(job)), Some((follower, topic)))
    }
}

async fn next_part(rest: Rest) -> Option<(String, Rest)> {
    let (mut follower, topic) = rest?;
    let has_changed = follower.advance().await?;
    Some(match has_changed {
        Ok(true) => event(follower, topic),
        Ok(false) => (sse::COMMENT.to_owned(), Some((follower, topic))),
        Err(problem) => {
            (encode("failure", &json!({ "error": Failure::from(problem).into_detail() })), None)
        }
    })
}
