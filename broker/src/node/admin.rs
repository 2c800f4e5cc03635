//! The content of a process's admin port.

use std::sync::Arc;

use serde_json::{Value, json};
use waybill_ops::admin::Admin;
use waybill_ops::config::Live;
use waybill_store::Health;

use super::{Logs, Node};
use crate::Broker;
use crate::config::BrokerConfig;

impl Node {
    /// Returns the admin port, with the metrics of `file`. `adjust` edits the body of `/config`.
    pub fn admin(&self, file: Arc<Live<BrokerConfig>>, adjust: fn(&mut Value)) -> Admin {
        let registry = match &self.0 {
            Logs::Volume(broker) => broker.metrics().registry(),
            Logs::Objects(host) => host.registry(),
        };
        file.register(&mut registry.lock());
        let (ready, configured) = (self.clone(), self.clone());
        let page = move || {
            let mut page = configured.config_page(&file);
            adjust(&mut page);
            page
        };
        let admin = Admin::new(registry, move || ready.ready(), page);
        let Some(host) = self.host().cloned() else { return admin };
        admin.with_registries("log", move || {
            let labelled = |broker: Arc<Broker>| {
                let label = if broker.name() == host.name { "" } else { broker.name() };
                (label.to_owned(), broker.metrics().registry())
            };
            host.brokers().into_iter().map(labelled).collect()
        })
    }

    /// Returns the effective configuration and the state of its file. No key is secret.
    fn config_page(&self, file: &Live<BrokerConfig>) -> Value {
        let (gate, own) = match &self.0 {
            Logs::Volume(broker) => (&broker.gate, Some(Arc::clone(broker))),
            Logs::Objects(host) => (&host.gate, host.broker(&host.name)),
        };
        let (own, config) = (own.as_deref(), gate.config.load_full());
        let mut page = json!({
            "config": *own.map_or_else(|| Arc::clone(&config), Broker::effective_config),
            "needsRestart": own.map_or(&*config, Broker::config).needs_restart(&file.get()),
            "file": file.status(),
            "users": gate.access.status(),
            "diskFull": own.is_some_and(|own| {
                own.core().state.store().health() == Health::DiskFull
            }),
            "log": own.map(|own| own.identity.own()),
            "overrides": own.map(Broker::overrides).unwrap_or_default(),
        });
        if let Some(hosting) = self.hosting() {
            page["hosting"] = json!(hosting);
        }
        page
    }
}
