//! Two controllers: one updates each User's status, the other writes each Proxy's users file.

use std::sync::Arc;

use futures::future;
use kube::core::DeserializeGuard;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Resource, ResourceExt};
use tokio_util::sync::CancellationToken;

use super::change_filter::{ChangeFilter, select};
use super::triggers::by_resource;
use super::watch::{controller_of, log_watch_errors};
use crate::api::{Broker, Proxy, User};
use crate::manifests::users::concerns;
use crate::reconcile::{
    Context, KindContext, ProxyContext, on_proxy_users_error, on_user_error, reconcile_proxy_users,
    reconcile_user,
};
use crate::scope::Scope;

/// Reconciles the Users in `scope` and the users files of its Proxies until `stop`.
///
/// Secrets are not watched, so the operator needs no permission to list them. A changed Secret is
/// read at the next resync, or when its User changes.
pub(crate) async fn run_user_controllers(
    scope: &Scope,
    context: &Context,
    stop: &CancellationToken,
) {
    let all = Arc::new(ProxyContext { context: context.clone(), scope: scope.clone() });
    let users = scope.apis::<DeserializeGuard<User>>(&context.client).into_iter();
    let pairs = users.zip(scope.apis::<DeserializeGuard<Proxy>>(&context.client));
    let brokers = scope.apis::<DeserializeGuard<Broker>>(&context.client);
    let controllers = pairs.zip(brokers).map(|((users, proxies), brokers)| {
        let (user_controller, file_controller) =
            (controller_of(users.clone(), context), controller_of(proxies.clone(), context));
        let (known_users, known_proxies) = (user_controller.store(), file_controller.store());
        context.metrics.track(known_users.clone());
        let kind = Arc::new(KindContext::new(context.clone(), known_users.clone()));
        let filter = ChangeFilter::default();
        let user_controller = user_controller
            .reconcile_on(by_resource(proxies, move |proxy: Proxy| {
                let concerns =
                    filter.concerns_others(&proxy, proxy.metadata.generation, proxy.status.clone());
                if concerns { users_of(&known_users, &proxy) } else { Vec::new() }
            }))
            .graceful_shutdown_on(stop.clone().cancelled_owned());
        let (dependents, filter) = (known_proxies.clone(), ChangeFilter::default());
        let file_controller = file_controller
            // The Secret also has the credentials for the Broker.
            .reconcile_on(by_resource(brokers, move |broker: Broker| {
                let credentials = broker.status.as_ref().map(|status| status.credentials.clone());
                let concerns = filter.concerns_others(&broker, credentials, broker.status.clone());
                select(&dependents, |proxy| concerns && proxy.namespace() == broker.namespace())
            }))
            .reconcile_on(by_resource(users, move |user: User| proxies_of(&known_proxies, &user)))
            .graceful_shutdown_on(stop.clone().cancelled_owned());
        future::join(
            log_watch_errors(user_controller.run(
                context.metrics.counted(User::kind(&()), reconcile_user),
                on_user_error,
                kind,
            )),
            log_watch_errors(file_controller.run(
                context.metrics.counted("ProxyUsers".into(), reconcile_proxy_users),
                on_proxy_users_error,
                all.clone(),
            )),
        )
    });
    future::join_all(controllers).await;
}

fn users_of(known: &Store<User>, proxy: &Proxy) -> Vec<ObjectRef<User>> {
    select(known, |user| user.namespace() == proxy.namespace() && concerns(user, proxy))
}

fn proxies_of(known: &Store<Proxy>, user: &User) -> Vec<ObjectRef<Proxy>> {
    // Every Proxy in the namespace: the User may have referred to another one before.
    select(known, |proxy| proxy.namespace() == user.namespace())
}
