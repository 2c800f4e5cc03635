//! Builds the OpenAPI document from the table of routes and the types of `wire`.

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::routes::{Operation, QueueCall, ROUTES, Route, ScheduleCall, ValueType};
use super::wire::{
    self, Ack, ChangeAnswer, CloseQueues, CountsAnswer, Entries, ErrorAnswer, Extend, Job,
    JobChange, JobIds, JobList, JobStatuses, LeaseAnswer, LeaseAnswers, Message, Messages, Nack,
    OpenSession, OpenedQueue, Queue, QueueChanges, QueueSettings, ReadAnswer, Recall, RecallAnswer,
    Receive, ReceiveAnswer, ReceiveFromQueues, SendAnswer, SendAnswers, UpdatedQueue,
};

const FAILURES: [(&str, &str); 14] = [
    ("400", "The request is invalid."),
    ("401", "The credentials are missing or wrong."),
    ("403", "The caller lacks a permission, or is a web page."),
    ("404", "There is no such topic, group, job or schedule."),
    ("408", "The request came too slowly."),
    ("409", "The request conflicts with the state of a lease, a job, a queue or a schedule."),
    ("413", "The request or a part of it is too large."),
    ("415", "The request is compressed."),
    ("422", "A join cannot end. Fail its job without a retry."),
    ("429", "There are too many calls. Retry."),
    ("500", "The server has failed."),
    ("501", "The calls are turned off, or the broker lacks this one."),
    ("503", "A broker is not available, or the queue is full. Retry."),
    ("504", "A broker has not answered in time. The call may have taken effect."),
];

pub(super) fn document() -> Value {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    let mut schemas = settings.into_generator();
    let mut paths = Map::new();
    for route in ROUTES {
        let method = route.operation.method().to_lowercase();
        paths.entry(route.path).or_insert(json!({}))[method] = operation(route, &mut schemas);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Waybill",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "A queue for long jobs. Times are Unix milliseconds.",
        },
        "security": [{}, { "basic": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas.take_definitions(true),
            "securitySchemes": { "basic": { "type": "http", "scheme": "basic" } },
        },
    })
}

fn operation(route: &Route, schemas: &mut SchemaGenerator) -> Value {
    let (request, answer) = bodies(route, schemas);
    let mut responses = json!({ "200": { "description": "Success.", "content": answer } });
    for (status, description) in FAILURES {
        let content = content::<ErrorAnswer>(schemas);
        responses[status] = json!({ "description": description, "content": content });
    }
    let mut operation = json!({
        "operationId": route.name,
        "tags": ["jobs"],
        "summary": route.summary,
        "parameters": parameters(route),
        "responses": responses,
    });
    if let Some(content) = request {
        let may_be_empty = matches!(
            route.name,
            "openQueue" | "createQueue" | "runSchedule" | "receive" | "ack" | "nack"
        );
        operation["requestBody"] = json!({ "required": !may_be_empty, "content": content });
    }
    operation
}

/// Returns the content of the request and of the answer.
fn bodies(route: &Route, schemas: &mut SchemaGenerator) -> (Option<Value>, Value) {
    match route.operation {
        Operation::Send => pair::<Message, SendAnswer>(schemas),
        Operation::SendBatch => pair::<Messages, SendAnswers>(schemas),
        Operation::SendRaw => {
            let bytes = json!({ "schema": { "type": "string", "format": "binary" } });
            (Some(json!({ "application/octet-stream": bytes })), content::<SendAnswer>(schemas))
        }
        Operation::OpenQueue => pair::<QueueSettings, OpenedQueue>(schemas),
        Operation::UpdateQueue => pair::<QueueChanges, UpdatedQueue>(schemas),
        Operation::DescribeQueue => (None, content::<Queue>(schemas)),
        Operation::Queue(kind) => queue_bodies(kind, schemas),
        Operation::Schedule(kind) => schedule_bodies(kind, schemas),
        Operation::Receive => pair::<Receive, ReceiveAnswer>(schemas),
        Operation::ReceiveFromQueues => pair::<ReceiveFromQueues, ReceiveAnswer>(schemas),
        Operation::CloseQueues => pair::<CloseQueues, Map<String, Value>>(schemas),
        Operation::Read => (None, content::<ReadAnswer>(schemas)),
        Operation::Ack => lease_bodies::<Ack, wire::Outcomes<Ack>>(route, schemas),
        Operation::Nack => lease_bodies::<Nack, wire::Outcomes<Nack>>(route, schemas),
        Operation::Extend => lease_bodies::<Extend, Entries<Extend>>(route, schemas),
        Operation::Join => pair::<wire::Join, wire::JoinAnswer>(schemas),
        Operation::Status | Operation::Cancel => (None, content::<Job>(schemas)),
        Operation::Statuses => pair::<JobIds, JobStatuses>(schemas),
        Operation::Events => (None, events()),
        Operation::WriteOutput => {
            lease_bodies::<wire::WriteOutput, Entries<wire::WriteOutput>>(route, schemas)
        }
        Operation::ReadOutput => (None, content::<wire::OutputAnswer>(schemas)),
        Operation::List => (None, content::<JobList>(schemas)),
        Operation::Counts => (None, content::<CountsAnswer>(schemas)),
        Operation::Change(_) => pair::<JobChange, ChangeAnswer>(schemas),
        Operation::Recall => pair::<Recall, RecallAnswer>(schemas),
        Operation::OpenSession => (Some(content::<OpenSession>(schemas)), events()),
        Operation::CloseSession | Operation::Document => {
            (None, content::<Map<String, Value>>(schemas))
        }
    }
}

