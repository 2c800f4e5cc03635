//! Signs recall handles, so that a producer cannot recall others' messages by guessing ids.
//!
//! The secret lives in the store, so handles survive a restart or a move to another machine.
//! Unsigned handles from older versions are valid only for messages that predate the secret.

use ring::rand::{SecureRandom, SystemRandom};
use siphasher::sip::SipHasher24;
use waybill_protocol::recall::RecallHandle;

use crate::error::BrokerError;
use crate::rows::meta;
use crate::rows::meta::{RECALL_KEY, SECRET_BYTES};
use waybill_store::{Admit, Batch, Keyspace, ParkedMessage, Store};

/// The signing key of one store.
pub(crate) struct RecallKey {
    /// `SipHash` is a MAC for short input. HMAC would make a delayed send a fifth dearer.
    key: SipHasher24,
    /// Messages before this log position may have unsigned handles.
    since: u64,
}

impl RecallKey {
    /// Loads the store's key, generating one if needed.
    pub(in crate::core) fn load(store: &Store) -> Result<Self, BrokerError> {
        let row = store.get(Keyspace::Meta, RECALL_KEY)?;
        if let Some((secret, since)) = row.as_deref().and_then(meta::read_recall_key) {
            return Ok(Self::new(secret, since));
        }
        let mut secret = [0; SECRET_BYTES];
        let unable =
            |_| BrokerError::Internal("the system's random number generator failed".into());
        SystemRandom::new().fill(&mut secret).map_err(unable)?;
        let since = store.stats().log_end;
        if store.admit(Admit::State).is_ok() {
            let mut batch = Batch::new();
            batch.put(Keyspace::Meta, RECALL_KEY, &meta::recall_key_value(&secret, since));
            // This batch precedes every message whose handle the key signs.
            drop(store.submit(batch));
        }
        Ok(Self::new(&secret, since))
    }

    fn new(secret: &[u8; SECRET_BYTES], since: u64) -> Self {
        Self { key: SipHasher24::new_with_key(secret), since }
    }

    /// Returns the id of the log, which reveals nothing about the secret.
    ///
    /// Older releases stored the secret too, so their backups have the id that the log has today.
    pub(crate) fn log_id(&self) -> String {
        format!("{:016x}", self.key.hash(b"the id of the log"))
    }

    /// Signs and encodes a handle.
    pub(crate) fn text(
        &self,
        topic: &str,
        broker: &str,
        time_ms: i64,
        id: &str,
        position: u64,
    ) -> String {
        RecallHandle::signed_text(topic, broker, time_ms, id, position, |fields| {
            self.key.hash(fields)
        })
    }

    /// Keeps only the rows that the handle `text` is authorised to recall.
    pub(in crate::core) fn allowed(
        &self,
        text: &str,
        mut rows: Vec<ParkedMessage>,
    ) -> Vec<ParkedMessage> {
        let signed = RecallHandle::signature(text);
        if signed.is_none_or(|(fields, signature)| self.key.hash(fields.as_bytes()) != signature) {
            rows.retain(|row| row.position < self.since);
        }
        rows
    }
}
