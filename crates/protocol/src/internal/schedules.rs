//! The schedules of a job queue: their definitions, and the requests about them.
//!
//! Times are Unix milliseconds. A [`Definition`] is also stored, so its fields keep their names.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::job::JobState;
use crate::remoting::codes::{own, response};
use crate::remoting::{Command, JsonBody};

/// The property with the planned time of a schedule's job.
pub const TICK_PROPERTY: &str = "waybill-tick";
/// The most schedules in one page of a list.
pub const PAGE_MAX: usize = 1_000;
/// The time zone of a schedule that names none.
pub const DEFAULT_TIMEZONE: &str = "UTC";

const NAME_BYTES_MAX: usize = 128;
/// The field of a response with its [`RefusalKind`].
const REFUSAL: &str = "scheduleRefusal";

/// Checks the name of a schedule.
///
/// # Errors
/// The text describes the valid names.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.:@".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!("the name of a schedule has 1 to {NAME_BYTES_MAX} letters, digits or any of _-.:@"))
}

/// What happens at a planned time while the last job is unfinished.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Overlap {
    /// The job is sent.
    #[default]
    Allow,
    /// The time gets no job.
    Skip,
}

/// Which planned times run after an outage, or after a time without workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Missed {
    /// The last one.
    #[default]
    Latest,
    /// The last 100.
    All,
    /// Those of the last five minutes.
    None,
}

/// The source of a schedule's definition. No other may change it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Owner {
    /// A call at run time, or a command.
    #[default]
    Api,
    /// The code of the queue's workers.
    Code,
    /// A JobQueue resource.
    Operator,
}

/// The job that a schedule sends. Its fields are those of a send over HTTP.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobTemplate {
    /// The body, if it is text. Without any, the body is `{}`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Any other body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    /// The tag.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// The keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// The user properties, which include the tenant and the unique key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
    /// The order key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_group: Option<String>,
    /// The priority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
    /// The time from the send until the job is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// The time before which no job is due, instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliver_at: Option<u64>,
    /// The time after which a job that is due expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expire_after_ms: Option<u64>,
}

impl JobTemplate {
    /// Returns the body of the jobs, or `None` if it is not Base64.
    #[must_use]
    pub fn bytes(&self) -> Option<Bytes> {
        match (&self.body, &self.body_base64) {
            (_, Some(encoded)) => BASE64_STANDARD.decode(encoded).ok().map(Bytes::from),
            (Some(text), None) => Some(Bytes::from(text.clone())),
            (None, None) => Some(Bytes::from_static(b"{}")),
        }
    }

    /// Sets the body of the jobs.
    pub fn set_body(&mut self, body: &[u8]) {
        self.body = str::from_utf8(body).ok().map(str::to_owned);
        self.body_base64 = match self.body {
            Some(_) => None,
            None => Some(BASE64_STANDARD.encode(body)),
        };
    }
}

/// When a schedule sends which job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Definition {
    /// Minute, hour, day, month and weekday.
    pub cron: String,
    /// An IANA name.
    pub timezone: String,
    /// The rule for a time at which the last job is unfinished.
    pub overlap: Overlap,
    /// The rule for times that have passed.
    pub missed: Missed,
    /// The job.
    pub job: JobTemplate,
    /// Another job queue that gets the jobs. Only a schedule in code may name one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
}

impl Definition {
    /// Defines a schedule with all defaults.
    #[must_use]
    pub fn new(cron: &str) -> Self {
        Self {
            cron: cron.to_owned(),
            timezone: DEFAULT_TIMEZONE.to_owned(),
            overlap: Overlap::default(),
            missed: Missed::default(),
            job: JobTemplate::default(),
            target: None,
        }
    }
}

/// The newest job of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastJob {
    /// Its id.
    pub message_id: String,
    /// Its planned time, or that of the run by hand.
    pub tick: i64,
    /// Its state, if a broker that responds still knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<JobState>,
}

/// A schedule as it is shown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Schedule {
    /// Its name.
    pub name: String,
    /// Its definition. In the response to a change, the job is empty.
    #[serde(flatten)]
    pub definition: Definition,
    /// The source of the definition.
    pub owner: Owner,
    /// Whether its planned times pass without a job.
    pub paused: bool,
    /// The next three planned times, unless it is paused. The first has passed if it is late.
    pub next: Vec<i64>,
    /// Its newest job. The response to a change leaves it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_job: Option<LastJob>,
    /// Why it is late.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// One schedule of a [`Declaration`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Declared {
    /// Its name.
    pub name: String,
    /// Its definition.
    pub definition: Definition,
    /// Whether it is paused. Without a value, a pause stays as it is.
    pub paused: Option<bool>,
    /// The job timeout of a queue that has none of its own, if a sidecar passes the schedule on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sidecar_timeout_ms: Option<i64>,
}

impl Declared {
    /// States a definition, and leaves a pause as it is.
    #[must_use]
    pub fn new(name: String, definition: Definition) -> Self {
        Self { name, definition, paused: None, sidecar_timeout_ms: None }
    }
}

