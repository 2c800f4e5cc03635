//! Chooses a bucket's API by its credentials and its URL.

use waybill_ops::config::Invalid;
use waybill_ops::key_files::system_authorities;

use super::connection::Connection;
use super::credentials::Secret;
use super::dialect::Dialect;
use super::http::Transport;
use super::options::{CA_KEY, MountedFiles, Target};
use super::{azure, google, s3};

/// Builds the clients, without sending a request.
pub(super) fn connect(target: &Target, files: &MountedFiles) -> Result<Connection, Invalid> {
    let transport = transport(target, files)?;
    match (&files.secret, target.dialect) {
        (Some(Secret::Keys(keys)), _) => s3::connect(target, Some(keys), transport),
        (Some(Secret::ServiceAccount(key)), _) => google::connect(target, Some(key), transport),
        (Some(Secret::Azure(key)), _) => azure::connect(target, Some(key), transport),
        (None, Dialect::Google) => google::connect(target, None, transport),
        (None, Dialect::Azure) => azure::connect(target, None, transport),
        (None, _) => s3::connect(target, None, transport),
    }
}

fn transport(target: &Target, files: &MountedFiles) -> Result<Transport, Invalid> {
    let address = target.address.as_deref();
    let is_plain = address.is_some_and(|address| address.starts_with("http:"));
    // An identity may come over TLS even if the objects do not.
    let of_system = || if is_plain && files.secret.is_some() { None } else { system_authorities() };
    let authorities = files.authorities.clone().or_else(of_system);
    if authorities.is_none() && !is_plain {
        let reason = "must name a PEM file with the authority of the object store's certificate, \
                      because this system has no authorities of its own";
        return Err(Invalid::new(CA_KEY, reason));
    }
    Transport::new(authorities.as_deref(), address).map_err(|why| Invalid::new(CA_KEY, why))
}
