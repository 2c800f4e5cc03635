//! The store's directory on a disk: system calls, permissions and the lock.

pub(crate) mod calls;
pub(crate) mod lock;
pub(crate) mod modes;
pub(crate) mod parents;
