//! The configuration of a running broker. The keys are in [`waybill_ops::config::broker`].

use std::sync::Arc;

use arc_swap::ArcSwap;
use waybill_net::remoting::client::{RemoteOptions, RemoteTransport};
use waybill_net::tls::{Acceptor, CertificateError, CertificateSource, Connector, Trust};
pub use waybill_ops::config::broker::{BrokerConfig, FlushDiskType, TlsServerMode};
use waybill_protocol::remoting::DEFAULT_MAX_FRAME;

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

/// Returns the transport to the other brokers of the cluster.
pub(crate) fn cluster_transport(
    config: &BrokerConfig,
) -> Result<RemoteTransport, CertificateError> {
    let authorities = &config.tls_client_trust_cert_path;
    let tls = match authorities.as_os_str().is_empty() {
        true => None,
        false => Some(Connector::new(&Trust::File(authorities.clone()))?),
    };
    let transport = RemoteTransport::new(RemoteOptions {
        connect_timeout: crate::limits::CLUSTER_CALL_TIMEOUT / 2,
        max_in_flight: crate::limits::CLUSTER_CALLS_MAX,
        max_frame: DEFAULT_MAX_FRAME,
    });
    Ok(transport.with_tls(Arc::new(move || Ok(tls.clone()))))
}
