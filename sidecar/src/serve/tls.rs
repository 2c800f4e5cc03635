//! TLS towards clients.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use waybill_net::tls::{Acceptor, CertificateError, CertificateSource, TlsDetector};

/// The protocols spoken inside TLS, the preferred one first.
const ALPN: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Accepts TLS connections, if there is a certificate. Cheap to clone.
#[derive(Clone)]
pub struct Tls(Option<Acceptor>);

impl Tls {
    /// Rejects TLS.
    #[must_use]
    pub fn off() -> Self {
        Self(None)
    }

    /// Serves the certificate of `source`. Client certificates are not requested.
    ///
    /// # Errors
    /// There is no usable certificate.
    pub fn new(source: CertificateSource) -> Result<Self, CertificateError> {
        Acceptor::new(source, &ALPN).map(|acceptor| Self(Some(acceptor)))
    }

    pub(crate) fn into_detector(self, max_handshakes: usize) -> TlsDetector {
        TlsDetector::new(self.0, max_handshakes)
    }

    /// Reloads a changed certificate until `stop`; see [`Acceptor::watch`].
    pub async fn watch(self, every: Duration, stop: CancellationToken) {
        if let Some(acceptor) = self.0 {
            acceptor.watch(every, stop).await;
        }
    }
}
