//! Passes the connection of this command on to the programs that it starts.

use std::ffi::OsString;

use super::settings::{CLUSTER, ENDPOINT, Settings, TLS, TLS_CA};
use super::{CONTEXT, Choice, NO_CONTEXT, WORKER_ENDPOINT, file};
use crate::credentials::{ACCESS_KEY, SECRET_KEY};
use crate::failure::Failure;

/// Changes to an environment; `None` removes the variable.
pub(crate) type Variables = Vec<(&'static str, Option<OsString>)>;

/// Returns the variables with which another `waybill` connects as this one does.
///
/// A context goes by its name, so its secret stays in its file and a child can choose another.
pub(crate) fn for_children() -> Result<Variables, Failure> {
    let Some(Choice { context, settings }) = super::choice() else { return Ok(Vec::new()) };
    let (name, saved) = match context {
        Some(name) => (Some(name.as_str()), file::load()?.get(name)?),
        // Otherwise a later `waybill context use` would redirect the children.
        None => ((!settings.has_address()).then_some(NO_CONTEXT), Settings::default()),
    };
    let endpoint = settings.endpoint.as_deref().unwrap_or(super::endpoint());
    let mut variables =
        vec![(CONTEXT, name.map(OsString::from)), (WORKER_ENDPOINT, Some(endpoint.into()))];
    for (effective, saved) in parts(settings).into_iter().zip(parts(&saved)) {
        let is_saved = effective == saved;
        variables.extend(effective.map(|(name, value)| (name, value.filter(|_| !is_saved))));
    }
    Ok(variables)
}

/// Returns the settings as variables, in the pairs that only make sense together.
fn parts(settings: &Settings) -> [[(&'static str, Option<OsString>); 2]; 3] {
    let text = |value: &Option<String>| value.as_ref().map(OsString::from);
    // A child may change its directory.
    let authorities = settings.tls_ca.clone().map(|ca| std::path::absolute(&ca).unwrap_or(ca));
    [
        [(CLUSTER, text(&settings.cluster)), (ENDPOINT, text(&settings.endpoint))],
        [(ACCESS_KEY, text(&settings.access_key)), (SECRET_KEY, text(&settings.secret_key))],
        [
            (TLS, settings.tls.map(|is_on| is_on.to_string().into())),
            (TLS_CA, authorities.map(OsString::from)),
        ],
    ]
}
