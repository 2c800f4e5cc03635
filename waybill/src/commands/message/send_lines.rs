//! `waybill message send --lines`: sends the lines that are ready together, round by round.
//!
//! A round ends before the next begins, so a failure or a signal leaves known lines sent.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use futures::future::join_all;
use waybill_ops::clock;
use waybill_protocol::grpc::v2;

use super::lines;
use super::send::{
    SendArgs, deadline_warning, input, is_repeat, message, note_repeat, note_unchecked,
};
use crate::client::{CallError, Client, JobOptions, MessageIds, Session};
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::shutdown;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// A batch goes to one queue. A round has at most this fraction of the lines before it, so that a
/// short input still spreads over queues and brokers.
const ROUND_DIVISOR: usize = 16;

struct Line {
    number: u64,
    id: String,
    /// Like a key, such an id may choose the broker.
    has_own_id: bool,
    options: JobOptions,
    message: v2::Message,
}

/// Lines that may be in flight together.
#[derive(Default)]
struct Round {
    /// Whether they may be separate sends, of which a refused one cannot stop the others.
    is_parallel: bool,
    lines: Vec<Line>,
    /// Their message groups, lite topics and keys. Lines that share one are stored in order.
    order_names: HashSet<String>,
    /// The keys of every line, while the lines can be one batch, which is stored whole and in
    /// order. Different keys may belong to different brokers, for deduplication.
    batch_keys: Option<Vec<String>>,
}

impl Round {
    /// Adds a line, or returns it if it must wait for this round.
    fn add(&mut self, line: Line) -> Option<Line> {
        let system = line.message.system_properties.clone().unwrap_or_default();
        let is_plain = system.message_type() == v2::MessageType::Normal
            && !line.has_own_id
            && !line.options.need_http();
        let fits_batch = is_plain && self.batch_keys.as_ref() == Some(&system.keys);
        let names = system.keys.iter().chain(&system.message_group).chain(&system.lite_topic);
        let names = names.chain(line.has_own_id.then_some(&system.message_id));
        if self.lines.is_empty() {
            self.batch_keys = is_plain.then(|| system.keys.clone());
        } else if !fits_batch {
            if !self.is_parallel
                || self.is_batch()
                || names.clone().any(|name| self.order_names.contains(name))
            {
                return Some(line);
            }
            self.batch_keys = None;
        }
        self.order_names.extend(names.cloned());
        self.lines.push(line);
        None
    }

    fn is_batch(&self) -> bool {
        self.batch_keys.is_some() && self.lines.len() > 1
    }
}

struct Sender<'a> {
    client: &'a Client,
    args: &'a SendArgs,
    ids: MessageIds,
    sent: usize,
    repeats: usize,
    last_line: u64,
    has_priorities: bool,
    has_delays: bool,
    /// Those that were shown. There are only a few texts.
    warnings: HashSet<String>,
}

pub(super) async fn run(args: &SendArgs, format: Format) -> Result<(), Failure> {
    let json = lines::JsonOptions {
        delay: args.delay,
        has_expiry: args.expire_after.is_some(),
        is_once: args.once,
    };
    let mut chunks = lines::read(input(args)?, args.json_lines.then_some(json));
    let client = Client::connect(&args.endpoint.endpoint, "send", 0).await?;
    let session = Session::producer(&client, &args.topic).await?;
    let types = match args.json_lines {
        true => client.query_route(&args.topic).await?,
        false => Default::default(),
    };
    let mut sender = Sender {
        client: &client,
        args,
        ids: MessageIds::new(),
        sent: 0,
        repeats: 0,
        last_line: 0,
        has_priorities: types.contains(&v2::MessageType::Priority),
        has_delays: types.contains(&v2::MessageType::Delay),
        warnings: HashSet::new(),
    };
    let mut signal = std::pin::pin!(shutdown::deferred());
    let mut reported = Instant::now();
    let mut chunk = lines::Chunk::new();
    let mut next = None;
    loop {
        let is_used_up = chunk.is_empty() && next.is_none();
        // A signal never cuts a round short, so the count is exact.
        tokio::select! {
            biased;
            exit_code = &mut signal => sender.exit(exit_code, format),
            read = chunks.recv(), if is_used_up => match read {
                Some(read) => chunk = read,
                None => break,
            },
            () = std::future::ready(()), if !is_used_up => {}
        }
        next = sender.send_round(next, &mut chunk).await?;
        if reported.elapsed() >= PROGRESS_INTERVAL {
            output::progress(format, &format!("sent {} …", sender.count()));
            reported = Instant::now();
        }
    }
    session.close().await?;
    let dropped = match sender.repeats {
        0 => String::new(),
        repeats => format!("; {repeats} of them repeated earlier ones, and were not stored"),
    };
    output::print(format, &serde_json::json!({"sent": sender.sent}), |_json| {
        format!("sent {} to {}{dropped}", sender.count(), args.topic)
    })
}

