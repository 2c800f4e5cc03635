//! Users, permissions and signatures. Pure: the caller reads the files and counts rejections.

mod error;
mod rules;
mod secret;
mod signature;
#[cfg(test)]
mod tests;
mod users;

pub use self::{
    error::AccessError,
    rules::{Action, Decision, Need, Permission, Resource},
    secret::SecretKey,
    signature::{CallSignature, authorization},
    users::{User, Users, find_error},
};
