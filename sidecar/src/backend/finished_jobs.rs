//! Tells the other brokers of jobs that have ended while their own broker does not respond.
//!
//! They stand in for its leases in the group's limits, and would keep those places for a minute.

use std::collections::BTreeMap;

use futures::future::join_all;
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::internal::turns::{DeliveryMark, FinishedJobs};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::own;
use waybill_protocol::remoting::turns::{GroupLimits, TurnEnd};

use super::error::BackendError;
use super::service::MessageService;

impl MessageService {
    /// Takes the deliveries whose outcomes have failed, each with its error.
    pub(crate) fn announce_finished<'a>(
        &self,
        (group, topic): (&str, &str),
        failures: impl Iterator<Item = (&'a ReceiptHandle, &'a BackendError)>,
    ) {
        let mut by_broker: BTreeMap<&str, FinishedJobs> = BTreeMap::new();
        for (handle, error) in failures {
            if matches!(
                error,
                BackendError::Timeout | BackendError::Unavailable(_) | BackendError::Silent(_)
            ) {
                let mark = DeliveryMark::of(
                    &handle.topic_type.real_topic(group, topic),
                    handle.queue_id.cast_unsigned(),
                    handle.offset.cast_unsigned(),
                    handle.pop_time,
                );
                by_broker.entry(&handle.broker_name).or_default().jobs.insert(mark);
            }
        }
        if by_broker.is_empty() || !self.may_have_shared_limit(group) {
            return;
        }
        for (broker, mut finished) in by_broker {
            broker.clone_into(&mut finished.broker);
            let end = TurnEnd { group: group.to_owned(), ..TurnEnd::default() };
            let mut request = Command::request(own::END_TURN).with_json(&end);
            finished.add_to(&mut request);
            let mut others = self.inner.routes.known_brokers();
            others.retain(|other| {
                other != broker && !self.is_silent(other) && !self.inner.features.is_apache(other)
            });
            let service = self.clone();
            // A broker that misses this hears of it when the outcome is repeated.
            tokio::spawn(async move {
                let timeout = service.request_timeout();
                let mut calls = Vec::new();
                for other in &others {
                    calls.push(service.call(other, "", request.clone(), timeout));
                }
                join_all(calls).await;
            });
        }
    }

    /// The sidecar of an outcome need not have seen the receive, and so may not know the group.
    fn may_have_shared_limit(&self, group: &str) -> bool {
        let config = self.inner.groups.peek(group);
        self.inner.routes.known_home(group).is_none()
            && config.is_none_or(|config| GroupLimits::of(&config.attributes).has_limit())
    }
}
