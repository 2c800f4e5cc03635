//! Requests to every broker of the cluster, whether or not it has a certain topic.

use std::sync::Arc;

use futures::future::BoxFuture;
use waybill_admin::jobs::Brokers;
use waybill_ops::access::remoting::Step;
use waybill_protocol::remoting::Command;

use super::error::{BackendError, Subject, from_response, unreadable};
use super::routes::{Cluster, MASTER};
use super::service::MessageService;

/// Stands for the brokers whose names are unknown because they do not respond. No name has a space.
const UNNAMED: &str = "(name unknown)";

/// The brokers of the cluster.
pub(crate) struct AllBrokers<'a> {
    service: &'a MessageService,
    cluster: Arc<Cluster>,
    /// The job queue that the requests are about, or nothing.
    queue: &'a str,
}

impl MessageService {
    pub(crate) async fn all_brokers<'a>(
        &'a self,
        queue: &'a str,
    ) -> Result<AllBrokers<'a>, BackendError> {
        Ok(AllBrokers { service: self, cluster: self.inner.routes.cluster().await?, queue })
    }

    /// Forgets all that was cached about a job queue.
    pub(crate) fn forget_queue(&self, name: &str) {
        self.inner.routes.forget_unless(name, |_| false);
        self.inner.topics.forget_unless(name, |_| false);
        self.inner.groups.forget_unless(name, |_| false);
    }
}

impl BackendError {
    /// Converts a broker's response to a request about a job queue.
    pub(crate) fn of_queue(error: waybill_admin::Error, queue: &str) -> Self {
        match error {
            waybill_admin::Error::Unreadable(reason) => unreadable(reason),
            waybill_admin::Error::Refused { code, remark } => {
                from_response(&Command::response(code, remark), Subject::topic(queue))
            }
        }
    }
}

/// Says why a broker is silent. The caller's own error says that it is not available.
fn cause(error: &BackendError) -> String {
    match error {
        BackendError::Unavailable(reason) | BackendError::Silent(reason) => reason.clone(),
        other => other.to_string(),
    }
}

impl AllBrokers<'_> {
    /// Returns the address that a broker announces.
    pub(crate) fn address(&self, name: &str) -> Option<&str> {
        let broker = self.cluster.brokers.iter().find(|broker| broker.broker_name == name)?;
        broker.broker_addrs.get(&MASTER).map(String::as_str)
    }
}

impl Brokers for AllBrokers<'_> {
    fn names(&self) -> Vec<String> {
        let named = self.cluster.brokers.iter().map(|broker| broker.broker_name.clone());
        named.chain(self.cluster.silent.as_ref().map(|_| UNNAMED.to_owned())).collect()
    }

    fn call<'a>(
        &'a self,
        name: &'a str,
        request: Command,
    ) -> BoxFuture<'a, Result<Command, String>> {
        Box::pin(async move {
            if name == UNNAMED
                && let Some(error) = &self.cluster.silent
            {
                return Err(cause(error));
            }
            let request = Step::Relayed.mark(request);
            let timeout = self.service.request_timeout();
            let answer = self.service.call(name, self.queue, request, timeout).await;
            answer.map_err(|silent| format!("{name}: {}", cause(&silent.error)))
        })
    }
}
