//! Fetches leases from a broker.

use waybill_admin::leases::{self, Selector};
use waybill_protocol::internal::loopback::loopback_suffix;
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
        // A broker knows the old name only of workers that have asked it for jobs since its start.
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

/// Joins two pages that start at the same lease. The result ends where a truncated one does.
fn merge(first: LeaseList, mut second: LeaseList) -> LeaseList {
    let position = |lease: &LeaseView| {
        (lease.group.clone(), lease.topic.clone(), lease.queue_id, lease.offset)
    };
    let truncated = [&first, &second].into_iter().filter(|page| page.truncated);
    let end = truncated.filter_map(|page| page.leases.last()).map(position).min();
    second.leases.extend(first.leases);
    second.leases.sort_by_cached_key(position);
    second.leases.dedup_by_key(|lease| position(lease));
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
        assert_eq!(merge(page(&[1, 4], false), page(&[2, 4], false)), page(&[1, 2, 4], false));
        assert_eq!(merge(page(&[1, 3], true), page(&[2, 5], false)), page(&[1, 2, 3], true));
        assert_eq!(merge(page(&[1, 6], true), page(&[2, 5], true)), page(&[1, 2, 5], true));
    }
}
