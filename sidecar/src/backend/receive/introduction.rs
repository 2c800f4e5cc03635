//! Introduces an idle member to a broker that keeps no lists of members, as those up to 0.3.0.
//!
//! Such a broker learns of a member from its pops, and a member that shares a watch makes none.

use std::sync::Arc;
use std::time::Duration;

use super::loads::ClusterView;
use crate::backend::broker_features::Feature;
use crate::backend::service::MessageService;
use crate::backend::types::PopRequest;
use crate::clients::{OpenReceive, Sessions};
use crate::slots::Grant;

/// The time in which the brokers answer a member's first report, and so show their features.
const REPORT_WAIT: Duration = Duration::from_secs(1);

impl MessageService {
    /// Plans one pop for a member that is new, or whose brokers may have restarted. Returns the
    /// generation of the connections.
    pub(crate) fn introduce(
        &self,
        sessions: &Sessions,
        receive: &OpenReceive<'_>,
        request: &Arc<PopRequest>,
    ) -> u64 {
        let generation = self.inner.features.generation();
        if receive.is_first_in(generation) {
            let (service, sessions) = (self.clone(), sessions.clone());
            let (member, request) = (receive.id, Arc::clone(request));
            tokio::spawn(async move {
                tokio::time::sleep(REPORT_WAIT).await;
                if sessions.members().is_unserved(member, generation) {
                    Box::pin(service.pop_nothing(&request)).await;
                }
            });
        }
        generation
    }

    async fn pop_nothing(&self, request: &PopRequest) {
        let mut older = self.inner.routes.known_brokers();
        older.retain(|broker| {
            let lacks = |feature| self.max_entries(broker, feature) == 0;
            self.inner.features.was_waybill(broker)
                && (lacks(Feature::MemberList) || lacks(Feature::HolderLiveness))
        });
        if older.is_empty() {
            return;
        }
        let Ok(route) = self.route(&request.topic).await else { return };
        let Some(broker) = route.readable_brokers().iter().find(|it| older.contains(it)) else {
            return;
        };
        let usage = self.slots().usage(&request.client_id, &request.group);
        let grant = usage.map(|(slots, leases)| Grant { messages: 1, leases, slots, epoch: None });
        let request =
            PopRequest { max_messages: 1, poll_ms: 0, attempt_id: None, grant, ..request.clone() };
        let request = Arc::new(request);
        // A pop whose turn has expired gets no job. Only 0.2.0, which has no turns, may lease one.
        let answer = self.pop_at_once(broker, &request, Some(ClusterView::expired())).await;
        self.release_unwanted(&request, answer);
    }
}
