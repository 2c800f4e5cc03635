//! Asks brokers for the jobs of workers' sessions.

use std::time::Duration;

use waybill_protocol::internal::sessions::{SessionQuery, SessionUpdates};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, response};

use super::error::{BackendError, unreadable};
use super::service::MessageService;
use crate::limits;

impl MessageService {
    /// Returns the states that differ from those of a query, which may wait for some.
    pub(crate) async fn sync_sessions(
        &self,
        broker: &str,
        query: &SessionQuery,
    ) -> Result<SessionUpdates, BackendError> {
        let mut request = Command::request(own::SYNC_SESSIONS).with_json(query);
        self.add_uptime(&mut request);
        let timeout = Duration::from_millis(query.wait_ms) + limits::VOUCH_TIMEOUT;
        let answer =
            self.call(broker, "", request, timeout).await.map_err(|failure| failure.error)?;
        match answer.code {
            response::SUCCESS => answer.json().map_err(unreadable),
            response::REQUEST_CODE_NOT_SUPPORTED => Err(BackendError::NotSupported),
            code => Err(BackendError::Unavailable(format!("broker {broker} answers with {code}"))),
        }
    }
}
