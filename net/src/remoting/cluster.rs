//! Merges the responses of several brokers into the response of their cluster.

use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    ClusterInfo, Command, JsonBody, QueueAssignments, TopicList, TopicRouteData,
};

/// A field that keeps a broker from passing the request on to the other brokers.
pub const THIS_BROKER_ONLY: &str = "thisBrokerOnly";

/// Merges the successful responses to a request with this code; `None` without any response.
///
/// Responses that list nothing yield the first success. Without a success, the first error wins.
#[must_use]
pub fn merge(code: i32, responses: Vec<Command>) -> Option<Command> {
    let (successes, errors): (Vec<_>, Vec<_>) =
        responses.into_iter().partition(|one| one.code == response::SUCCESS);
    if successes.len() < 2 {
        return successes.into_iter().chain(errors).next();
    }
    match code {
        request::GET_ROUTEINFO_BY_TOPIC => fold(&successes, |all: &mut TopicRouteData, one| {
            unite(&mut all.queue_datas, one.queue_datas, |queues| &queues.broker_name);
            unite(&mut all.broker_datas, one.broker_datas, |broker| &broker.broker_name);
        }),
        request::GET_BROKER_CLUSTER_INFO => fold(&successes, |all: &mut ClusterInfo, one| {
            all.broker_addr_table.extend(one.broker_addr_table);
            for (cluster, names) in one.cluster_addr_table {
                unite(all.cluster_addr_table.entry(cluster).or_default(), names, |name| name);
            }
        }),
        request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER
        | request::GET_SYSTEM_TOPIC_LIST_FROM_NS
        | request::GET_TOPICS_BY_CLUSTER => fold(&successes, |all: &mut TopicList, one| {
            unite(&mut all.topic_list, one.topic_list, |name| name);
        }),
        request::QUERY_ASSIGNMENT => fold(&successes, |all: &mut QueueAssignments, one| {
            let more = one.message_queue_assignments;
            unite(&mut all.message_queue_assignments, more, |assigned| &assigned.message_queue);
        }),
        _ => successes.into_iter().next(),
    }
}

fn fold<B: JsonBody>(responses: &[Command], add: impl Fn(&mut B, B)) -> Option<Command> {
    let mut bodies = responses.iter().filter_map(|one| one.json::<B>().ok());
    let mut all = bodies.next()?;
    bodies.for_each(|one| add(&mut all, one));
    Some(Command::response(response::SUCCESS, "").with_json(&all))
}

/// Adds `more` to `all` and sorts by key. Of equal keys, the earlier item stays.
fn unite<T, K: Ord>(all: &mut Vec<T>, more: Vec<T>, key: impl Fn(&T) -> &K) {
    all.extend(more);
    all.sort_by(|one, other| key(one).cmp(key(other)));
    all.dedup_by(|one, other| key(one) == key(other));
}
