//! Keeps one User beside a Broker for each of its teams.

use kube::api::DeleteParams;
use kube::core::DeserializeGuard;
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::api::{Broker, User};
use crate::manifests::selector;
use crate::manifests::teams::{TEAM, user, user_name};
use crate::reconcile::objects::{self, ApplyError};
use crate::reconcile::{ApiError, Context, list_permitted, while_doing};

/// Deletes the Users of former teams, and applies those of the present ones.
///
/// A User that cannot be applied stops neither the brokers nor another team.
pub(crate) async fn reconcile(broker: &Broker, context: &Context) -> Result<(), ApiError> {
    let api: Api<DeserializeGuard<User>> =
        Api::namespaced(context.client.clone(), &broker.namespace().unwrap_or_default());
    let labels = selector(TEAM, &broker.name_any());
    let live = list_permitted(vec![api.clone()], &labels, "list Users").await?;
    let teams = &broker.spec.team_namespaces;
    for name in live.iter().map(ResourceExt::name_any) {
        if teams.iter().any(|team| user_name(broker, team) == name) {
            continue;
        }
        match api.delete(&name, &DeleteParams::background()).await {
            Ok(_deleted) => {}
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(error) => return Err(while_doing("delete the User of a team")(error)),
        }
    }
    for team in teams.iter().filter(|team| broker.has_team(team)) {
        let wanted = user(broker, team);
        let name = user_name(broker, team);
        let mut readable = live.iter().filter_map(|listed| listed.0.as_ref().ok());
        let applied = match readable.find(|listed| listed.name_any() == name) {
            Some(listed) => {
                objects::apply_over(&context.client, &wanted, Some(json!(listed))).await
            }
            None => objects::apply(&context.client, &wanted).await,
        };
        match applied {
            Ok(_written) => {}
            Err(ApplyError::Api(error)) => return Err(error),
            Err(ApplyError::Conflict(note) | ApplyError::Refused(note)) => {
                let note = format!("the team {team} has no keys: {note}");
                context.events.warning(broker, "ObjectRefused", note).await;
            }
        }
    }
    Ok(())
}