impl Sender<'_> {
    /// Sends `first` and lines from the front of `chunk`. Returns the next round's first line.
    async fn send_round(
        &mut self,
        first: Option<Line>,
        chunk: &mut lines::Chunk,
    ) -> Result<Option<Line>, Failure> {
        let mut round = Round { is_parallel: self.args.parallel, ..Round::default() };
        let mut next = first.and_then(|line| round.add(line));
        while next.is_none()
            && round.lines.len() < (self.sent / ROUND_DIVISOR).max(1)
            && let Some((number, content)) = chunk.pop_front()
        {
            match content {
                Ok(mut content) => {
                    // A priority that the user wrote for such a topic is left to be refused.
                    if content.is_copy && !self.has_priorities {
                        content.priority = None;
                    }
                    content.due_ms.take_if(|ms| !self.has_delays && *ms <= clock::now_ms());
                    let has_own_id = content.id.is_some();
                    let id = content.id.take().unwrap_or_else(|| self.ids.next());
                    let mut options = content.options;
                    options.has_unique_key |= self.args.unique_key.is_some();
                    options.has_own_settings |= self.args.has_own_settings();
                    let message = message(self.args, content, id.clone());
                    next = round.add(Line { number, id, has_own_id, options, message });
                }
                Err(reason) => {
                    self.send(&round).await?;
                    let failure = self.stopped(number, Failure::failed(reason));
                    let hint =
                        format!("correct the line, and send the rest with tail -n +{number}");
                    return Err(if self.sent == 0 { failure } else { failure.hint(hint) });
                }
            }
        }
        self.send(&round).await?;
        Ok(next)
    }

    async fn send(&mut self, round: &Round) -> Result<(), Failure> {
        if round.is_batch() {
            self.send_batch(&round.lines).await
        } else {
            self.send_each(&round.lines).await
        }
    }

    async fn send_batch(&mut self, lines: &[Line]) -> Result<(), Failure> {
        let [first, .., last] = lines else { return self.send_each(lines).await };
        match self.client.send(lines.iter().map(|line| line.message.clone()).collect()).await {
            Ok(results) => {
                // Apache's proxy has one result for the whole batch.
                let has_each = results.len() == lines.len();
                for (index, line) in lines.iter().enumerate() {
                    self.record(line, results.get(index).filter(|_| has_each));
                }
            }
            // One line may be the cause, or their number.
            Err(error) if has_stored_nothing(&error) => {
                for line in lines.chunks(1) {
                    self.send_each(line).await?;
                }
            }
            Err(error) => {
                let doubt = format!("the lines up to {} may be stored", last.number);
                return Err(self.stopped(first.number, Failure::from(error).after(&doubt)));
            }
        }
        Ok(())
    }

    async fn send_each(&mut self, lines: &[Line]) -> Result<(), Failure> {
        let client = self.client;
        let answers =
            join_all(lines.iter().map(|it| client.send_job(it.message.clone(), it.options))).await;
        let mut failures = Vec::new();
        for (line, answer) in lines.iter().zip(answers) {
            match answer {
                Ok((result, warnings)) => {
                    warnings.iter().for_each(|warning| self.warn_once(line.number, warning));
                    self.record(line, result.as_ref());
                }
                Err(error) => failures.push((line.number, error)),
            }
        }
        let Some((number, error)) = failures.first().cloned() else { return Ok(()) };
        let mut failure = Failure::from(error);
        if let Some(last) = lines.last().filter(|last| last.number > number) {
            let failed: Vec<_> = failures.iter().map(|(number, _)| number.to_string()).collect();
            let (last, failed) = (last.number, failed.join(", "));
            failure = failure.after(&format!("the lines up to {last} are sent, except {failed}"));
        }
        Err(self.stopped(number, failure))
    }

    fn record(&mut self, line: &Line, result: Option<&v2::SendResultEntry>) {
        if let Some(repeat) = result.filter(|result| is_repeat(result, &line.id)) {
            note_repeat(&format!("line {}", line.number), repeat, &self.args.topic);
            self.repeats += 1;
        } else if let Some(result) = result {
            note_unchecked(format_args!("line {}", line.number), result);
        }
        if let Some(warning) = result.and_then(deadline_warning) {
            self.warn_once(line.number, warning);
        }
        self.sent += 1;
        self.last_line = line.number;
    }

    fn warn_once(&mut self, number: u64, warning: &str) {
        if self.warnings.insert(warning.to_owned()) {
            output::note(&format!("from line {number} on: {warning}"));
        }
    }

    fn count(&self) -> String {
        output::counted(self.sent as u64, "message", "messages")
    }

    fn stopped(&self, number: u64, failure: Failure) -> Failure {
        failure.after(&format!("sent {}, then stopped at line {number}", self.count()))
    }

    fn exit(&self, exit_code: i32, format: Format) -> ! {
        let text = format!("sent {}, then a signal stopped the command", self.count());
        let hint = format!("send the rest with tail -n +{}", self.last_line + 1);
        let _usual_code = Failure::failed(text).hint(hint).report(format);
        std::process::exit(exit_code)
    }
}

/// The API's codes are an HTTP status times 100, so these blame the request.
fn has_stored_nothing(error: &CallError) -> bool {
    matches!(error, CallError::Refused { code: 40_000..50_000, .. })
        && !error.is(v2::Code::RequestTimeout)
}
