//! The brokers of a command, for the requests about many jobs.

use std::sync::Arc;

use futures::future::BoxFuture;
use waybill_admin::jobs::{Brokers, JobsError};
use waybill_protocol::remoting::Command;

use crate::broker::{Address, Broker};
use crate::failure::Failure;

pub(crate) struct Cluster(Vec<(String, Arc<Broker>)>);

impl Cluster {
    pub(crate) fn new(address: &Address) -> Self {
        let brokers = address.named_brokers().into_iter();
        Self(brokers.map(|(name, broker)| (name, Arc::new(broker))).collect())
    }

    pub(crate) fn of(brokers: &[Arc<Broker>]) -> Self {
        Self(brokers.iter().map(|broker| (broker.address.clone(), Arc::clone(broker))).collect())
    }

    pub(crate) fn failure(&self, error: JobsError) -> Failure {
        match (&error, self.0.first()) {
            (JobsError::Broker(error), Some((_, broker))) => broker.failure(error),
            (JobsError::Cursor, _) => Failure::usage(error.to_string()),
            _ => Failure::unavailable(error.to_string())
                .hint("`waybill context show` lists the brokers; --broker names another"),
        }
    }
}

impl Brokers for Cluster {
    fn names(&self) -> Vec<String> {
        self.0.iter().map(|(name, _)| name.clone()).collect()
    }

    fn call<'a>(
        &'a self,
        name: &'a str,
        request: Command,
    ) -> BoxFuture<'a, Result<Command, String>> {
        let found = self.0.iter().find(|(own, _)| own == name);
        Box::pin(async move {
            let (_, broker) = found.ok_or("there is no such broker")?;
            broker.call(request).await.map_err(|failure| failure.message().to_owned())
        })
    }
}
