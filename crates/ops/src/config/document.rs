//! The documentation pages, generated from the tables of keys.

use super::broker::BrokerConfig;
use super::{Effect, Key, sidecar};

const BROKER_INTRO: &str = "\
`waybill-broker --config broker.yaml` reads YAML, JSON or RocketMQ's `broker.conf`. Every key is
optional, and the command line (`--help`) overrides the file. Keys that Apache's broker has keep
their names.";

const SIDECAR_INTRO: &str = "\
`waybill-sidecar --config sidecar.yaml` reads YAML, JSON or RocketMQ's `rmq-proxy.json`. Only
`namesrvAddr` is required; `--namesrv-addr` or the environment variable `NAMESRV_ADDR` can supply
it instead. Keys that Apache's proxy has keep their names.

A consumer group can [override](leases.md#settings) `enableGrpcChannelReceiptHandleRenew`,
`defaultInvisibleTimeMills`, `renewMaxTimeMillis` and `batchChangeInvisibleTimeMaxNum`.";

const COMMON: &str = "\
A changed value [takes effect](operations.md#configuration) *at once*, for all work that begins
afterwards, or *at start*. `waybill config check` tests a file.

| key | default | allowed | takes effect | meaning |
|---|---|---|---|---|";

/// Returns the text of `docs/configuration-broker.md`.
#[must_use]
pub fn broker_page() -> String {
    page("broker", BROKER_INTRO, BrokerConfig::keys())
}

/// Returns the text of `docs/configuration-sidecar.md`.
#[must_use]
pub fn sidecar_page() -> String {
    page("sidecar", SIDECAR_INTRO, sidecar::Config::keys())
}

fn page(program: &str, intro: &str, keys: Vec<Key>) -> String {
    let rows: String = keys.into_iter().map(row).collect();
    format!(
        "# Configuration of the {program}\n\n\
         `make docs` generates this page from `crates/ops/src/config/{program}/keys.rs`.\n\n\
         {intro}\n\n{COMMON}\n{rows}"
    )
}

fn row(Key { name, default, allowed, unit, effect, doc }: Key) -> String {
    let effect = match effect {
        Effect::Dynamic => "at once",
        Effect::Restart => "at start",
    };
    let allowed = format!("{allowed} {unit}");
    let allowed = allowed.trim_end();
    format!("| `{name}` | `{default}` | {allowed} | {effect} | {} |\n", doc.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_docs_match_the_tables() {
        for (program, page) in [("broker", broker_page()), ("sidecar", sidecar_page())] {
            let path =
                format!("{}/../../docs/configuration-{program}.md", env!("CARGO_MANIFEST_DIR"));
            if std::env::var_os("WAYBILL_WRITE_DOCS").is_some() {
                std::fs::write(&path, &page).expect("a writable page");
            }
            let on_disk = std::fs::read_to_string(&path).unwrap_or_default();
            assert!(on_disk == page, "{path} is out of date; run `make docs`");
        }
    }
}
