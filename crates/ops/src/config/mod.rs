//! Configuration files that are reloaded at run time, and the keys of [`broker`] and [`sidecar`].
//!
//! A file is YAML, JSON or in one of RocketMQ's formats ([`MigrationGuide`]). An invalid file
//! changes nothing: the last valid one stays in effect, and all errors are reported together with
//! file, line and key.

pub mod broker;
mod changes;
mod document;
mod error;
mod file;
mod key;
mod lenient;
mod nearest;
mod parse;
mod properties;
mod rocketmq;
pub mod sidecar;
mod values;
mod wording;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use changes::Change;
pub(crate) use changes::LOOSENS_ACCESS;
pub use error::{ConfigError, Invalid};
use file::{Fingerprint, Hasher, PollAction, Poller};
pub use key::{Allowed, Effect, Key};
pub use lenient::{read_changes, read_integer, read_object};
pub use nearest::nearest;
use parse::parse;
pub use rocketmq::{Guard, MigrationGuide};

/// Interval between polls of the file's metadata.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Maximum number of changes that one reload logs.
const LOGGED_CHANGES_MAX: usize = 200;

/// Validation beyond the types of the fields.
pub trait Validate {
    /// Whether the file contains secrets. If so, messages never quote it, and its hash is
    /// meaningful only within this process.
    const SECRET: bool = false;

    /// The rules for reading RocketMQ's counterpart of this file, if it has one.
    const ROCKETMQ: Option<&'static MigrationGuide> = None;

    /// Returns advice if an unparsable text is in a known foreign format.
    fn recognize(_text: &str) -> Option<&'static str> {
        None
    }

    /// Returns the table of keys, if the file has one.
    fn table() -> Vec<Key> {
        Vec::new()
    }

    /// Returns the values, in the order of [`Self::table`].
    fn table_values(&self) -> Vec<serde_json::Value> {
        Vec::new()
    }

    /// Returns the differences that `next` would bring.
    fn changes(&self, next: &Self) -> Vec<Change> {
        changes::between(Self::table(), self.table_values(), next.table_values())
    }

    /// Sets the keys that the file leaves out, and whose defaults depend on other keys.
    fn derive_defaults(&mut self, _is_set: IsSet<'_>) {}

    /// Checks the values and returns the first invalid key.
    fn validate(&self) -> Result<(), Invalid>;
}

/// The state of a configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// Starts at 1 and grows with each change that takes effect.
    pub generation: u64,
    /// Hash of the effective text as 16 hexadecimal digits; empty without a file. Hashes of files
    /// with secrets are comparable only within one process.
    pub hash: String,
    /// The reason why the file's current content was rejected.
    pub error: Option<String>,
}

/// Returns whether the file sets a top-level key.
pub type IsSet<'a> = &'a dyn Fn(&str) -> bool;

type Adjust<T> = Box<dyn Fn(&mut T, IsSet<'_>) + Send + Sync>;

/// Settings from the command line, applied on top of every version of the file.
struct Overrides<T> {
    apply: Adjust<T>,
    /// Top-level keys that the file must not set, each with the reason.
    reserved: Vec<Invalid>,
}

impl<T> Overrides<T> {
    fn nothing() -> Self {
        Self { apply: Box::new(|_, _| {}), reserved: Vec::new() }
    }
}

impl<T> std::fmt::Debug for Overrides<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Adjust")
    }
}

/// The text of the effective file. It may have secrets, so it is never shown.
#[derive(Default)]
struct EffectiveText(Mutex<String>);

impl std::fmt::Debug for EffectiveText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EffectiveText")
    }
}

/// The effective configuration, which follows its file.
#[derive(Debug)]
pub struct Live<T> {
    path: Option<PathBuf>,
    hasher: Hasher,
    adjust: Overrides<T>,
    current: ArcSwap<T>,
    text: EffectiveText,
    status: Mutex<Status>,
    generation: watch::Sender<u64>,
    metrics: Metrics,
}

#[derive(Debug, Clone, Default)]
struct Metrics {
    reloads: Counter,
    failures: Counter,
    generation: Gauge<i64, AtomicI64>,
    effective: Gauge<i64, AtomicI64>,
    info: Family<Info, Gauge<i64, AtomicI64>>,
}

/// Tells replicas with different files apart.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Info {
    hash: String,
}

impl Metrics {
    fn show_hash(&self, hash: &str) {
        self.info.clear();
        self.info.get_or_create(&Info { hash: hash.to_owned() }).set(1);
    }
}

