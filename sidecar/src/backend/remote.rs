//! Derives the settings of connections to brokers from the configuration.

use std::{path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use waybill_net::{
    remoting::client::{RemoteOptions, TlsProvider},
    tls::{Connector, Trust},
};
use waybill_ops::config::Live;

use crate::config::Config;

/// Returns a provider that follows the configuration and the CA file. Only new connections change.
#[must_use]
pub fn tls_provider(config: Arc<Live<Config>>) -> TlsProvider {
    let made: Mutex<Option<(Trust, Connector)>> = Mutex::new(None);
    Arc::new(move || {
        let now = config.get();
        if !now.tls_enable {
            return Ok(None);
        }
        let trust = match now.tls_client_trust_cert_path.as_str() {
            "" => Trust::AnyCertificate,
            path => Trust::File(PathBuf::from(path)),
        };
        let mut made = made.lock();
        if let Some((of, connector)) = &*made
            && *of == trust
        {
            return Ok(Some(connector.clone()));
        }
        let connector = Connector::new(&trust)?;
        *made = Some((trust, connector.clone()));
        Ok(Some(connector))
    })
}

/// Returns the configured limits of connections to brokers.
#[must_use]
pub fn remote_options(config: &Config) -> RemoteOptions {
    RemoteOptions {
        connect_timeout: Duration::from_millis(
            u64::try_from(config.backend_connect_timeout_ms).unwrap_or_default(),
        ),
        max_in_flight: usize::try_from(config.backend_max_in_flight_requests).unwrap_or(1),
        max_frame: usize::try_from(config.backend_max_frame_size).unwrap_or_default(),
    }
}
