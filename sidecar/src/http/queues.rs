//! The calls about job queues.

use hyper::StatusCode;
use serde_json::{Map, Value};
use waybill_admin::queues::CountedQueue;
use waybill_protocol::internal::job_queue::{Difference, FIELDS, Intent, Settings, check_name};
use waybill_protocol::internal::shell::quote;

use super::audit;
use super::body::parse;
use super::call::Call;
use super::errors::{Failure, Reply, json};
use super::routes::decode;
use super::wire::{API_LEVEL, OpenedQueue, Queue, QueueSettings, SettingDifference, UpdatedQueue};
use crate::messaging::NewMessage;
use crate::messaging::job_queues::{DescribedQueue, OpenQueue, QueueError};

/// Creates a job queue where the send of these messages would create a plain topic, whose jobs no
/// library could run.
pub(super) async fn create_for(call: &Call<'_>, messages: &[NewMessage]) -> Result<(), Failure> {
    let Some(NewMessage { topic, .. }) = messages.first() else { return Ok(()) };
    if !call.core.would_create_topic(&call.caller(), topic).await? {
        return Ok(());
    }
    let name = name(call)?;
    // A queue with the default settings would refuse them.
    if messages.iter().any(|job| !job.message_group.is_empty() || !job.lite_topic.is_empty()) {
        let text = format!(
            "{name} does not exist; create it first, for order keys with `waybill queue create {} \
             --ordered`",
            quote(&name)
        );
        return Err(Failure::new(StatusCode::NOT_FOUND, "TOPIC_NOT_FOUND", text));
    }
    let settings = Settings::default();
    let opening = async {
        let opened = call.core.open_queue(&call.caller(), &name, &settings).await;
        opened.map_err(|error| failure(error, &name, &settings))
    };
    audit::record_as(call, "creates the job queue", opening, |queue| queue.is_new).await.map(drop)
}

pub(super) async fn open(call: &Call<'_>) -> Reply {
    let name = name(call)?;
    let settings = settings_of(parse(&call.body)?, Intent::Open)?;
    let opening = async {
        let opened = call.core.open_queue(&call.caller(), &name, &settings).await;
        opened.map_err(|error| failure(error, &name, &settings))
    };
    let OpenQueue { group, is_new, mut warnings, .. } =
        audit::record(call, opening, |queue| queue.is_new || queue.has_stated).await?;
    let differences = settings.differences(&group);
    warnings.extend(Difference::explain(&name, &differences));
    let convert = |Difference { field, requested, actual }| SettingDifference {
        setting: field.name.to_owned(),
        requested,
        actual,
    };
    Ok(json(&OpenedQueue {
        name: decode(call.target.topic)?.into_owned(),
        api_level: API_LEVEL,
        created: is_new,
        paused: !group.consume_enable,
        settings: QueueSettings(Settings::of(&group)),
        command: Difference::command(&name, &differences),
        differences: unless_empty(differences.into_iter().map(convert).collect()),
        warnings: unless_empty(warnings),
    }))
}

pub(super) async fn update(call: &Call<'_>) -> Reply {
    let name = name(call)?;
    let settings = settings_of(parse(&call.body)?, Intent::Update)?;
    let updating = async {
        let updated = call.core.update_queue(&call.caller(), &name, &settings).await;
        updated.map_err(|error| failure(error, &name, &Settings::default()))
    };
    let group = audit::record(call, updating, |_group| true).await?;
    Ok(json(&UpdatedQueue {
        name: decode(call.target.topic)?.into_owned(),
        paused: !group.consume_enable,
        settings: QueueSettings(Settings::of(&group)),
    }))
}

pub(super) async fn describe(call: &Call<'_>) -> Reply {
    if let Some(Value::String(include)) = call.query()?.get("include") {
        return Box::pin(super::queue_admin::inspect(call, include)).await;
    }
    let name = name(call)?;
    let found = call.core.describe_queue(&call.caller(), &name).await;
    let DescribedQueue { group, placement, ceilings, counted } =
        found.map_err(|error| failure(error, &name, &Settings::default()))?;
    let queue = Queue::from(CountedQueue {
        group,
        placement: placement.unwrap_or_default(),
        ceilings,
        counts: counted.counts,
        approximate: counted.approximate,
        differs: false,
        views: Vec::new(),
    });
    Ok(json(&Queue {
        name: decode(call.target.topic)?.into_owned(),
        unavailable: unless_empty(counted.unavailable.into_iter().map(Into::into).collect()),
        ..queue
    }))
}

fn unless_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    (!items.is_empty()).then_some(items)
}

pub(super) fn name(call: &Call<'_>) -> Result<String, Failure> {
    let name = call.topic()?;
    check_name(&name).map_err(|why| Failure::new(StatusCode::BAD_REQUEST, "ILLEGAL_TOPIC", why))?;
    Ok(name)
}

/// In an update, null restores a default. Otherwise it states nothing.
pub(super) fn settings_of(values: Map<String, Value>, intent: Intent) -> Result<Settings, Failure> {
    let mut settings = Settings::default();
    for (name, value) in values {
        let Some(field) = FIELDS.iter().find(|field| field.name == name) else {
            let known: Vec<_> = FIELDS.iter().map(|field| field.name).collect();
            return Err(Failure::unknown_field(&name, &known));
        };
        if intent == Intent::Update || !value.is_null() {
            settings.set(field, &value).map_err(Failure::invalid)?;
        }
    }
    Ok(settings)
}

/// Names the command that creates the queue with these settings.
pub(super) fn not_found(name: &str, settings: &Settings) -> Failure {
    let mut command = format!("waybill queue create {}", quote(name));
    for (field, value) in settings.rows() {
        match value.as_bool() {
            Some(false) => {}
            Some(true) => command.extend([" --", field.option]),
            None => command += &format!(" --{} {}", field.option, field.typed(value)),
        }
    }
    let text = format!(
        "the job queue {name} does not exist; check its name, or create it with `{command}`"
    );
    Failure::new(StatusCode::NOT_FOUND, "QUEUE_NOT_FOUND", text)
}

fn failure(error: QueueError, name: &str, settings: &Settings) -> Failure {
    match error {
        QueueError::NotFound => not_found(name, settings),
        QueueError::Plain(text) => Failure::new(StatusCode::CONFLICT, "NOT_A_JOB_QUEUE", text),
        QueueError::Invalid(text) => Failure::invalid(text),
        QueueError::Withheld(text) => Failure::new(StatusCode::CONFLICT, "SETTING_FIXED", text),
        QueueError::Other(problem) => problem.into(),
    }
}
