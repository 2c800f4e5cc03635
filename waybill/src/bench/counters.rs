//! Reads a program's counters from its admin port.

use std::collections::BTreeMap;
use std::time::Duration;

use waybill_net::admin_port;

use crate::failure::Failure;

const LIMIT: Duration = Duration::from_secs(5);
/// A page of metrics is some tens of KiB.
const PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Returns the counters of all admin ports, summed by name and labels.
pub(crate) async fn read(admins: &[String]) -> Result<BTreeMap<String, f64>, Failure> {
    let mut counters = BTreeMap::new();
    for address in admins {
        let unreadable =
            |why: String| Failure::unavailable(format!("no metrics at {address}: {why}"));
        let fetched =
            tokio::time::timeout(LIMIT, admin_port::get(address, "/metrics", PAGE_BYTES_MAX)).await;
        let page = fetched.map_err(|_late| unreadable(format!("no answer in {LIMIT:?}")))?;
        let page = page.map_err(|error| unreadable(error.to_string()))?;
        for (name, value) in parse(&String::from_utf8_lossy(page.body())) {
            *counters.entry(name.to_owned()).or_default() += value;
        }
    }
    Ok(counters)
}

/// Returns the increase of each counter that increased.
pub(crate) fn increases(
    before: &BTreeMap<String, f64>,
    after: BTreeMap<String, f64>,
) -> BTreeMap<String, f64> {
    let risen = after.into_iter().map(|(name, value)| {
        let rise = value - before.get(&name).copied().unwrap_or_default();
        (name, rise)
    });
    risen.filter(|(_name, rise)| *rise > 0.0).collect()
}

fn parse(page: &str) -> impl Iterator<Item = (&str, f64)> {
    page.lines().filter_map(|line| {
        let (name, value) = line.rsplit_once(' ')?;
        let counts = name.split('{').next()?.ends_with("_total");
        counts.then_some((name, value.parse().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_counters() {
        let page = "# TYPE syncs counter\nsyncs_total 3\nrequests_total{code=\"1\"} 2\nsize 7\n";
        let seen: Vec<_> = parse(page).collect();
        assert_eq!(seen, [("syncs_total", 3.0), ("requests_total{code=\"1\"}", 2.0)]);
    }

    #[test]
    fn reports_only_increases() {
        let before = BTreeMap::from([("a".to_owned(), 1.0), ("b".to_owned(), 2.0)]);
        let after =
            BTreeMap::from([("a".to_owned(), 4.0), ("b".to_owned(), 2.0), ("new".to_owned(), 5.0)]);
        assert_eq!(
            increases(&before, after),
            BTreeMap::from([("a".to_owned(), 3.0), ("new".to_owned(), 5.0)])
        );
    }
}
