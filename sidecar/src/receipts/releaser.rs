//! The way back to the receipt manager for messages that no receive waits for any more.

use std::sync::Weak;

use waybill_protocol::handle::ReceiptHandle;

use super::{shared::Shared, types::Holder};

/// Hands unwanted messages to a manager. It is weak, because the manager owns the backend.
pub struct Releaser(pub(super) Weak<Shared>);

impl Releaser {
    /// Makes messages visible at once, at no attempt. Returns false if the manager has ended.
    #[must_use]
    pub fn release(&self, holder: Holder<'_>, handles: Vec<ReceiptHandle>) -> bool {
        let Some(shared) = self.0.upgrade() else { return false };
        shared.with(|core, now| core.release_unwanted(now, holder, handles));
        true
    }
}
