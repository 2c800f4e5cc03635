//! Changes that an administrator asks for.

pub(crate) mod cancel;
pub(crate) mod delete;
pub(crate) mod dismiss;
pub(crate) mod lite_reset;
pub(crate) mod named;
pub(crate) mod redrive;
pub(crate) mod reset;
pub(crate) mod shrink;
pub(crate) mod stranded;
pub(crate) mod transfer;
