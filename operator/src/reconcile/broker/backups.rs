//! Creates and deletes a Broker's snapshots, and restores volumes from them.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{DeleteParams, DynamicObject, ListParams, PostParams};
use kube::{Api, ResourceExt};

use super::backup_jobs;
use crate::api::{Broker, Reason};
use crate::manifests::backup_jobs::origin;
use crate::manifests::backups::{claim_name, claims, plan, restored_backup, selector, snapshots};
use crate::names::number_of;
use crate::reconcile::objects::ApplyError;
use crate::reconcile::pods::ObservedPod;
use crate::reconcile::status::Outcome;
use crate::reconcile::{ApiError, Context, while_doing};

const NO_SNAPSHOTS: &str = "the cluster has no VolumeSnapshots: install a snapshot controller";

/// Creates due backups and deletes expired ones. Returns any problem, which does not affect the
/// brokers.
///
/// # Errors
/// An API request failed.
pub(crate) async fn reconcile(
    broker: &Broker,
    brokers: i32,
    pods: &[ObservedPod],
    context: &Context,
) -> Result<Option<Outcome>, ApiError> {
    let Some(backup) = broker.spec.backup.as_ref() else {
        return Ok(None);
    };
    if let Some(store) = &backup.objects {
        return backup_jobs::back_up(broker, backup, store, brokers, context).await;
    }
    match apply_plan(broker, backup, brokers, pods, context).await {
        Ok(failure) => Ok(failure.map(|message| failed(&message))),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Some(failed(NO_SNAPSHOTS))),
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422) => {
            Ok(Some(failed(&status.message)))
        }
        Err(error) => Err(while_doing("back up a Broker")(error)),
    }
}

fn failed(why: &str) -> Outcome {
    Outcome { reason: Reason::BackupFailed, message: format!("backup failed: {why}") }
}

async fn apply_plan(
    broker: &Broker,
    backup: &crate::api::Backup,
    brokers: i32,
    pods: &[ObservedPod],
    context: &Context,
) -> Result<Option<String>, kube::Error> {
    let api = api(broker, context);
    let existing =
        api.list(&ListParams::default().labels(&selector(&broker.name_any()))).await?.items;
    let plan = plan(broker, backup, brokers, &existing, context.clock.now_ms());
    // Delete first, because a quota may limit the number of snapshots.
    for name in plan.delete {
        match api.delete(&name, &DeleteParams::default()).await {
            Ok(_deleted) => {}
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(error) => return Err(error),
        }
    }
    let emptied = emptied_claims(broker, pods);
    for snapshot in plan.make {
        // The backup so stays partial, and neither is the latest nor replaces one with that log.
        if emptied
            .iter()
            .any(|claim| snapshot["spec"]["source"]["persistentVolumeClaimName"] == *claim)
        {
            continue;
        }
        let snapshot: DynamicObject =
            serde_json::from_value(snapshot).map_err(kube::Error::SerdeError)?;
        match api.create(&PostParams::default(), &snapshot).await {
            Ok(_made) => {}
            // An operator that was interrupted already created it.
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(error) => return Err(error),
        }
    }
    Ok(plan.failure)
}

/// Returns the claims of the brokers that report a lost log.
fn emptied_claims(broker: &Broker, pods: &[ObservedPod]) -> Vec<String> {
    let has_lost = |pod: &&ObservedPod| {
        let log = pod.effective().and_then(|effective| effective.log.as_ref());
        log.is_some_and(|log| !log.lost.is_empty())
    };
    let claim = |pod: &ObservedPod| claim_name(&broker.name_any(), number_of(&pod.name()));
    pods.iter().filter(has_lost).map(claim).collect()
}

/// Creates a new Broker's claims from the backup that it names. Returns why the brokers cannot
/// start yet.
///
/// # Errors
/// See [`ApplyError`].
pub(crate) async fn restore(
    broker: &Broker,
    context: &Context,
) -> Result<Option<Outcome>, ApplyError> {
    let Some(restore) = &broker.spec.storage.restore else { return Ok(None) };
    if let Some(store) = &restore.objects {
        return backup_jobs::restore(broker, restore, store, context).await;
    }
    let list = ListParams::default().labels(&selector(&restore.broker));
    let found = match api(broker, context).list(&list).await {
        Ok(found) => found.items,
        Err(kube::Error::Api(status)) if status.code == 404 => {
            return Err(ApplyError::Refused(NO_SNAPSHOTS.to_owned()));
        }
        Err(kube::Error::Api(status)) if status.code == 403 => {
            return Err(ApplyError::Refused(status.message));
        }
        Err(error) => return Err(while_doing("list the snapshots")(error).into()),
    };
    let api: Api<PersistentVolumeClaim> =
        Api::namespaced(context.client.clone(), &broker.namespace().unwrap_or_default());
    let existing =
        api.list(&ListParams::default()).await.map_err(while_doing("list the claims"))?;
    let made = claims(broker, restore, &existing.items, &found)
        .map_err(|reason| ApplyError::Refused(format!("spec.storage.restore: {reason}")))?;
    for claim in made {
        let claim = serde_json::from_value(claim).unwrap_or_default();
        match api.create(&PostParams::default(), &claim).await {
            Ok(_made) => {}
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422) => {
                return Err(ApplyError::Refused(status.message));
            }
            Err(error) => return Err(while_doing("create a claim from a snapshot")(error).into()),
        }
    }
    Ok(None)
}

/// Reports a `spec.storage.restore` that the volumes in use did not come from.
pub(crate) fn ignored_restore(
    broker: &Broker,
    claims: &[PersistentVolumeClaim],
) -> Option<Outcome> {
    let restore = broker.spec.storage.restore.as_ref()?;
    let name = claim_name(&broker.name_any(), 0);
    let claim = claims.iter().find(|claim| claim.name_any() == name)?;
    let is_restored = match &restore.objects {
        Some(store) => {
            claim.annotations().get(backup_jobs::RESTORED) == Some(&origin(restore, store))
        }
        None => restored_backup(claim, restore, 0).is_some(),
    };
    let message = format!(
        "spec.storage.restore has no effect, because {name} has other data: restore into a new \
         Broker, and remove the field here"
    );
    (!is_restored).then_some(Outcome { reason: Reason::SettingIneffective, message })
}

fn api(broker: &Broker, context: &Context) -> Api<DynamicObject> {
    Api::namespaced_with(
        context.client.clone(),
        &broker.namespace().unwrap_or_default(),
        &snapshots(),
    )
}