/// All schedules that one worker's code, or the JobQueue, defines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Declaration {
    /// The source.
    pub owner: Owner,
    /// The schedules.
    pub schedules: Vec<Declared>,
    /// Whether this is a worker's first list, which changes definitions at once.
    pub is_start: bool,
    /// The name and the time in a tick of 0.4.0's libraries, which the worker has received.
    pub tick: Option<(String, String)>,
    /// The name of the worker's session, with whose end the list is withdrawn.
    #[serde(default)]
    pub worker: Option<String>,
    /// Whether that worker takes no more jobs, and only withdraws its earlier list.
    #[serde(default)]
    pub is_leaving: bool,
}

/// What a put expects to find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Expected {
    /// Anything.
    Any,
    /// No schedule, or an equal one.
    Absent,
    /// A schedule.
    Present,
}

/// The body of READ_SCHEDULES and CHANGE_SCHEDULES. Each request can be repeated safely.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs, reason = "the text of each variant explains its fields")]
pub enum ScheduleRequest {
    /// Lists up to `max` schedules whose names follow `after`.
    List { after: Option<String>, max: usize },
    /// Reads one schedule.
    Get { name: String },
    /// Creates or replaces a schedule of [`Owner::Api`].
    Put { schedule: Box<Declared>, expected: Expected },
    /// Pauses or resumes a schedule.
    Pause { name: String, paused: bool },
    /// Sends the job now, with this id, unless a broker knows the id.
    Run { name: String, id: String },
    /// Deletes a schedule of [`Owner::Api`], or with `force` that of any owner.
    Delete { name: String, force: bool },
    /// States all schedules of an owner.
    Declare(Declaration),
}

impl ScheduleRequest {
    /// Returns whether it changes nothing.
    #[must_use]
    pub fn is_read(&self) -> bool {
        matches!(self, Self::List { .. } | Self::Get { .. })
    }

    /// Describes it for the audit line, without the body of any job.
    #[must_use]
    pub fn summary(&self) -> String {
        let text = |Declared { name, definition, .. }: &Declared| {
            format!("{name:.128} cron='{:.128}' {:.64}", definition.cron, definition.timezone)
        };
        match self {
            Self::List { .. } => "list".to_owned(),
            Self::Get { name } => format!("get {name:.128}"),
            Self::Put { schedule, .. } => format!("put {}", text(schedule)),
            Self::Pause { name, paused: true } => format!("pause {name:.128}"),
            Self::Pause { name, paused: false } => format!("resume {name:.128}"),
            Self::Run { name, id } => format!("run {name:.128} as {id:.128}"),
            Self::Delete { name, .. } => format!("delete {name:.128}"),
            Self::Declare(list) => {
                let first = Vec::from_iter(list.schedules.iter().take(8).map(text));
                format!("declare {}: {}", list.schedules.len(), first.join(", "))
            }
        }
    }

    /// Returns the request to any broker of the cluster. Its response is a [`ScheduleAnswer`].
    #[must_use]
    pub fn command(&self, queue: &str) -> Command {
        let code = if self.is_read() { own::READ_SCHEDULES } else { own::CHANGE_SCHEDULES };
        let mut command = Command::request(code).with_json(self);
        command.ext.set("topic", queue);
        command
    }
}

/// The response to a [`ScheduleRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScheduleAnswer {
    /// The page of a list, or the schedule that the request names, unless it was deleted.
    pub schedules: Vec<Schedule>,
    /// The name after which the next page begins, if there is one.
    pub next: Option<String>,
    /// Whether a schedule was changed, or a job was sent.
    pub changed: bool,
    /// For a run, the id of its job, or of the unfinished job that has prevented it.
    pub job_id: Option<String>,
    /// The declared schedules and settings that have no effect, and why.
    pub warnings: Vec<String>,
}

impl JsonBody for ScheduleRequest {}
impl JsonBody for ScheduleAnswer {}

/// The reasons for which the broker that has a queue's schedules rejects a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalKind {
    /// The name or the definition is invalid.
    Invalid,
    /// There is no such schedule.
    NotFound,
    /// The schedule has another owner, or another definition than the request expects.
    Conflict,
    /// The queue has as many schedules as it may.
    TooMany,
    /// The queue has no room for the job of a run.
    QueueFull,
}

impl RefusalKind {
    const WORDS: [(Self, &str); 5] = [
        (Self::Invalid, "invalid"),
        (Self::NotFound, "notFound"),
        (Self::Conflict, "conflict"),
        (Self::TooMany, "tooMany"),
        (Self::QueueFull, "queueFull"),
    ];

    /// Returns the response with this reason.
    #[must_use]
    pub fn response(self, text: impl Into<String>) -> Command {
        let mut answer = Command::response(response::ILLEGAL_OPERATION, text.into());
        if let Some((_, word)) = Self::WORDS.into_iter().find(|(kind, _)| *kind == self) {
            answer.ext.set(REFUSAL, word);
        }
        answer
    }

    /// Reads the reason of a response, if it has one.
    #[must_use]
    pub fn of(answer: &Command) -> Option<Self> {
        let given = answer.ext.get(REFUSAL)?;
        Self::WORDS.into_iter().find(|(_, word)| *word == given).map(|(kind, _)| kind)
    }
}

/// Returns the name in JSON of an [`Overlap`], a [`Missed`] or an [`Owner`].
#[must_use]
pub fn word(value: impl Serialize) -> String {
    serde_json::json!(value).as_str().unwrap_or_default().to_owned()
}