fn queue_bodies(kind: QueueCall, schemas: &mut SchemaGenerator) -> (Option<Value>, Value) {
    match kind {
        QueueCall::List => (None, content::<wire::QueueList>(schemas)),
        QueueCall::Overview => (None, content::<wire::Overview>(schemas)),
        QueueCall::FindTopic => (None, content::<wire::FoundTopic>(schemas)),
        QueueCall::Create | QueueCall::Configure => {
            pair::<wire::QueueEdit, wire::ManagedQueue>(schemas)
        }
        QueueCall::Pause | QueueCall::Resume => {
            pair::<wire::QueuePause, wire::ManagedQueue>(schemas)
        }
        QueueCall::Move => pair::<wire::QueueMove, wire::QueueHome>(schemas),
        QueueCall::Delete => (None, content::<wire::QueueDeletion>(schemas)),
    }
}

fn schedule_bodies(kind: ScheduleCall, schemas: &mut SchemaGenerator) -> (Option<Value>, Value) {
    match kind {
        ScheduleCall::List => (None, content::<wire::ScheduleList>(schemas)),
        ScheduleCall::Declare => pair::<wire::DeclaredSchedules, wire::DeclarationAnswer>(schemas),
        ScheduleCall::Put => pair::<wire::ScheduleSettings, wire::ChangedSchedule>(schemas),
        ScheduleCall::Delete => (None, content::<wire::ScheduleDeletion>(schemas)),
        ScheduleCall::Run => pair::<wire::ScheduleRun, SendAnswer>(schemas),
        ScheduleCall::Get => (None, content::<wire::Schedule>(schemas)),
        ScheduleCall::Pause | ScheduleCall::Resume => {
            (None, content::<wire::ChangedSchedule>(schemas))
        }
    }
}

fn events() -> Value {
    json!({ "text/event-stream": { "schema": { "type": "string" } } })
}

fn lease_bodies<One: JsonSchema, List: JsonSchema>(
    route: &Route,
    schemas: &mut SchemaGenerator,
) -> (Option<Value>, Value) {
    if route.path.contains("{handle}") {
        pair::<One, LeaseAnswer>(schemas)
    } else {
        pair::<List, LeaseAnswers>(schemas)
    }
}

fn pair<Q: JsonSchema, A: JsonSchema>(schemas: &mut SchemaGenerator) -> (Option<Value>, Value) {
    (Some(content::<Q>(schemas)), content::<A>(schemas))
}

fn content<T: JsonSchema>(schemas: &mut SchemaGenerator) -> Value {
    json!({ "application/json": { "schema": schemas.subschema_for::<T>() } })
}

fn parameters(route: &Route) -> Vec<Value> {
    let text = json!({ "type": "string" });
    let mut all = Vec::new();
    for name in route.path.split('/').filter_map(|it| it.strip_prefix('{')?.strip_suffix('}')) {
        all.push(json!({ "name": name, "in": "path", "required": true, "schema": text }));
    }
    for (name, kind) in route.operation.parameters() {
        let schema = match kind {
            ValueType::Text => text.clone(),
            ValueType::Boolean => json!({ "type": "boolean" }),
            ValueType::Texts => json!({ "type": "array", "items": text }),
            ValueType::Number => json!({ "type": "integer", "format": "int64", "minimum": 0 }),
        };
        let required = (*name == "state" && route.operation == Operation::List)
            || (*name == "after" && route.operation == Operation::Read);
        all.push(json!({ "name": name, "in": "query", "required": required, "schema": schema }));
    }
    let with_names = ["{topic}", "{group}", "/queues", "/sessions", "/overview"];
    if with_names.iter().any(|name| route.path.contains(name)) {
        let name = json!({ "type": "string", "pattern": "^[a-zA-Z0-9_-]*$" });
        all.push(json!({ "name": "x-mq-namespace", "in": "header", "schema": name }));
    }
    all
}
