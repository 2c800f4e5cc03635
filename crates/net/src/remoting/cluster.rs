//! Merges the responses of several brokers into the response of their cluster.

use std::collections::BTreeMap;

use waybill_protocol::internal::job_queue::Placement;
pub use waybill_protocol::remoting::THIS_BROKER_ONLY;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    ClusterInfo, Command, JsonBody, LOG_EPOCHS, QueueAssignments, TopicList, TopicRouteData,
};

/// A field of a route from a broker, which unlike a name server reports only its own queues.
///
/// Its value is [`ORDERED`] for a topic with `order=true`.
pub const OWN_QUEUES: &str = "ownQueues";
/// See [`OWN_QUEUES`].
pub const ORDERED: &str = "ordered";

/// Merges the successful responses to a request with this code; `None` without any response.
///
/// Responses that list nothing yield the first success. Without a success, the first error wins.
#[must_use]
pub fn merge(code: i32, mut responses: Vec<Command>) -> Option<Command> {
    let epochs = drop_deposed(code, responses.iter_mut());
    // "ordered" sorts after the empty value.
    let own_queues = responses.iter().filter_map(|one| one.ext.get(OWN_QUEUES)).max();
    let own_queues = own_queues.map(str::to_owned);
    let placement = Placement::newest(responses.iter().filter_map(Placement::of));
    let mut merged = merge_bodies(code, responses)?;
    if let Some(placement) = placement {
        placement.add_to(&mut merged);
    }
    own_queues.iter().for_each(|value| merged.ext.set(OWN_QUEUES, value));
    if !epochs.is_empty() {
        let list: Vec<_> = epochs.iter().map(|(name, epoch)| format!("{name}={epoch}")).collect();
        merged.ext.set(LOG_EPOCHS, list.join(";"));
    }
    Some(merged)
}

/// Removes each log from the responses of its former owners. Returns the highest epoch of each log.
pub fn drop_deposed<'a>(
    code: i32,
    responses: impl Iterator<Item = &'a mut Command>,
) -> BTreeMap<String, u64> {
    let responses: Vec<_> = responses.filter(|one| one.ext.get(LOG_EPOCHS).is_some()).collect();
    let mut highest = BTreeMap::new();
    for (name, epoch) in responses.iter().flat_map(|one| epochs(one)) {
        let known = highest.entry(name).or_insert(epoch);
        *known = epoch.max(*known);
    }
    for one in responses {
        let mut deposed = epochs(one);
        deposed.retain(|name, epoch| highest.get(name) != Some(epoch));
        if deposed.is_empty() {
            continue;
        }
        if code == request::GET_ROUTEINFO_BY_TOPIC
            && let Ok(mut route) = one.json::<TopicRouteData>()
        {
            route.queue_datas.retain(|queues| !deposed.contains_key(&queues.broker_name));
            route.broker_datas.retain(|broker| !deposed.contains_key(&broker.broker_name));
            one.body = route.to_json();
        } else if code == request::GET_BROKER_CLUSTER_INFO
            && let Ok(mut info) = one.json::<ClusterInfo>()
        {
            info.broker_addr_table.retain(|name, _| !deposed.contains_key(name));
            one.body = info.to_json();
        }
    }
    highest
}

pub(super) fn epochs(response: &Command) -> BTreeMap<String, u64> {
    let entries = response.ext.get(LOG_EPOCHS).unwrap_or_default().split(';');
    let pairs = entries.filter_map(|entry| entry.split_once('='));
    pairs.filter_map(|(name, epoch)| Some((name.to_owned(), epoch.parse().ok()?))).collect()
}

fn merge_bodies(code: i32, responses: Vec<Command>) -> Option<Command> {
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
