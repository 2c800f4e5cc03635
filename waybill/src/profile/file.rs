//! The file of contexts, which only its owner may read.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use waybill_ops::config::{self, Invalid, Validate};
use waybill_protocol::internal::shell::quote_path;

use super::settings::{Settings, parse_cluster, variable};
use crate::address;
use crate::commands::import::yaml;
use crate::failure::Failure;

const PATH: &str = "WAYBILL_CONTEXTS_FILE";
const NAME_BYTES_MAX: usize = 63;

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Contexts {
    /// The context of commands that are given no address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, Settings>,
}

/// Validates the name of a context, and returns it unchanged.
pub(crate) fn parse_name(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= NAME_BYTES_MAX
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let rule = "use up to 63 letters, digits, '-', '_' and '.', beginning with a letter or digit";
    is_valid.then(|| text.to_owned()).ok_or_else(|| rule.to_owned())
}

impl Validate for Contexts {
    const SECRET: bool = true;

    fn validate(&self) -> Result<(), Invalid> {
        for (name, settings) in &self.contexts {
            let invalid =
                |key: &str, reason: String| Invalid::new(format!("contexts.{name}{key}"), reason);
            parse_name(name).map_err(|wrong| invalid("", wrong))?;
            let cluster = settings.cluster.as_deref().map(parse_cluster).transpose();
            cluster.map_err(|wrong| invalid(".cluster", wrong))?;
            let endpoint = settings.endpoint.as_deref().map(address::parse).transpose();
            endpoint.map_err(|wrong| invalid(".endpoint", wrong))?;
            let reason = if !settings.has_address() {
                "the context has no address; add `cluster: HOST:PORT`"
            } else if settings.access_key.is_some() != settings.secret_key.is_some() {
                "set both accessKey and secretKey, or neither"
            } else if settings.tls == Some(false) && settings.tls_ca.is_some() {
                "tlsCa switches TLS on; remove it or `tls: false`"
            } else {
                continue;
            };
            return Err(invalid("", reason.to_owned()));
        }
        match self.current.as_ref().is_none_or(|name| self.contexts.contains_key(name)) {
            true => Ok(()),
            false => Err(Invalid::new("current", "no context has this name; correct or remove it")),
        }
    }
}

impl Contexts {
    /// Returns a context. A relative `tlsCa` starts at the file's directory.
    pub(crate) fn get(&self, name: &str) -> Result<Settings, Failure> {
        let mut settings = self.contexts.get(name).cloned().ok_or_else(|| {
            Failure::usage(format!("there is no context {name}")).hint("waybill context list")
        })?;
        let file = path().unwrap_or_default();
        settings.tls_ca = settings.tls_ca.map(|ca| directory(&file).join(ca));
        Ok(settings)
    }
}

/// Returns the file's path, or `None` for a user without a home directory.
pub(crate) fn path() -> Option<PathBuf> {
    let home = || Some(Path::new(&variable("HOME")?).join(".config"));
    let base = || variable("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home);
    variable(PATH).map(PathBuf::from).or_else(|| Some(base()?.join("waybill/contexts.yaml")))
}

fn directory(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Reads the file. Without one, there are no contexts.
pub(crate) fn load() -> Result<Contexts, Failure> {
    let found = path().and_then(|path| Some((fs::metadata(&path).ok()?, path)));
    let Some((metadata, path)) = found else { return Ok(Contexts::default()) };
    let contexts: Contexts =
        config::read(&path).map_err(|error| Failure::config(error.to_string()))?;
    let has_secrets = contexts.contexts.values().any(|context| context.secret_key.is_some());
    if has_secrets && metadata.permissions().mode() & 0o077 != 0 {
        let (path, quoted) = (path.display(), quote_path(&path));
        return Err(Failure::config(format!("{path} has secret keys, but is open to other users"))
            .hint(format!("chmod 600 {quoted}")));
    }
    Ok(contexts)
}

/// Changes the file under a lock, and replaces it in one step.
pub(crate) fn change(
    edit: impl FnOnce(&mut Contexts) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let path = path().ok_or_else(|| {
        Failure::failed("there is no home directory for the contexts").hint(format!("set {PATH}"))
    })?;
    // A link stays a link.
    let path = fs::canonicalize(&path).unwrap_or(path);
    let failed = |error| Failure::failed(format!("cannot write {}: {error}", path.display()));
    let _lock = lock(directory(&path)).map_err(failed)?;
    let mut contexts = load()?;
    edit(&mut contexts)?;
    contexts.validate().map_err(|invalid| Failure::usage(invalid.reason))?;
    let value = serde_json::to_value(&contexts).map_err(io::Error::other).map_err(failed)?;
    replace(&path, &yaml::document(&value)).map_err(failed)
}

fn lock(directory: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let handle = File::open(directory)?;
    flock(&handle, FlockOperation::LockExclusive)?;
    Ok(handle)
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let draft = path.with_extension(format!("{:016x}", rand::random::<u64>()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft)?;
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.and_then(|()| fs::rename(&draft, path)).inspect_err(|_| drop(fs::remove_file(&draft)))
}