impl<T> Live<T> {
    fn new(
        value: T,
        path: Option<PathBuf>,
        (hasher, hash): (Hasher, String),
        adjust: Overrides<T>,
    ) -> Self {
        let metrics = Metrics::default();
        metrics.generation.set(1);
        metrics.effective.set(1);
        metrics.show_hash(&hash);
        Self {
            path,
            hasher,
            adjust,
            current: ArcSwap::from_pointee(value),
            text: EffectiveText::default(),
            status: Mutex::new(Status { generation: 1, hash, error: None }),
            generation: watch::Sender::new(1),
            metrics,
        }
    }

    /// A configuration without a file; it never changes.
    pub fn fixed(value: T) -> Self {
        let hash = (Hasher::default(), String::new());
        Self::new(value, None, hash, Overrides::nothing())
    }

    /// Returns the effective configuration. Cheap; call it once per operation to see one state.
    pub fn get(&self) -> Arc<T> {
        self.current.load_full()
    }

    /// Subscribes to generations. A configuration is effective before its generation is announced.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }

    /// Returns the generation, the hash and the current error, as `/config` shows them.
    pub fn status(&self) -> Status {
        self.status.lock().clone()
    }

    /// Adds the metrics of the configuration file to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        let names = [
            ("waybill_config_reloads", "Changes of the configuration file that took effect"),
            (
                "waybill_config_reload_failures",
                "Changes of the configuration file that were rejected",
            ),
            ("waybill_config_generation", "Generation of the effective configuration"),
            ("waybill_config_in_force", "1 while the current file is in effect"),
        ];
        self.register_as(registry, names);
        let about = "1, with the hash of the effective configuration; empty without a file";
        registry.register("waybill_config_info", about, self.metrics.info.clone());
    }

    /// Registers the metrics under other names, for a second file.
    ///
    /// `names` has the name and help text for: reloads, failed reloads, the generation, and whether
    /// the file's current content is effective.
    pub fn register_as(&self, registry: &mut Registry, names: [(&'static str, &'static str); 4]) {
        let [reloads, failures, generation, effective] = names;
        let m = &self.metrics;
        registry.register(reloads.0, reloads.1, m.reloads.clone());
        registry.register(failures.0, failures.1, m.failures.clone());
        registry.register(generation.0, generation.1, m.generation.clone());
        registry.register(effective.0, effective.1, m.effective.clone());
    }
}

/// Reads a UTF-8 or UTF-16 file of at most `bytes_max` bytes and normalizes its line endings.
///
/// # Errors
/// The file is unreadable, too long, or not text.
pub fn read_text(path: &Path, bytes_max: u64) -> Result<String, ConfigError> {
    Ok(crate::text::plain(&file::read_up_to(path, bytes_max)?).into_owned())
}

/// Reads and validates a file once, without logging ignored keys.
///
/// # Errors
/// As [`Live::load`].
pub fn read<T: DeserializeOwned + Validate>(path: &Path) -> Result<T, ConfigError> {
    Ok(parse(path, &file::read(path)?, &Overrides::nothing())?.value)
}

/// Validates a file as [`Live::load_adjusted`] does. Also returns a warning per key without effect.
///
/// # Errors
/// As [`Live::load`].
pub fn check<T: DeserializeOwned + Validate>(
    path: &Path,
    adjust: impl Fn(&mut T) + Send + Sync + 'static,
) -> Result<(T, Vec<String>), ConfigError> {
    let adjust = Overrides { apply: Box::new(move |value, _| adjust(value)), reserved: Vec::new() };
    let parsed = parse(path, &file::read(path)?, &adjust)?;
    Ok((parsed.value, parsed.ignored.in_order().0.iter().map(ToString::to_string).collect()))
}

impl<T: DeserializeOwned + Validate> Live<T> {
    /// Reads the file for the first time.
    ///
    /// # Errors
    /// The file is unreadable or malformed, or has an unknown key or an invalid value. The process
    /// should then exit with code 64.
    pub fn load(path: impl Into<PathBuf>) -> Result<Self, ConfigError> {
        Self::load_adjusted(path, |_| {})
    }

    /// Like [`Live::load`], but applies `adjust` to every version of the file before validation.
    ///
    /// # Errors
    /// As [`Live::load`].
    pub fn load_adjusted(
        path: impl Into<PathBuf>,
        adjust: impl Fn(&mut T) + Send + Sync + 'static,
    ) -> Result<Self, ConfigError> {
        Self::load_with_reserved(path, Vec::new(), adjust)
    }

