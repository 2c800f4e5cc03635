//! The configuration of a running broker. The keys are in [`waybill_ops::config::broker`].

use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use waybill_net::remoting::client::{RemoteOptions, RemoteTransport};
use waybill_net::tls::{Acceptor, CertificateError, CertificateSource, Connector, Trust};
use waybill_ops::access::Access;
use waybill_ops::access::remoting::Credentials;
pub use waybill_ops::config::broker::{BrokerConfig, FlushDiskType, TlsServerMode};
use waybill_ops::config::{ConfigError, Live};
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

/// Loads the users, if authentication is on.
pub(crate) fn access(config: EffectiveConfig) -> Result<Access, ConfigError> {
    let now = config.load_full();
    let file = now.authentication_enabled.then(|| Path::new(&now.users_file_path));
    let access = Access::with_users(file, move || config.load().authorization_enabled)?;
    Ok(access.with_strict_logins(now.strict_logins_enabled))
}

/// Loads the file at `brokerCredentialsPath`, if that is set.
pub(crate) fn credentials(
    config: &BrokerConfig,
) -> Result<Option<Arc<Live<Credentials>>>, ConfigError> {
    let file = &config.broker_credentials_path;
    (!file.is_empty()).then(|| Live::load(file).map(Arc::new)).transpose()
}

/// Returns the transport to the other brokers of the cluster.
pub(crate) fn cluster_transport(
    config: EffectiveConfig,
) -> Result<RemoteTransport, CertificateError> {
    let tls = move || {
        let config = config.load();
        let authorities = &config.tls_client_trust_cert_path;
        let trust = match (authorities.as_os_str().is_empty(), config.tls_server_mode) {
            (false, _) => Trust::File(authorities.clone()),
            (true, TlsServerMode::Enforcing) => Trust::AnyCertificate,
            (true, _) => return Ok(None),
        };
        Connector::new(&trust).map(Some)
    };
    tls()?;
    let transport = RemoteTransport::new(RemoteOptions {
        connect_timeout: crate::limits::CLUSTER_CALL_TIMEOUT / 2,
        max_in_flight: crate::limits::CLUSTER_CALLS_MAX,
        max_frame: DEFAULT_MAX_FRAME,
    });
    Ok(transport.with_tls(Arc::new(tls)))
}
