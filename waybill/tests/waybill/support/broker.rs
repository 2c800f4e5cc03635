//! A broker on loopback.

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};
use waybill_broker::{Broker, BrokerConfig, FlushDiskType};
use waybill_ops::clock::{Clock, SystemClock};

/// A broker that creates topics and groups on first use, and stops when dropped.
pub(crate) struct BrokerRig {
    pub(crate) broker: Arc<Broker>,
    pub(crate) address: String,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) clock: Arc<dyn Clock>,
    _stops: DropGuard,
}

impl BrokerRig {
    pub(crate) async fn start() -> Self {
        Self::named("broker-a").await
    }

    pub(crate) async fn named(name: &str) -> Self {
        Self::with(|config| config.broker_name = name.into()).await
    }

    pub(crate) async fn with(change: impl FnOnce(&mut BrokerConfig)) -> Self {
        Self::at("127.0.0.1:0", change).await
    }

    pub(crate) async fn at(listen: &str, change: impl FnOnce(&mut BrokerConfig)) -> Self {
        Self::with_clock(listen, Arc::new(SystemClock::new()), change).await
    }

    pub(crate) async fn with_clock(
        listen: &str,
        clock: Arc<dyn Clock>,
        change: impl FnOnce(&mut BrokerConfig),
    ) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let listener = TcpListener::bind(listen).await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let mut config = BrokerConfig {
            store_path_root_dir: dir.path().join("data"),
            bind_address: address.ip(),
            listen_port: address.port(),
            broker_host: address.ip().to_string(),
            admin_listen: None,
            flush_disk_type: FlushDiskType::Async,
            // Other files on the machine's disk must cause neither notices nor early retention.
            disk_max_used_space_ratio: 100,
            auto_create_topic_enable: true,
            auto_create_subscription_group: true,
            ..BrokerConfig::default()
        };
        change(&mut config);
        let broker = Broker::open_with_clock(config, Arc::clone(&clock)).expect("a broker");
        let stop = CancellationToken::new();
        let (serving, stopped) = (Arc::clone(&broker), stop.clone());
        tokio::spawn(async move { serving.serve(listener, stopped).await });
        Self { broker, address: address.to_string(), dir, clock, _stops: stop.drop_guard() }
    }
}
