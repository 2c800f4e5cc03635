//! `waybill job join`: a running job sends children, waits for them, and reads their results.

use std::io::IsTerminal;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;
use waybill_protocol::internal::joins::check_name;
use waybill_protocol::job::JobState;
use waybill_sidecar::http::wire::{Job, Join, JoinAnswer, JoinState, Message};

use super::inside::{OWN_OUTCOME, through_outage, token};
use crate::commands::message::client::Endpoint;
use crate::failure::{Failure, FailureKind};
use crate::lines::{self, Lines};
use crate::output::{self, Format};

/// The children of one request, and the size after which it gets no further one.
const REQUEST_CHILDREN: usize = 256;
const REQUEST_BYTES: usize = 512 * 1024;

#[derive(Debug, clap::Args)]
pub(crate) struct JoinArgs {
    /// Tells the joins of one job apart: up to 64 letters, digits or any of _ - . :
    name: String,
    /// The job queue of the children, by default that of this job
    #[arg(long, value_parser = crate::names::queue)]
    queue: Option<String>,
    /// The tag of the children
    #[arg(long)]
    tag: Option<String>,
    /// Use the lines of the first run, and print each before its result, with a tab between
    #[arg(long)]
    with_calls: bool,
    #[command(flatten)]
    endpoint: Endpoint,
}

impl JoinArgs {
    pub(super) async fn run(self, format: Format) -> Result<(), Failure> {
        let token = token()?;
        check_name(&self.name).map_err(Failure::usage)?;
        // Read in any case, so that the command before the pipe does not fail.
        let children = self.read_children()?;
        let mut answer = self.call(&token, &self.question(&children, 0)).await?;
        let mut first = 0;
        while answer.state == JoinState::New {
            answer = self.call(&token, &self.request(&children, first)).await?;
            first = answer.stored.unwrap_or(0);
        }
        while matches!(answer.state, JoinState::Sending | JoinState::Matching) {
            let question = self.question(&children, answer.stored.unwrap_or(0));
            answer = self.call(&token, &question).await?;
        }
        let order = answer.order.take();
        let mut ends = answer.children.take().unwrap_or_default();
        while let Some(from) = answer.next {
            answer = self.call(&token, &Join { from: Some(from), ..self.reading() }).await?;
            ends.extend(answer.children.take().unwrap_or_default());
        }
        if let Some(order) = order {
            ends = JoinAnswer::arrange(ends, &order);
        }
        if answer.state == JoinState::Ended {
            return print(format, &ends);
        }
        let nack = json!({"until": {"children": [self.name]}});
        let endpoint = &self.endpoint.endpoint;
        through_outage(endpoint, async |client| client.lease_call(&token, "nack", &nack).await)
            .await?;
        let JoinAnswer { ended, count, .. } = answer;
        output::note(&format!("the job waits for its children{OWN_OUTCOME}"));
        Err(Failure::new(FailureKind::JobUnfinished, format!("{ended} of {count} have ended")))
    }

    fn read_children(&self) -> Result<Vec<Message>, Failure> {
        if std::io::stdin().is_terminal() {
            return Err(
                Failure::usage("there are no children").hint("one body a line on standard input")
            );
        }
        let mut children = Vec::new();
        for (line, number) in Lines::new(std::io::stdin()).zip(1_u64..) {
            let body = line.and_then(lines::text).map_err(|why| {
                Failure::failed(format!("cannot read the children at line {number}: {why}"))
            })?;
            if !body.is_empty() {
                let tag = self.tag.clone();
                children.push(Message { body: Some(body), tag, ..Message::default() });
            }
        }
        Ok(children)
    }

    fn request(&self, children: &[Message], first: u32) -> Join {
        let mut bytes = 0;
        let part =
            children.iter().skip(first as usize).take(REQUEST_CHILDREN).take_while(|child| {
                let has_room = bytes < REQUEST_BYTES;
                bytes += child.body.as_ref().map_or(0, String::len);
                has_room
            });
        Join {
            queue: self.queue.clone(),
            children: Some(part.cloned().collect()),
            count: Some(u32::try_from(children.len()).unwrap_or(u32::MAX)),
            first: Some(first),
            ..self.reading()
        }
    }

    /// Returns a request that begins no join, and gives no result to another line than its own.
    fn question(&self, children: &[Message], first: u32) -> Join {
        if self.with_calls {
            return self.reading();
        }
        let request = self.request(children, first);
        Join { calls: request.children, children: None, ..request }
    }

    fn reading(&self) -> Join {
        Join { with_calls: Some(self.with_calls), ..Join::default() }
    }

    async fn call(&self, token: &str, request: &Join) -> Result<JoinAnswer, Failure> {
        let path = format!("joins/{}", self.name);
        let body = json!(request);
        let endpoint = &self.endpoint.endpoint;
        let answer =
            through_outage(endpoint, async |client| client.lease_call(token, &path, &body).await)
                .await?;
        serde_json::from_slice(&answer)
            .map_err(|error| Failure::failed(format!("cannot read the join: {error}")))
    }
}

fn print(format: Format, children: &[Job]) -> Result<(), Failure> {
    if format == Format::Json {
        return output::print(format, &json!({ "children": children }), |_json| String::new());
    }
    let mut results = Vec::new();
    for child in children {
        let id = &child.message_id;
        if child.state != JobState::Succeeded {
            let error =
                child.error.as_deref().map(|error| format!(": {error}")).unwrap_or_default();
            return Err(Failure::new(
                FailureKind::JobFailed,
                format!("child {id} has ended as {}{error}", child.state.word()),
            ));
        }
        if child.details_hidden.is_some() {
            let reason = format!("reading the result of {id} needs the permission for its group");
            return Err(Failure::failed(reason));
        }
        let result = BASE64_STANDARD.decode(child.result_base64.as_deref().unwrap_or_default());
        let result =
            result.map_err(|error| Failure::failed(format!("cannot read {id}: {error}")))?;
        if let Some(line) = child.message.as_ref().and_then(|message| message.body.as_ref()) {
            results.extend_from_slice(line.as_bytes());
            results.push(b'\t');
        }
        results.extend_from_slice(result.strip_suffix(b"\n").unwrap_or(&result));
        results.push(b'\n');
    }
    output::write_body(&results).map(drop)
}
