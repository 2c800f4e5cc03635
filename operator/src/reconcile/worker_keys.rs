//! Finds the keys of a group's workers. Errors are shown to users.

use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

use crate::api::{ConsumerGroup, User};
use crate::manifests::teams;
use crate::manifests::worker::{ACCESS_KEY, SECRET_KEY, secret_variable};

/// Returns the variables with the access key and the secret key of the group's User.
pub(crate) async fn worker_keys(
    group: &ConsumerGroup,
    client: &Client,
) -> Result<Vec<Value>, String> {
    if group.spec.broker_ref.team(group).is_some() {
        let secret = teams::secret_name(&group.name_any());
        return Ok([ACCESS_KEY, SECRET_KEY]
            .map(|name| secret_variable(name, &secret, name))
            .into());
    }
    let named = group.spec.workload.as_ref().and_then(|it| it.user_ref.as_ref());
    let name = named.map_or_else(|| group.name_any(), |user| user.name.clone());
    let users: Api<User> = Api::namespaced(client.clone(), &group.namespace().unwrap_or_default());
    match users.get_opt(&name).await {
        // A Secret that the user has supplied need not have the access key.
        Ok(Some(user)) => Ok(vec![
            json!({ "name": ACCESS_KEY, "value": user.access_key().replace('$', "$$") }),
            secret_variable(SECRET_KEY, &user.secret_name(), "secretKey"),
        ]),
        Ok(None) => Err(format!(
            "it needs keys, but there is no User {name}: create it, or name another in userRef"
        )),
        Err(error) => Err(format!("the User {name} cannot be read: {error}")),
    }
}
