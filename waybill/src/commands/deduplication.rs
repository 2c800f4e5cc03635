//! The options for a topic's window of deduplication.

use std::collections::BTreeMap;

use serde::Serialize;
use waybill_protocol::deduplication::{
    BY, BY_EXPECTED, DedupBy, Deduplication, UNFINISHED, WINDOW, WINDOW_MS, is_unique,
};

#[derive(Debug, clap::Args)]
pub(super) struct DedupArgs {
    /// Store a message only once within this time (10m, 24h); sending a duplicate returns the first
    /// message's id. Off for a new topic
    #[arg(long, value_name = "DURATION|off", value_parser = window)]
    dedup_window: Option<Window>,
    /// What makes two messages the same: their id, their keys or a property; id unless set, or key
    /// with --unique
    #[arg(long, value_name = "id|key|property:NAME", value_parser = by)]
    dedup_by: Option<String>,
    /// Skip a message if an unfinished job has the same key; the send returns that job's id. Off
    /// for a new topic
    #[arg(long, value_parser = ["on", "off"])]
    unique: Option<String>,
}

/// Milliseconds, or `None` for no deduplication.
#[derive(Debug, Clone, Copy)]
struct Window(Option<i64>);

fn window(text: &str) -> Result<Window, String> {
    if text == "off" {
        return Ok(Window(None));
    }
    let ms = crate::quantity::duration(text).ok().and_then(|it| it.as_millis().try_into().ok());
    match ms.filter(|ms| WINDOW_MS.contains(ms)) {
        Some(ms) => Ok(Window(Some(ms))),
        None => Err("expected a time from 1s to 30d, or off".to_owned()),
    }
}

fn by(text: &str) -> Result<String, String> {
    DedupBy::parse(text).map(|_| text.to_owned()).ok_or_else(|| format!("expected {BY_EXPECTED}"))
}

impl DedupArgs {
    /// Applies the options to a topic's attributes. The broker rejects a `by` without a window.
    pub(super) fn set(&self, attributes: &mut BTreeMap<String, String>) {
        let stays_unique = self.unique.as_ref().map_or(is_unique(attributes), |it| it == "on");
        // A window of 0 exists only for the sake of unique keys.
        let has_no_window = attributes.get(WINDOW).is_none_or(|ms| ms == "0");
        attributes.remove(UNFINISHED);
        if stays_unique {
            attributes.insert(UNFINISHED.to_owned(), "true".to_owned());
        }
        if stays_unique && has_no_window {
            attributes.entry(BY.to_owned()).or_insert_with(|| "key".to_owned());
        }
        match self.dedup_window.or(has_no_window.then_some(Window(None))) {
            Some(Window(None)) if stays_unique => {
                attributes.insert(WINDOW.to_owned(), "0".to_owned());
            }
            Some(Window(Some(ms))) => drop(attributes.insert(WINDOW.to_owned(), ms.to_string())),
            Some(Window(None)) => attributes.retain(|key, _| key != WINDOW && key != BY),
            None => {}
        }
        attributes.extend(self.dedup_by.clone().map(|by| (BY.to_owned(), by)));
    }
}

/// A topic's deduplication as it is printed.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Settings {
    window_ms: u64,
    by: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unique: bool,
}

impl Settings {
    /// Also returns invalid settings, so that they do not pass for none.
    pub(crate) fn of(attributes: &BTreeMap<String, String>) -> Option<Self> {
        let unique = is_unique(attributes);
        match Deduplication::of(attributes) {
            Some(it) => {
                Some(Self { window_ms: it.window_ms.unsigned_abs(), by: it.by.to_string(), unique })
            }
            None => attributes.get(BY).map(|by| Self { window_ms: 0, by: by.clone(), unique }),
        }
    }

    pub(crate) fn text(&self) -> String {
        if self.unique && self.window_ms == 0 {
            return format!("unique by {} while unfinished", self.by);
        }
        let longer = if self.unique { " and while unfinished" } else { "" };
        let units = [("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
        let exact = units.into_iter().find(|(_, ms)| self.window_ms.is_multiple_of(*ms));
        let (unit, ms) = exact.unwrap_or(("ms", 1));
        format!("deduplicated by {} for {}{unit}{longer}", self.by, self.window_ms / ms)
    }
}
