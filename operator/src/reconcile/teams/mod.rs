//! Decides what the resources of a team may do on a Broker in another namespace.
//!
//! The operator calls brokers as a super user, so it must check here what they cannot.

pub(crate) mod keys;
pub(super) mod users;

use kube::{Api, ResourceExt};

use super::{ApiError, BrokerResource, Context, KindContext, broker_of, list, while_doing};
use crate::api::{AppliedBrokerRef, Broker, Proxy};
use crate::manifests::teams::owns;

/// Returns the namespace and the name of a resource's Broker.
pub(crate) fn broker_key<K: BrokerResource>(object: &K) -> (String, String) {
    let reference = object.broker_ref();
    (reference.home(object).to_owned(), reference.name.clone())
}

/// Returns why the resource must not reach the brokers, if it is a team's.
pub(super) async fn refusal<K: BrokerResource>(
    object: &K,
    kind: &KindContext<K>,
) -> Result<Option<String>, ApiError> {
    let reference = object.broker_ref();
    let Some(team) = reference.team(object) else { return Ok(None) };
    if let Some(name) = foreign_name(object, team) {
        return Ok(Some(format!(
            "{name} is not a name of this namespace: on a Broker elsewhere, begin it with {team}%"
        )));
    }
    let home = reference.home(object);
    if kind.context.scope.has(home) {
        let broker = kind.brokers.get(&kind.context, home, &reference.name).await?;
        if broker.is_some_and(|broker| broker.has_team(team)) {
            return Ok(None);
        }
    }
    Ok(Some(not_admitted(reference, home, team)))
}

/// Returns whether the resource may be counted and scaled, without a request.
///
/// Only a resource that has passed [`refusal`] gets brokers in its status.
pub(super) fn is_admitted<K: BrokerResource>(object: &K) -> bool {
    let Some(team) = object.broker_ref().team(object) else { return true };
    foreign_name(object, team).is_none() && object.status().is_some_and(|status| status.brokers > 0)
}

fn foreign_name<'a, K: BrokerResource>(object: &'a K, team: &str) -> Option<&'a str> {
    let mut names = object.other_names().chain([object.name_on_brokers()]);
    names.find(|name| !owns(team, name))
}

/// Has one text for a missing Broker and one that refuses, so that it reveals no other namespace.
fn not_admitted(reference: &AppliedBrokerRef, home: &str, team: &str) -> String {
    format!(
        "there is no Broker {} in {home} that admits this namespace: ask its owner to add {team} \
         to spec.teamNamespaces",
        reference.name
    )
}

/// A Broker that admits a team, and the Proxy through which the team's pods reach it.
pub(crate) struct Host {
    broker: Broker,
    pub(crate) proxy: Proxy,
}

/// Returns the host of a team, or a message that says why it has none.
pub(crate) async fn host(
    reference: &AppliedBrokerRef,
    team: &str,
    context: &Context,
) -> Result<Result<Host, String>, ApiError> {
    let home = reference.namespace.as_deref().unwrap_or(team);
    let broker = if context.scope.has(home) {
        broker_of(context, home, &reference.name).await?
    } else {
        None
    };
    let Some(broker) = broker.filter(|broker| broker.has_team(team)) else {
        return Ok(Err(not_admitted(reference, home, team)));
    };
    let proxies = list(Api::namespaced(context.client.clone(), home)).await;
    let proxies = proxies.map_err(while_doing("list Proxies"))?;
    Ok(match choose_proxy(&broker, proxies) {
        Ok(proxy) => Ok(Host { broker, proxy }),
        Err(gap) => {
            Err(format!("the Broker {} in {home} is not fit for teams: {gap}", reference.name))
        }
    })
}

/// Returns the oldest Proxy with pods, unless the Broker or any such Proxy would let a team in
/// beyond its permissions.
fn choose_proxy(broker: &Broker, mut proxies: Vec<Proxy>) -> Result<Proxy, String> {
    if !broker.requires_authentication() {
        return Err("its spec.accessControl must be enforcing".to_owned());
    }
    proxies.retain(|proxy| proxy.serves(broker));
    proxies.sort_by_key(|proxy| (proxy.creation_timestamp(), proxy.name_any()));
    let is_open = |proxy: &&Proxy| {
        !proxy.requires_authentication() || !proxy.spec.access_control.authorization
    };
    if let Some(open) = proxies.iter().find(is_open) {
        let name = open.name_any();
        return Err(format!(
            "the Proxy {name} needs authentication and authorization in spec.accessControl"
        ));
    }
    proxies.into_iter().next().ok_or_else(|| "it needs a Proxy with replicas".to_owned())
}

/// Returns whether `namespace` is a team of the Proxy's Broker. It must then get no copy of the
/// Proxy's users, even if the Proxy shares them with all namespaces.
pub(super) async fn is_team(
    proxy: &Proxy,
    namespace: &str,
    context: &Context,
) -> Result<bool, ApiError> {
    let Some(reference) = &proxy.spec.broker_ref else { return Ok(false) };
    let broker =
        broker_of(context, &proxy.namespace().unwrap_or_default(), &reference.name).await?;
    Ok(broker.is_some_and(|broker| broker.has_team(namespace)))
}
