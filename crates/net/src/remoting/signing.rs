//! Signs requests for brokers that have access control enabled.

use std::{collections::HashMap, path::Path, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use waybill_ops::access::remoting::{BODY_TAG, Credentials, gains_from_body_tag};
use waybill_ops::config::{ConfigError, Live};
use waybill_protocol::remoting::{Command, codes::response};

use super::{OnRequest, Transport, TransportError};

/// A transport whose requests are signed.
pub struct SigningTransport {
    inner: Arc<dyn Transport>,
    credentials: Arc<Live<Credentials>>,
    /// The number of the connection on which each address has offered [`BODY_TAG`].
    offers: Mutex<HashMap<String, u64>>,
}

impl SigningTransport {
    /// Wraps `inner`, signing with the credentials in `file` and reloading them until `stop`.
    ///
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    /// The file cannot be used.
    pub fn new(
        inner: Arc<dyn Transport>,
        file: impl AsRef<Path>,
        stop: CancellationToken,
    ) -> Result<Self, ConfigError> {
        let credentials = Arc::new(Live::load(file.as_ref())?);
        tokio::spawn(Arc::clone(&credentials).watch(stop));
        Ok(Self::with(inner, credentials))
    }

    /// Returns `inner`, wrapped if there are credentials.
    #[must_use]
    pub fn optional(
        inner: impl Transport + 'static,
        credentials: Option<Arc<Live<Credentials>>>,
    ) -> Arc<dyn Transport> {
        match credentials {
            Some(credentials) => Arc::new(Self::with(Arc::new(inner), credentials)),
            None => Arc::new(inner),
        }
    }

    /// Wraps another transport with the same credentials.
    #[must_use]
    pub fn wrap(&self, inner: Arc<dyn Transport>) -> Self {
        Self::with(inner, Arc::clone(&self.credentials))
    }

    fn with(inner: Arc<dyn Transport>, credentials: Arc<Live<Credentials>>) -> Self {
        Self { inner, credentials, offers: Mutex::default() }
    }

    fn accepts_tags(&self, address: &str) -> bool {
        self.offers.lock().get(address) == Some(&self.inner.connection(address))
    }

    fn record_offer(&self, address: &str) {
        let mut offers = self.offers.lock();
        offers.retain(|address, connection| self.inner.connection(address) == *connection);
        offers.insert(address.to_owned(), self.inner.connection(address));
    }
}

#[async_trait]
impl Transport for SigningTransport {
    async fn call(
        &self,
        address: &str,
        mut request: Command,
        mut timeout: Duration,
    ) -> Result<Command, TransportError> {
        if gains_from_body_tag(&request) && self.accepts_tags(address) {
            let (began, mut tagged) = (Instant::now(), request.clone());
            tagged.ext.set(BODY_TAG, "1");
            self.credentials.get().sign(&mut tagged);
            let answer = self.inner.call(address, tagged, timeout).await?;
            if answer.code != response::NO_PERMISSION {
                return Ok(answer);
            }
            // An older broker may have taken over the address. The request has had no effect.
            self.offers.lock().remove(address);
            timeout = timeout.saturating_sub(began.elapsed());
        }
        self.credentials.get().sign(&mut request);
        let answer = self.inner.call(address, request, timeout).await?;
        if answer.ext.get(BODY_TAG).is_some() {
            self.record_offer(address);
        }
        Ok(answer)
    }

    async fn oneway(
        &self,
        address: &str,
        mut request: Command,
        timeout: Duration,
    ) -> Result<(), TransportError> {
        self.credentials.get().sign(&mut request);
        self.inner.oneway(address, request, timeout).await
    }

    fn connection(&self, address: &str) -> u64 {
        self.inner.connection(address)
    }

    fn on_request(&self, take: OnRequest) {
        self.inner.on_request(take);
    }
}
