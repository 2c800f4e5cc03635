//! The request of one job, from its connection to its ending.

use std::error::Error;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use waybill_ops::clock;
use waybill_protocol::job::{RESULT_BYTES_MAX, shorten_error};

use super::Handler;
use super::answer::{self, Verdict};
use super::connections::{Connection, HangUp};
use super::request::with_split_checkpoint;
use crate::work::ending::{self, Ending, Outcome, Trouble};
use crate::work::job::JobContext;

/// How much of a failure's body is read, and how long it may take to arrive.
const ERROR_BODY_BYTES: usize = 1024 * 1024;
const ERROR_WAIT: Duration = Duration::from_secs(2);
/// A reused connection that ends this soon may have been closed before the request arrived.
const CLOSE_RACE: Duration = Duration::from_millis(100);
/// Requests that break within this time have one cause. A proxy whose application is down from
/// the start answers sooner.
const TOGETHER: Duration = Duration::from_millis(200);
/// A server that refuses the headers and leaves the body unread resets the connection this soon.
const REFUSAL_TIME: Duration = Duration::from_secs(1);

/// The times at which the last two requests to a handler broke, the earlier one first.
#[derive(Default)]
pub(super) struct Breaks(Mutex<[Option<Instant>; 2]>);

impl Breaks {
    fn record(&self) -> Instant {
        let mut times = self.0.lock();
        let ([_, last], now) = (*times, Instant::now());
        *times = [last, Some(now)];
        now
    }

    /// Returns whether another request has broken just before the one at `at`, or since.
    fn has_other(&self, at: Instant) -> bool {
        let [earlier, _] = *self.0.lock();
        earlier.is_some_and(|earlier| earlier + TOGETHER >= at)
    }
}

/// The handler's first reaction to a request.
enum Reply {
    Answer(Box<(Response<Incoming>, Connection)>),
    Broken(hyper::Error),
    /// A reused connection has ended, perhaps before the request arrived.
    Closed,
    /// The request was not sent, for this reason.
    Unsent(String),
}

impl Reply {
    fn may_refuse_headers(&self, began: Instant) -> bool {
        match self {
            Self::Answer(answer) => matches!(answer.0.status().as_u16(), 400 | 413 | 431),
            Self::Broken(_) | Self::Closed => began.elapsed() < REFUSAL_TIME,
            Self::Unsent(_) => false,
        }
    }
}

pub(super) struct Exchange<'a> {
    handler: &'a Handler,
    context: &'a JobContext,
    /// That of the connection which has the request.
    hang_up: Mutex<Option<HangUp>>,
}

impl<'a> Exchange<'a> {
    pub(super) fn new(handler: &'a Handler, context: &'a JobContext) -> Self {
        Self { handler, context, hang_up: Mutex::default() }
    }

    /// Posts a job whose `request` has this `checkpoint`.
    pub(super) async fn post(
        &self,
        request: Request<Full<Bytes>>,
        checkpoint: &str,
        is_retry: bool,
    ) -> Ending {
        if self.handler.ready_path.is_some()
            && let Err(reason) = Box::pin(self.handler.check_ready()).await
        {
            return unsent(&reason);
        }
        let _running = match &self.handler.probes {
            Some(probes) => match probes.admit().await {
                Ok(running) => Some(running),
                Err(reason) => return unsent(&reason),
            },
            None => None,
        };
        let split = with_split_checkpoint(&request, checkpoint);
        let began = Instant::now();
        let mut reply = self.send(request).await;
        if let Some(split) = split.filter(|_| reply.may_refuse_headers(began)) {
            tracing::warn!(
                "the handler's server refuses the long Waybill-Checkpoint, retrying with \
                 Waybill-Checkpoint-Base64-1 to -3; read those too, or use --envelope"
            );
            // Its connection could occupy the server's only thread.
            let broken = Some(reply).filter(|it| matches!(it, Reply::Broken(_) | Reply::Closed));
            reply = match (Box::pin(self.send(*split)).await, broken) {
                // The first request was no refusal: it has killed the server.
                (Reply::Unsent(_), Some(broken)) => broken,
                (second, _) => second,
            };
        }
        let read = match reply {
            Reply::Answer(answer) => {
                let (response, connection) = *answer;
                self.read(response, connection, began).await
            }
            Reply::Broken(error) => Err(error),
            Reply::Closed => {
                self.handler.breaks.record();
                return Ending::new(Outcome::Interrupted);
            }
            Reply::Unsent(reason) => return unsent(&reason),
        };
        // The connection has ended, or may serve another job.
        *self.hang_up.lock() = None;
        match read {
            Ok(ending) if ending.trouble == Some(Trouble::BadGateway) => {
                // A series of these is no crash, and the wait for one would slow every job down.
                if self.context.gateway.lock().is_in_doubt()
                    && !self.context.signalled.is_cancelled()
                {
                    return ending;
                }
                // Jobs that crash the application at once would otherwise fail together to the end.
                let may_have_run =
                    is_retry || self.handler.ready_path.is_some() || began.elapsed() > TOGETHER;
                self.judge_break(ending, may_have_run).await
            }
            Ok(ending) => ending,
            Err(error) if error.is_parse() => failure(&error, began),
            Err(error) => self.judge_break(failure(&error, began), true).await,
        }
    }

