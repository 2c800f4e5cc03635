//! Consumer groups: look up, list, create, delete, count.

use waybill_protocol::blocked::{Backlog, Explanation, ONLY_UNFINISHED};
use waybill_protocol::group_settings::{self, Attributes};
use waybill_protocol::internal::job_queue::SharedChange;
use waybill_protocol::internal::pools::{PROGRESS, WorkloadReport};
use waybill_protocol::remoting::admin::CountAnswer;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::inspect::GroupDetail;
use waybill_protocol::remoting::{
    Command, DeleteSubscriptionGroupRequestHeader, GetSubscriptionGroupConfigRequestHeader,
    SubscriptionGroupConfig, SubscriptionGroupTable,
};

use crate::request::{field, with_fields};
use crate::{Error, Page, Request};

/// The attribute of a job queue's group whose pause comes from a JobQueue. The brokers keep it,
/// because a resource that is restored or created again has no status. Older brokers reject an
/// unknown attribute with Waybill's prefix.
pub const PAUSED_BY_SPEC: &str = "operator.paused";

/// Reads a group. A broker that creates groups on first use creates it.
pub fn find(name: &str) -> Request<Option<SubscriptionGroupConfig>> {
    let header = GetSubscriptionGroupConfigRequestHeader { group: name.to_owned() };
    Request::json(Command::request(request::GET_SUBSCRIPTIONGROUP_CONFIG).with_header(&header))
        .unless(&[response::SUBSCRIPTION_GROUP_NOT_EXIST])
}

/// Lists a page of groups from a position on, or all of them without one.
pub fn list(from: Option<usize>) -> Request<Page<SubscriptionGroupConfig>> {
    list_for(None, from)
}

/// Like [`list`]. A user who may not see the `wanted` group is rejected, instead of missing it.
pub fn list_for(
    wanted: Option<&str>,
    from: Option<usize>,
) -> Request<Page<SubscriptionGroupConfig>> {
    let fields = [("groupSeq", from.and_then(field)), ("consumerGroup", wanted.and_then(field))];
    Request::new(with_fields(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG, &fields), |answer| {
        let table: SubscriptionGroupTable = answer.json().map_err(Error::unreadable)?;
        let groups = table.subscription_group_table.into_values().collect();
        Ok(Page::new(groups, &answer, "totalGroupNum"))
    })
}

/// Creates a group, or updates the `existing` one.
pub fn put(
    existing: Option<&SubscriptionGroupConfig>,
    wanted: &SubscriptionGroupConfig,
) -> Request<()> {
    put_shared(existing, wanted, None)
}

/// Like [`put`]. The brokers pass a `shared` change of a job queue on to each other.
pub fn put_shared(
    existing: Option<&SubscriptionGroupConfig>,
    wanted: &SubscriptionGroupConfig,
    shared: Option<&SharedChange>,
) -> Request<()> {
    let none = Attributes::new();
    let before = existing.map_or(&none, |existing| &existing.attributes);
    let attributes = group_settings::changes(before, &wanted.attributes);
    let change = SubscriptionGroupConfig { attributes, ..wanted.clone() };
    let mut command =
        Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_json(&change);
    if let Some(shared) = shared {
        shared.add_to(&mut command);
    }
    Request::done(command)
}

/// Deletes a group, if it exists, with its leases and progress.
pub fn delete(name: &str) -> Request<()> {
    let group_name = name.to_owned();
    let header = DeleteSubscriptionGroupRequestHeader { group_name, clean_offset: Some(true) };
    Request::done(Command::request(request::DELETE_SUBSCRIPTIONGROUP).with_header(&header))
}

/// Names the workers of a group that get no new job. An unknown group is no error.
///
/// Also describes the group's Deployment. Yields [`PROGRESS`], unless the broker ignores that part.
pub fn report_workload(report: &WorkloadReport) -> Request<Option<u64>> {
    Request::new(Command::request(own::DRAIN_WORKERS).with_json(report), |answer| {
        Ok(answer.ext.get(PROGRESS).and_then(|number| number.parse().ok()))
    })
}

/// Requests a group's clients, and with `explains` its waiting jobs if the broker can explain them.
///
/// A broker without the group yields `None`.
pub fn workers(name: &str, explains: bool) -> Request<Option<(GroupDetail, Option<Backlog>)>> {
    let view = crate::views::group(name);
    let command = if explains { Explanation::request(view.command()) } else { view.command() };
    Request::with_any_code(command, move |answer| {
        let explanation = if explains { Explanation::of(&answer) } else { None };
        let backlog = explanation.map(|all| all.groups.into_values().next().unwrap_or_default());
        Ok(view.read(answer)?.map(|detail| (detail, backlog)))
    })
}

/// Counts the backlog of one group or all, in one topic or all.
pub fn counts(group: Option<&str>, topic: Option<&str>) -> Request<CountAnswer> {
    let fields = [("consumerGroup", group.and_then(field)), ("topic", topic.and_then(field))];
    Request::json(with_fields(own::COUNT_MESSAGES, &fields))
}

/// Names the groups that may have lag, without counts. An older broker names all groups.
pub fn unfinished() -> Request<CountAnswer> {
    Request::json(with_fields(own::COUNT_MESSAGES, &[(ONLY_UNFINISHED, field("true"))]))
}
