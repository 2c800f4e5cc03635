//! Decides whether a message is one of the jobs that a request selects. Pure.

use bytes::Bytes;
use waybill_protocol::group_settings::FAIRNESS_KEY;
use waybill_protocol::message::{peek_properties, properties};
use waybill_protocol::remoting::{JobSelection, SelectedJobs};

use crate::core::state::filter::Filter;
use crate::core::state::job_message::is_job_of;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;

/// The messages or rows that one request looks at.
pub(super) const PAGE_MAX: usize = 1_024;
/// The most ids in a response.
const EXAMPLES_MAX: usize = 10;

/// The conditions of a [`JobSelection`] on a message's properties.
pub(super) struct Conditions<'a> {
    selection: &'a JobSelection,
    group: &'a str,
    fairness_key: &'a str,
    tags: Filter,
    sql: Filter,
}

impl<'a> Conditions<'a> {
    pub(super) fn new(
        selection: &'a JobSelection,
        group: &'a GroupInfo,
    ) -> Result<Self, BrokerError> {
        let fairness_key = FAIRNESS_KEY.text(&group.config.attributes).unwrap_or_default();
        let group = group.config.group_name.as_str();
        if selection.tenant.is_some() && fairness_key.is_empty() {
            return Err(BrokerError::InvalidParameter(format!(
                "{group} has no fairness key, and so no tenants; select by an SQL92 condition, \
                 such as tenant = 'acme'"
            )));
        }
        // A subscription reads a blank filter as all messages.
        if selection.tags.iter().chain(&selection.sql).any(|text| text.trim().is_empty()) {
            return Err(BrokerError::InvalidParameter("a filter is blank".into()));
        }
        let tags = Filter::parse(Some("TAG"), selection.tags.as_deref())?;
        let sql = Filter::parse(Some("SQL92"), selection.sql.as_deref())?;
        Ok(Self { selection, group, fairness_key, tags, sql })
    }

    pub(super) fn matches(&self, payload: &Bytes) -> bool {
        let raw = peek_properties(payload).unwrap_or_default();
        let value = |name: &str| properties::get(raw, name).unwrap_or_default();
        let JobSelection { id, key, tenant, .. } = self.selection;
        let has_key = |key: &str| {
            let keys = value(properties::KEYS);
            keys == key || keys.split(' ').any(|one| one == key)
        };
        is_job_of(self.group, payload)
            && id.as_deref().is_none_or(|id| id == value(properties::UNIQ_KEY))
            && key.as_deref().is_none_or(has_key)
            && tenant.as_deref().is_none_or(|tenant| tenant == value(self.fairness_key))
            && self.tags.matches(raw)
            && self.sql.matches(raw)
    }
}

pub(super) fn message_id(payload: &[u8]) -> String {
    let raw = peek_properties(payload).unwrap_or_default();
    properties::get(raw, properties::UNIQ_KEY).unwrap_or_default().to_owned()
}

/// Adds a job to a response.
pub(super) fn count(page: &mut SelectedJobs, payload: &Bytes) {
    page.jobs += 1;
    if page.examples.len() < EXAMPLES_MAX {
        page.examples.push(message_id(payload));
    }
}
