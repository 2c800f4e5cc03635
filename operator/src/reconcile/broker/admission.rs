//! Decides which namespaces' Proxies may reach a Broker, and tells those that may not.

use kube::core::DeserializeGuard;
use kube::{Api, ResourceExt};

use crate::api::{Broker, HasConditions, Proxy, Reason};
use crate::manifests::{Policies, uses};
use crate::names::{is_object_name, key, proxy_endpoint};
use crate::reconcile::status::Outcome;
use crate::reconcile::{ApiError, Context, broker_of, list_permitted, policies};

fn policies_of<'a>(broker: &Broker, context: &'a Context) -> Option<&'a Policies> {
    context.policies.as_deref().filter(|it| it.applies_to(&broker.namespace().unwrap_or_default()))
}

async fn all_proxies(context: &Context) -> Result<Vec<Proxy>, ApiError> {
    let apis = context.scope.apis::<DeserializeGuard<Proxy>>(&context.client);
    let listed = list_permitted(apis, "", "list Proxies").await?;
    Ok(listed.into_iter().filter_map(|proxy| proxy.0.ok()).collect())
}

/// Returns the address of the oldest Proxy beside the Broker that refers to it and runs proxies.
///
/// The `waybill` command sends its keys there, so no other namespace may supply it.
pub(super) async fn client_endpoint(
    broker: &Broker,
    context: &Context,
) -> Result<Option<String>, ApiError> {
    let api: Api<DeserializeGuard<Proxy>> =
        Api::namespaced(context.client.clone(), &broker.namespace().unwrap_or_default());
    let listed = list_permitted(vec![api], "", "list Proxies").await?;
    let serving =
        listed.into_iter().filter_map(|proxy| proxy.0.ok()).filter(|proxy| proxy.serves(broker));
    let oldest = serving.min_by_key(|proxy| (proxy.creation_timestamp(), proxy.name_any()));
    Ok(oldest.as_ref().map(proxy_endpoint))
}

/// Updates the network policy to admit the Proxies that use the brokers and may do so.
pub(super) async fn reconcile_policy(broker: &Broker, context: &Context) -> Result<(), ApiError> {
    let Some(wanted) = policies_of(broker, context) else {
        let unwanted = Policies::default().of_broker(broker, &[]);
        return policies::reconcile(broker, context, &unwanted, false).await;
    };
    let policy = wanted.of_broker(broker, &all_proxies(context).await?);
    policies::reconcile(broker, context, &policy, true).await
}

/// Returns `status.inheritedNamespaces`, which is collected once, from an older operator's Broker.
pub(super) async fn inherited_namespaces(
    broker: &Broker,
    context: &Context,
) -> Result<Vec<String>, ApiError> {
    if let Some(inherited) = broker.inherited_namespaces() {
        return Ok(inherited.to_vec());
    }
    let mut proxies = all_proxies(context).await?;
    proxies.retain(|proxy| {
        let is_foreign = proxy.namespace() != broker.namespace();
        let is_admitted = policies_of(broker, context).is_none_or(|it| it.admits(broker, proxy));
        is_foreign && is_admitted && uses(proxy, broker)
    });
    let mut namespaces: Vec<String> = proxies.iter().filter_map(ResourceExt::namespace).collect();
    namespaces.sort_unstable();
    namespaces.dedup();
    Ok(namespaces)
}

/// Reports a Broker in `spec.nameServers` that does not admit the Proxy. The Broker gets an event.
pub(crate) async fn refusal(proxy: &Proxy, context: &Context) -> Result<Option<Outcome>, ApiError> {
    let (home, addresses) = (proxy.namespace().unwrap_or_default(), &proxy.spec.name_servers);
    let mut named: Vec<_> = addresses.iter().flatten().filter_map(|it| broker_at(it)).collect();
    named.retain(|(namespace, _)| *namespace != home && context.scope.has(namespace));
    named.dedup();
    for (namespace, name) in named {
        let Some(broker) = broker_of(context, namespace, name).await? else { continue };
        let Some(policies) = policies_of(&broker, context) else { continue };
        let remedy = match (policies.same_namespace, broker.inherited_namespaces()) {
            _ if policies.admits(&broker, proxy) => continue,
            // These peers may include the Proxy.
            (true, _) if !policies.brokers_from.is_empty() => continue,
            (true, _) => "the chart's networkPolicies.brokersFrom",
            (false, Some([_, ..])) => {
                "its spec.allowedNamespaces, along with those in its status.inheritedNamespaces"
            }
            (false, _) => "its spec.allowedNamespaces",
        };
        let message = format!(
            "the Broker {} does not admit {}: add {home} to {remedy}",
            key(&broker),
            key(proxy)
        );
        if !proxy.conditions().iter().any(|condition| condition.message == message) {
            context.events.warning(&broker, "ProxyRefused", message.clone()).await;
        }
        return Ok(Some(Outcome { reason: Reason::NotAdmitted, message }));
    }
    Ok(None)
}

/// Returns namespace and Broker from `[POD.]NAME-broker.NAMESPACE[.svc…]:PORT`.
fn broker_at(address: &str) -> Option<(&str, &str)> {
    let host = address.rsplit_once(':').map(|(host, _)| host).filter(|it| is_object_name(it))?;
    let mut pairs = host.split('.').zip(host.split('.').skip(1));
    pairs.find_map(|(set, namespace)| Some((namespace, set.strip_suffix("-broker")?)))
}
