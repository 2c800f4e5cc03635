//! A name server's key-value settings. Tools keep notes there, as for `updateTopic --order`.

use std::collections::BTreeMap;

use serde_json::json;
use waybill_protocol::remoting::Command;

use super::counts::json_body;
use crate::error::BrokerError;
use crate::rows::meta::{SETTINGS, setting_key};
use crate::server::{HandlerResult, ok, required_field};
use crate::{Broker, limits};
use waybill_store::{Admit, Batch, Keyspace};

fn field<'a>(command: &'a Command, name: &'static str) -> Result<&'a str, BrokerError> {
    let (text, max) = (required_field(command, name)?, limits::SETTING_BYTES_MAX);
    if text.len() > max || text.contains('\0') {
        let reason = format!("{name} has more than {max} bytes or contains NUL");
        return Err(BrokerError::InvalidParameter(reason));
    }
    Ok(text)
}

fn key(command: &Command) -> Result<Vec<u8>, BrokerError> {
    Ok(setting_key(field(command, "namespace")?, field(command, "key")?))
}

/// PUT_KV_CONFIG.
pub(crate) async fn put(broker: &Broker, command: &Command) -> HandlerResult {
    let (key, value, core) = (key(command)?, field(command, "value")?, broker.core());
    let (store, max) = (core.state.store(), limits::SETTINGS_MAX);
    store.admit(Admit::State)?;
    if store.get(Keyspace::Meta, &key)?.is_none()
        && store.scan(Keyspace::Meta, SETTINGS)?.len() >= max
    {
        let reason = format!("there are {max} settings, which is the limit; use deleteKvConfig");
        return Err(BrokerError::InvalidParameter(reason));
    }
    let mut batch = Batch::new();
    batch.put(Keyspace::Meta, &key, value.as_bytes());
    store.submit(batch).await?;
    Ok(ok())
}

/// DELETE_KV_CONFIG.
pub(crate) async fn delete(broker: &Broker, command: &Command) -> HandlerResult {
    let (core, mut batch) = (broker.core(), Batch::new());
    batch.delete(Keyspace::Meta, &key(command)?);
    core.state.store().admit(Admit::State)?;
    core.state.store().submit(batch).await?;
    Ok(ok())
}

/// GET_KV_CONFIG.
pub(crate) fn get(broker: &Broker, command: &Command) -> HandlerResult {
    let value = broker.core().state.store().get(Keyspace::Meta, &key(command)?)?;
    let value = value.ok_or_else(|| BrokerError::NotFound("the key has no value".into()))?;
    let mut answer = ok();
    answer.ext.set("value", String::from_utf8_lossy(&value));
    Ok(answer)
}

/// GET_KVLIST_BY_NAMESPACE.
pub(crate) fn list(broker: &Broker, command: &Command) -> HandlerResult {
    let prefix = setting_key(field(command, "namespace")?, "");
    let rows = broker.core().state.store().scan(Keyspace::Meta, &prefix)?;
    if rows.is_empty() {
        return Err(BrokerError::NotFound("the namespace has no keys".into()));
    }
    let text = String::from_utf8_lossy;
    let table: BTreeMap<_, _> =
        rows.iter().map(|(key, value)| (text(&key[prefix.len()..]), text(value))).collect();
    json_body(&json!({ "table": table }))
}
