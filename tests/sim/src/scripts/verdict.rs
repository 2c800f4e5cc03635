//! The two ways in which a script fails.

use std::fmt;

pub(crate) type Verdict<T = ()> = Result<T, Failure>;

pub(crate) enum Failure {
    /// A step towards the situation did not happen, so the run proves nothing.
    NotReached(&'static str),
    /// The product has broken a promise.
    Wrong(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotReached(step) => write!(out, "NotReached: expected that {step}"),
            Self::Wrong(what) => write!(out, "Wrong: {what}"),
        }
    }
}

/// Requires a step towards the situation.
pub(crate) fn reach(has_happened: bool, step: &'static str) -> Verdict {
    if has_happened { Ok(()) } else { Err(Failure::NotReached(step)) }
}

/// Reports `violation` unless the product is right.
pub(crate) fn ensure(is_right: bool, violation: impl Into<String>) -> Verdict {
    if is_right { Ok(()) } else { Err(Failure::Wrong(violation.into())) }
}
