//! A lasting connection to one broker, which many callers use at once.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};
use waybill_protocol::remoting::Command;

use super::{AdminError, BrokerConnector, Connection};

/// Connects at the first request, and again after a failure.
#[derive(Debug, Default)]
pub(crate) struct Link(Mutex<Option<Arc<Connection>>>);

impl Link {
    /// Sends a request with the connector's keys, and returns the response within `limit`.
    pub(crate) async fn call(
        &self,
        address: &str,
        connector: &BrokerConnector,
        mut request: Command,
        limit: Duration,
    ) -> Result<Command, AdminError> {
        let deadline = Instant::now() + limit;
        let late = || AdminError::Unreachable("it does not answer in time".to_owned());
        let connection = timeout_at(deadline, self.connection(address, connector)).await;
        let connection = connection.map_err(|_| late())??;
        if let Some(credentials) = &connector.credentials {
            credentials.sign(&mut request);
        }
        let Ok(answer) = timeout_at(deadline, connection.call_signed(request)).await else {
            // A pod on a lost node closes no connection, and its successor has another address.
            if let Ok(mut current) = self.0.try_lock() {
                current.take_if(|current| Arc::ptr_eq(current, &connection));
            }
            return Err(late());
        };
        answer
    }

    async fn connection(
        &self,
        address: &str,
        connector: &BrokerConnector,
    ) -> Result<Arc<Connection>, AdminError> {
        let mut current = self.0.lock().await;
        if let Some(open) = current.as_ref().filter(|connection| connection.is_open()) {
            return Ok(open.clone());
        }
        Ok(current.insert(Arc::new(connector.open(address).await?)).clone())
    }
}
