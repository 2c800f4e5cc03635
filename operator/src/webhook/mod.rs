//! Injects a sidecar into pods labelled `waybill.dev/inject` or `waybill.dev/queue`.
//!
//! Every operator serves admission requests ([`serve`]); the leader also renews the certificates
//! ([`run_certificate_renewal`]). A pod that cannot get a sidecar is rejected, unless it has
//! declared its sidecar optional.

mod certificate_secret;
mod environment;
mod injection;
mod json;
mod limits;
mod lookup;
mod mesh;
mod patch;
mod queue;
mod quota;
mod resources;
mod review;
mod server;
mod shutdown;
mod team;

use std::path::PathBuf;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::warn;

pub use crate::certificates::Certificates;
pub use certificate_secret::reconcile_certificates;
pub use review::answer;
pub use server::serve;

use crate::reconcile::Context;

/// Interval between checks of the certificates and the CA bundle.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The webhook's location and certificate settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Webhook {
    /// The namespace of its Service, and of the Secret.
    pub namespace: String,
    /// The name of its Service.
    pub service: String,
    /// The MutatingWebhookConfiguration that receives the CA bundle, if any.
    pub configuration: Option<String>,
    /// The Secret that its certificates are kept in.
    pub secret: String,
    /// Where its certificate comes from.
    pub source: Source,
}

/// Where a certificate comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The operator generates the certificate.
    Own,
    /// Another program, such as cert-manager, puts `tls.crt` and `tls.key` in this directory. They
    /// are reloaded on change.
    Directory(PathBuf),
}

impl Webhook {
    /// Returns the host names that the API server may use.
    fn names(&self) -> Vec<String> {
        let name = format!("{}.{}.svc", self.service, self.namespace);
        vec![format!("{name}.cluster.local"), name]
    }
}

/// Renews the certificates and the CA bundle until `stop`, unless they are managed externally.
pub async fn run_certificate_renewal(context: Context, webhook: Webhook, stop: CancellationToken) {
    if webhook.source != Source::Own {
        return stop.cancelled().await;
    }
    loop {
        if let Err(error) = reconcile_certificates(&context, &webhook).await {
            warn!("{error}; retrying");
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}
