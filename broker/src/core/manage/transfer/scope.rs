//! The two kinds of transfer: of a whole broker, and of one job queue.

use waybill_net::remoting::Transport;
use waybill_protocol::internal::job_queue::queue_of;

use crate::core::manage::Manager;
use crate::error::BrokerError;

impl Manager {
    /// Transfers the messages of a draining broker for a few seconds, and returns their number.
    ///
    /// A job queue with a home is left to [`Self::transfer_queue`].
    ///
    /// # Errors
    /// The broker is not draining, the store fails, or a target rejects its share. The other
    /// targets still get theirs.
    pub(crate) async fn transfer(
        &self,
        targets: &[String],
        transport: &dyn Transport,
    ) -> Result<usize, BrokerError> {
        if self.state.may_send().is_ok() {
            let reason = "this broker still accepts messages; list it in readOnlyBrokers first";
            return Err(BrokerError::IllegalOperation(reason.into()));
        }
        let busy = |_| BrokerError::Busy("another transfer is in progress, retry".into());
        let _alone = self.transferring.try_lock().map_err(busy)?;
        let is_spread = |topic: &str| !self.state.catalog.homes.has_home(&queue_of(topic));
        self.transfer_topics(targets, transport, &is_spread).await
    }

    /// Like [`Self::transfer`], for the jobs and results of one queue and the address of its home.
    pub(crate) async fn transfer_queue(
        &self,
        queue: &str,
        home: String,
        transport: &dyn Transport,
    ) -> Result<usize, BrokerError> {
        let _alone = self.transferring.lock().await;
        self.transfer_topics(&[home], transport, &|topic: &str| queue_of(topic) == queue).await
    }
}
