//! What makes recall handles the broker's own: whoever may send to a topic could otherwise take back messages of others by guessing their ids.
//!
//! Each store has a secret, so a handle is good at the broker that gave it out, also after a restart or on another machine. Handles of an older
//! version have no signature. They are good for messages that were there when the secret was made, and so for no longer than those wait.
//!
//! Row: keyspace Meta, key `recall-key`: the secret, 32 bytes; the end of the log when it was made, u64 big-endian.

use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use waybill_protocol::recall::RecallHandle;

use crate::error::BrokerError;
use crate::rows::meta::{self, RECALL_KEY, SECRET_BYTES};
use crate::store::{Admit, Batch, Keyspace, ParkedMessage, Store};

/// See above.
pub(crate) struct RecallKey {
    key: hmac::Key,
    /// What lies before this position in the log may have a handle without a signature.
    since: u64,
}

impl RecallKey {
    /// The key of a store, made if it has none.
    pub(in crate::core) fn load(store: &Store) -> Result<Self, BrokerError> {
        let row = store.get(Keyspace::Meta, RECALL_KEY)?;
        if let Some((secret, since)) = row.as_deref().and_then(meta::read_recall_key) {
            return Ok(Self::new(secret, since));
        }
        let mut secret = [0; SECRET_BYTES];
        let unable = |_| BrokerError::Internal("the system gives no random numbers".into());
        SystemRandom::new().fill(&mut secret).map_err(unable)?;
        let since = store.stats().log_end;
        if store.admit(Admit::State).is_ok() {
            let mut batch = Batch::new();
            batch.put(Keyspace::Meta, RECALL_KEY, &meta::recall_key_value(&secret, since));
            // In the log before any message whose handle it signs.
            drop(store.submit(batch));
        }
        Ok(Self::new(&secret, since))
    }

    fn new(secret: &[u8], since: u64) -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, secret), since }
    }

    /// The text of a signed handle.
    pub(crate) fn text(&self, handle: &RecallHandle) -> String {
        handle.signed(|words| hmac::sign(&self.key, words))
    }

    /// The messages that the bearer of this text may take back.
    pub(in crate::core) fn allowed(
        &self,
        text: &str,
        mut rows: Vec<ParkedMessage>,
    ) -> Vec<ParkedMessage> {
        let signed = RecallHandle::signature(text);
        if !signed.is_some_and(|(words, signature)| {
            hmac::verify(&self.key, words.as_bytes(), &signature).is_ok()
        }) {
            rows.retain(|row| row.position < self.since);
        }
        rows
    }
}
