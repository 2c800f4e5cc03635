//! Reads a program's counters from its admin port.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::failure::Failure;

const LIMIT: Duration = Duration::from_secs(5);
/// A page of metrics is some tens of KiB.
const PAGE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Returns the counters of all admin ports, summed by name and labels.
pub(crate) async fn read(admins: &[String]) -> Result<BTreeMap<String, f64>, Failure> {
    let mut counters = BTreeMap::new();
    for address in admins {
        let unreadable =
            |why: String| Failure::unavailable(format!("no metrics at {address}: {why}"));
        let fetched = tokio::time::timeout(LIMIT, fetch(address)).await;
        let page = fetched.map_err(|_late| unreadable(format!("no answer in {LIMIT:?}")))?;
        let page = page.map_err(|error| unreadable(error.to_string()))?;
        for (name, value) in parse(&page) {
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

/// Uses HTTP/1.0, so that the response ends when the connection closes.
async fn fetch(address: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream
        .write_all(format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())
        .await?;
    let mut page = String::new();
    stream.take(PAGE_BYTES_MAX).read_to_string(&mut page).await?;
    Ok(page)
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
        let page = "HTTP/1.0 200 OK\r\n\r\n# TYPE syncs counter\nsyncs_total 3\nrequests_total{code=\"1\"} 2\nsize 7\n";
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