    /// Like [`Live::load_adjusted`], but the file must not set the top-level keys in `reserved`.
    ///
    /// Use it for keys that `adjust` always overwrites. Each reason names the source of the value.
    ///
    /// # Errors
    /// As [`Live::load`], or the file sets a reserved key.
    pub fn load_with_reserved(
        path: impl Into<PathBuf>,
        reserved: Vec<Invalid>,
        adjust: impl Fn(&mut T) + Send + Sync + 'static,
    ) -> Result<Self, ConfigError> {
        Self::load_with_defaults(path, reserved, move |value, _| adjust(value))
    }

    /// Like [`Live::load_with_reserved`], for an `adjust` that changes the defaults of keys.
    ///
    /// # Errors
    /// As [`Live::load_with_reserved`].
    pub fn load_with_defaults(
        path: impl Into<PathBuf>,
        reserved: Vec<Invalid>,
        adjust: impl Fn(&mut T, IsSet<'_>) + Send + Sync + 'static,
    ) -> Result<Self, ConfigError> {
        let path = path.into();
        let text = file::read(&path)?;
        let adjust = Overrides { apply: Box::new(adjust), reserved };
        let value = parse(&path, &text, &adjust)?.report(&path);
        let hasher = if T::SECRET { Hasher::keyed() } else { Hasher::default() };
        let hash = hasher.hash(&text);
        let text = EffectiveText(Mutex::new(text));
        Ok(Self { text, ..Self::new(value, Some(path), (hasher, hash), adjust) })
    }

    /// Polls the file once a second and reloads it, until `stop`. Without a file it only waits.
    pub async fn watch(self: Arc<Self>, stop: CancellationToken) {
        let Some(path) = self.path.clone() else {
            return stop.cancelled().await;
        };
        let mut poller = Poller::default();
        let mut ticks = tokio::time::interval(POLL_EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _tick = ticks.tick() => self.poll(&path, &mut poller),
            }
        }
    }

    fn poll(&self, path: &Path, poller: &mut Poller) {
        if poller.step(Fingerprint::of(path)) == PollAction::Load {
            self.reload(path);
        }
    }

    fn reload(&self, path: &Path) {
        if let Err(error) = self.try_reload(path) {
            tracing::error!(%error, "the changed configuration is invalid, keeping the last valid one");
            self.metrics.failures.inc();
            self.set_error(Some(error.to_string()));
        }
    }

    fn try_reload(&self, path: &Path) -> Result<(), ConfigError> {
        let text = file::read(path)?;
        let mut effective = self.text.0.lock();
        if *effective == text {
            self.set_error(None);
            return Ok(());
        }
        let parsed = parse(path, &text, &self.adjust)?;
        let mut changes = self.get().changes(&parsed.value);
        changes::check_whole(&effective, &text, &changes)
            .map_err(|reason| ConfigError::file(path, reason))?;
        changes.sort_by_key(|change| change.risk.is_none());
        let file = path.display();
        for Change { key, detail, risk, .. } in changes.iter().take(LOGGED_CHANGES_MAX) {
            match risk {
                Some(risk) => tracing::warn!(%file, "{key} changed, which {risk}: {detail}"),
                None => tracing::info!(%file, "{key} changed: {detail}"),
            }
        }
        if changes.len() > LOGGED_CHANGES_MAX {
            tracing::info!(%file, "{} more changes", changes.len() - LOGGED_CHANGES_MAX);
        }
        self.activate(parsed.report(path), self.hasher.hash(&text));
        *effective = text;
        Ok(())
    }

    fn activate(&self, value: T, hash: String) {
        self.current.store(Arc::new(value));
        let generation = {
            let mut status = self.status.lock();
            status.generation += 1;
            status.hash.clone_from(&hash);
            status.generation
        };
        self.set_error(None);
        self.metrics.reloads.inc();
        self.metrics.show_hash(&hash);
        self.metrics.generation.set(i64::try_from(generation).unwrap_or(i64::MAX));
        tracing::info!(generation, hash, "the changed configuration took effect");
        self.generation.send_replace(generation);
    }

    fn set_error(&self, error: Option<String>) {
        self.metrics.effective.set(i64::from(error.is_none()));
        self.status.lock().error = error;
    }
}

#[cfg(test)]
mod tests;
