//! The configuration of a running broker. The keys are in [`waybill_ops::config::broker`].

use std::sync::Arc;

use arc_swap::ArcSwap;
use waybill_net::tls::{Acceptor, CertificateError, CertificateSource};
pub use waybill_ops::config::broker::{BrokerConfig, FlushDiskType, TlsServerMode};

/// The effective configuration. Load it once per operation, so the operation sees one state.
pub(crate) type EffectiveConfig = Arc<ArcSwap<BrokerConfig>>;

/// Returns the TLS acceptor of the remoting port, or `None` if no certificate is configured.
///
/// # Errors
/// The certificate or its key is unusable.
pub fn tls_acceptor(config: &BrokerConfig) -> Result<Option<Acceptor>, CertificateError> {
    if config.tls_server_cert_path.as_os_str().is_empty() {
        return Ok(None);
    }
    let source = CertificateSource::Files {
        certificate: config.tls_server_cert_path.clone(),
        key: config.tls_server_key_path.clone(),
    };
    Acceptor::new(source, &[]).map(Some)
}