    /// Warns the handler, and returns when it seems to have ended. The post must not be dropped.
    pub(super) async fn hang_up(&self) {
        let open = self.hang_up.lock().take();
        if let Some(open) = open {
            open.run().await;
        }
    }

    async fn send(&self, mut request: Request<Full<Bytes>>) -> Reply {
        // Each further round uses up one idle connection.
        loop {
            let mut connection = match self.handler.connections.get().await {
                Ok(connection) => connection,
                Err(error) => return Reply::Unsent(error.to_string()),
            };
            *self.hang_up.lock() = Some(connection.hang_up.clone());
            let began = Instant::now();
            let mut failure = match connection.sender.try_send_request(request).await {
                Ok(response) => return Reply::Answer(Box::new((response, connection))),
                Err(failure) => failure,
            };
            let unsent = failure.take_message();
            let error = failure.into_error();
            let may_be_race = connection.is_reused() && began.elapsed() < CLOSE_RACE;
            match unsent {
                Some(unsent) if connection.is_reused() => request = unsent,
                Some(_) => return Reply::Unsent(error.to_string()),
                None if may_be_race && !error.is_parse() => return Reply::Closed,
                None => return Reply::Broken(error),
            }
        }
    }

    /// Returns `failure` for a request that has broken alone, while its worker goes on.
    async fn judge_break(&self, failure: Ending, may_have_run: bool) -> Ending {
        let at = self.handler.breaks.record();
        // The wait for a signal is also the time for the other requests to break.
        if self.context.is_stopping().await {
            Ending::new(Outcome::Interrupted)
        } else if may_have_run && self.handler.breaks.has_other(at) {
            let trouble = failure.trouble.or(Some(Trouble::Crash));
            Ending { outcome: Outcome::Crashed, trouble, ..failure }
        } else {
            failure
        }
    }

    async fn read(
        &self,
        response: Response<Incoming>,
        connection: Connection,
        began: Instant,
    ) -> hyper::Result<Ending> {
        let Self { handler, context, .. } = *self;
        let (head, mut body) = response.into_parts();
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(clock::now_ms().unsigned_abs());
        let Verdict { outcome, trouble, remark } =
            answer::judge(head.status, &head.headers, &context.fail_on, now);
        let mut bytes = Vec::new();
        if outcome != Outcome::Succeeded {
            // The outcome stands, whatever becomes of its explanation.
            let read =
                timeout(ERROR_WAIT, read_body(&mut body, &mut bytes, ERROR_BODY_BYTES)).await;
            if matches!(read, Ok(Ok(()))) && bytes.len() <= ERROR_BODY_BYTES {
                handler.connections.keep(connection);
            }
            if let Outcome::Snoozed(_) = outcome {
                return Ok(Ending::new(outcome));
            }
            let text = shorten_error(String::from_utf8_lossy(&bytes).trim(), ending::ERROR_BYTES);
            let advice = answer::timeout_advice(&text, began.elapsed()).unwrap_or_default();
            let reason = format!("HTTP {}{remark}{advice}", head.status);
            return Ok(Ending { trouble, ..Ending::with_error(outcome, &text, &reason) });
        }
        if context.keeps_result {
            read_body(&mut body, &mut bytes, RESULT_BYTES_MAX).await?;
        } else {
            while body.frame().await.transpose()?.is_some() {}
        }
        if let Some(reason) = ending::oversize(&bytes) {
            return Ok(Ending::with_error(Outcome::FailedForGood, "", &reason));
        }
        handler.connections.keep(connection);
        Ok(Ending::success(context.keeps_result.then(|| bytes.into())))
    }
}

/// Reads to the end, or until there are more than `limit` bytes.
async fn read_body(body: &mut Incoming, bytes: &mut Vec<u8>, limit: usize) -> hyper::Result<()> {
    while bytes.len() <= limit
        && let Some(frame) = body.frame().await
    {
        bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    Ok(())
}

pub(super) fn unsent(reason: &str) -> Ending {
    tracing::warn!(reason, "a job did not reach the handler");
    Ending { trouble: Some(Trouble::NotReady), ..Ending::new(Outcome::Released) }
}

/// Returns the failure of a job whose request got no complete answer.
fn failure(error: &hyper::Error, began: Instant) -> Ending {
    let seconds = began.elapsed().as_secs_f64();
    let cause = error.source().map_or_else(|| error.to_string(), ToString::to_string);
    let reason = if error.is_parse() {
        format!("the handler's answer is not HTTP/1: {cause}")
    } else {
        format!(
            "the handler's side ended the connection after {seconds:.1} s: {cause}; look for a \
             crash, or a time limit of its server or a proxy"
        )
    };
    Ending::with_error(Outcome::Failed(None), "", &reason)
}
