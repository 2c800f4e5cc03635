//! The broker inside `waybill standalone`.

use std::path::Path;
use std::sync::Arc;

use futures::FutureExt;
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use waybill_broker::{BrokerConfig, BrokerError, Channel, Node, OpenError, Peer};
use waybill_ops::config::Live;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;
use waybill_sidecar::backend::{IncomingRequests, LocalTransport};
use waybill_sidecar::config::Config as SidecarConfig;

use crate::failure::Failure;

pub(super) fn open(config: BrokerConfig, data_dir: &Path) -> Result<Node, Failure> {
    let failed = |reason: String| {
        Failure::failed(format!("the store in {} cannot be opened: {reason}", data_dir.display()))
    };
    Node::open(config).map_err(|error| match error {
        OpenError::File(invalid) if invalid.key.starts_with("tls") => {
            Failure::config(invalid.reason)
                .hint("tlsServerCertPath and tlsServerKeyPath in the file of --broker-config")
        }
        OpenError::File(invalid) => Failure::config(invalid.reason),
        OpenError::Objects(error) => error.into(),
        // At startup this error is permanent: the system denies access to the directory or a file
        // in it.
        OpenError::Volume(BrokerError::Unavailable(reason)) => {
            let reason = if data_dir.is_file() { "it is a file".to_owned() } else { reason };
            failed(reason).hint("check the owner of the directory, or --data-dir with another one")
        }
        OpenError::Volume(BrokerError::Internal(reason))
            if reason.contains("is open in another process") =>
        {
            failed(reason).hint("is another waybill using it? --data-dir with another directory")
        }
        // These name their own remedy. Another directory would start without the messages.
        OpenError::Volume(error) => failed(error.to_string()),
    })
}

/// Applies each change of the broker's file, and the sidecar's `authorizationEnabled`.
pub(super) async fn follow(
    node: Node,
    file: Arc<Live<BrokerConfig>>,
    sidecar: Arc<Live<SidecarConfig>>,
) {
    let (mut own, mut shared) = (file.subscribe(), sidecar.subscribe());
    tokio::spawn(Arc::clone(&file).watch(CancellationToken::new()));
    loop {
        // Both senders live as long as this function.
        let is_own = tokio::select! {
            _changed = own.changed() => true,
            _changed = shared.changed() => false,
        };
        // The effective configuration would look like a changed file, which ends overrides.
        let mut config = BrokerConfig::clone(&file.get());
        config.authorization_enabled =
            config.authentication_enabled && sidecar.get().authorization_enabled;
        if is_own {
            node.reload(&config);
        } else if let Err(invalid) = node.reconfigure(&config) {
            tracing::error!(key = invalid.key, "{}", invalid.reason);
        }
    }
}

/// Returns a transport that passes requests straight to the broker.
pub(super) fn transport(node: &Node) -> LocalTransport {
    let (node, from_broker) = (node.clone(), IncomingRequests::default());
    let incoming = from_broker.clone();
    let peer =
        Arc::new(Peer::local_with(Channel::new(move |request| incoming.dispatch("", request))));
    LocalTransport::new(move |request: Command| {
        let (node, peer) = (node.clone(), Arc::clone(&peer));
        async move {
            let answer = node.handle(&peer, request).await;
            // The response to a one-way request is never read.
            answer.unwrap_or_else(|| Command::response(response::SUCCESS, ""))
        }
        .boxed()
    })
    .with_requests(from_broker)
}

/// Scripts written for 0.1.0 read a volume's keys at the top level of `/config`.
pub(super) fn repeat_keys(page: &mut Value) {
    if let Some(page) = page.as_object_mut().filter(|page| !page.contains_key("hosting"))
        && let Some(Value::Object(keys)) = page.get("config").cloned()
    {
        page.extend(keys);
    }
}
