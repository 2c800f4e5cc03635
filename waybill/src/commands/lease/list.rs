//! Fetches leases from a broker.

use std::net::IpAddr;

use waybill_admin::leases::{self, Selector};
use waybill_protocol::remoting::admin::{LeaseList, LeaseView};

use super::Filters;
use crate::broker::Broker;
use crate::failure::Failure;

impl Broker {
    /// Returns one page of matching leases, starting after `after`.
    pub(super) async fn leases(
        &self,
        filters: &Filters,
        after: Option<&LeaseView>,
    ) -> Result<LeaseList, Failure> {
        let selector = Selector {
            group: filters.group.as_deref(),
            topic: filters.topic.as_deref(),
            client: filters.client.as_deref(),
            queue: filters.queue,
            offset: filters.offset,
        };
        let page = self.page(selector, after).await?;
        let Some(suffix) = selector.client.and_then(loopback_suffix) else { return Ok(page) };
        let Some(host) = waybill_ops::platform::host_name() else { return Ok(page) };
        let client = format!("{host}@{suffix}");
        let renamed = self.page(Selector { client: Some(&client), ..selector }, after).await?;
        Ok(merge(page, renamed))
    }

    async fn page(
        &self,
        selector: Selector<'_>,
        after: Option<&LeaseView>,
    ) -> Result<LeaseList, Failure> {
        self.ask(leases::list(selector, after).if_supported()).await?.ok_or_else(|| {
            Failure::failed("this broker does not list leases: only Waybill's brokers do")
        })
    }
}

/// Returns what follows the address in `127.0.0.1@http` or `127.0.0.1@http@ACCESS_KEY`.
///
/// Sidecars up to 0.3.0 give that id to an unnamed HTTP worker on loopback, and scripts have it.
/// Later ones use their host's name, so the id stands for both.
pub(super) fn loopback_suffix(client: &str) -> Option<&str> {
    let (address, suffix) = client.split_once('@')?;
    let is_loopback = address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    let is_http = suffix == "http" || suffix.starts_with("http@");
    if is_loopback && is_http { Some(suffix) } else { None }
}

/// Joins two pages that start at the same lease. The result ends where a truncated one does.
fn merge(first: LeaseList, mut second: LeaseList) -> LeaseList {
    let position = |lease: &LeaseView| {
        (lease.group.clone(), lease.topic.clone(), lease.queue_id, lease.offset)
    };
    let truncated = [&first, &second].into_iter().filter(|page| page.truncated);
    let end = truncated.filter_map(|page| page.leases.last()).map(position).min();
    second.leases.extend(first.leases);
    second.leases.sort_by_cached_key(position);
    if let Some(end) = end {
        second.leases.retain(|lease| position(lease) <= end);
        second.truncated = true;
    }
    second.watched.extend(first.watched);
    second.groups.extend(first.groups);
    second
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(offsets: &[u64], truncated: bool) -> LeaseList {
        let lease = |offset: &u64| LeaseView { offset: *offset, ..LeaseView::default() };
        LeaseList { leases: offsets.iter().map(lease).collect(), truncated, ..LeaseList::default() }
    }

    #[test]
    fn a_merged_page_skips_no_lease_of_the_next_one() {
        assert_eq!(merge(page(&[1, 4], false), page(&[2], false)), page(&[1, 2, 4], false));
        assert_eq!(merge(page(&[1, 3], true), page(&[2, 5], false)), page(&[1, 2, 3], true));
        assert_eq!(merge(page(&[1, 6], true), page(&[2, 5], true)), page(&[1, 2, 5], true));
    }
}
