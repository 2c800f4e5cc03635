//! `waybill queue create`, `update`, `pause` and `resume`.

use serde_json::{Map, json};
use waybill_admin::queues::{Change, Edit, QueueError};
use waybill_ops::clock::now_ms;
use waybill_sidecar::http::wire::{ManagedQueue, QueueEdit};

use super::brokers::QueueBrokers;
use super::{ChangeArgs, NameArgs, path, reword, warn, whereabouts};
use crate::endpoint::Endpoint;
use crate::failure::Failure;
use crate::output::{self, Format};

impl ChangeArgs {
    pub(super) fn edit(&self) -> Edit {
        let code_may_change = self.code_may_change.as_deref().map(|word| word == "on");
        Edit { settings: self.settings.0.clone(), code_may_change }
    }
}

pub(super) async fn run(queue: &NameArgs, change: &Change, format: Format) -> Result<(), Failure> {
    let name = &queue.name;
    let changed = match Endpoint::chosen() {
        Some(endpoint) => through(endpoint, name, change).await?,
        None => at_brokers(&QueueBrokers::new(&queue.address), name, change).await?,
    };
    warn(&changed.warnings, format);
    let mut fields =
        json!({"name": changed.name, "paused": changed.paused, "settings": changed.settings});
    if let Some(tenants) = &changed.held_tenants {
        fields["heldTenants"] = json!(tenants);
    }
    if let Some(home) = &changed.place.home {
        fields["home"] = json!(home);
    }
    if let Some(brokers) = &changed.place.moving_from {
        fields["movingFrom"] = json!(brokers);
    }
    output::print(format, &json!({"queue": fields, "result": changed.result}), |_json| {
        text(&changed)
    })
}

/// Changes a job queue without printing, and returns the report.
pub(super) async fn apply(
    brokers: &QueueBrokers,
    name: &str,
    change: &Change,
) -> Result<String, Failure> {
    let changed = at_brokers(brokers, name, change).await?;
    let mut report = text(&changed);
    for warning in &changed.warnings {
        report += &format!("; {warning}");
    }
    Ok(report)
}

fn text(ManagedQueue { name, result, place, brokers, .. }: &ManagedQueue) -> String {
    format!("job queue {name} {result}{}", whereabouts(place, *brokers))
}

async fn at_brokers(
    brokers: &QueueBrokers,
    name: &str,
    change: &Change,
) -> Result<ManagedQueue, Failure> {
    match (brokers.queues().change(name, change, now_ms()).await, change) {
        (Ok(changed), _) => Ok(changed.into()),
        (Err(error @ QueueError::Stays(_)), Change::Create { home: Some(home), .. }) => {
            Err(brokers
                .failure(error, name)
                .hint(format!("waybill queue move {name} --home {home}")))
        }
        (Err(error), _) => Err(brokers.failure(error, name)),
    }
}

async fn through(
    endpoint: Endpoint<'_>,
    name: &str,
    change: &Change,
) -> Result<ManagedQueue, Failure> {
    let body = |edit: &Edit, home: &Option<String>| {
        let settings = Map::from_iter(edit.settings.to_map());
        json!(QueueEdit { settings, code_may_change: edit.code_may_change, home: home.clone() })
    };
    let (call, body) = match change {
        Change::Create { edit, home } => ("/create", body(edit, home)),
        Change::Update(edit) => ("/configure", body(edit, &None)),
        Change::Pause => ("/pause", json!({})),
        Change::Resume => ("/resume", json!({})),
        Change::Hold(tenant) => ("/pause", json!({"tenant": tenant})),
        Change::Release(tenant) => ("/resume", json!({"tenant": tenant})),
    };
    endpoint.post(&path(name, call), &body).await.map_err(|failure| reword(failure, name))
}
