//! TAKE_TURN, END_TURN and QUERY_LOAD, which are Waybill's own, and the wire form of their facts.

use waybill_protocol::internal::turns::{
    ATTEMPT, CLOSED_KEY, CurrentLimits, EndedLeases, FIRST_LEVEL, FinishedJobs, LeaseWatch,
};
use waybill_protocol::remoting::codes::{canonical, own};
use waybill_protocol::remoting::turns::{
    Elsewhere, GroupLimits, GroupLoad, LoadQuery, TurnEnd, TurnRequest, WaitingKey,
};
use waybill_protocol::remoting::{Command, JsonBody, Seniority, TopicOffer};
use waybill_schedule::{Age, Cutoff, Head, LevelOrder, Offer, Usage};

use super::pop::number;
use super::{HandlerResult, Peer, bounded_body, ok, ok_json};
use crate::Broker;
use crate::core::receive::cluster::{BrokerLoad, ClusterView};

pub(super) async fn dispatch(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let (receive, body) = (&broker.core().receive, bounded_body(command)?);
    match canonical(command.code) {
        own::TAKE_TURN => {
            let request = TurnRequest::from_json(body)?;
            let attempt = number(command.ext.get(ATTEMPT));
            Ok(ok_json(&receive.take_turn(&request, attempt, &peer.closed).await?))
        }
        own::END_TURN => {
            let end = TurnEnd::from_json(body)?;
            if let Some(finished) = FinishedJobs::of(command) {
                receive.note_finished(&end.group, &finished);
                return Ok(ok());
            }
            let ended = end.known.iter().map(|it| EndedLeases::of(command, &it.broker)).collect();
            receive
                .end_turn(&end, ended, LeaseWatch::of(command), &peer.closed)
                .await
                .map(|()| ok())
        }
        _ => {
            let (query, cluster) = (LoadQuery::from_json(body)?, cluster_view(command));
            broker.record_contact(command, query.client_id.as_slice());
            Ok(encode_load(receive.group_load(&query, cluster.as_deref()).await?))
        }
    }
}

/// Reads what a request says of the other brokers.
pub(super) fn cluster_view(command: &Command) -> Option<Box<ClusterView>> {
    let wire = Elsewhere::of(command)?;
    let mut usage = Usage { leases: wire.leases, claimed: wire.claimed, ..Usage::default() };
    for (key, leases) in wire.key_leases {
        match leases {
            CLOSED_KEY => usage.close([key]),
            _ => usage.add_key_leases([(key, leases)]),
        }
    }
    let oldest = wire.oldest.into_iter().map(|(key, job)| (key, decode_age(job))).collect();
    Some(Box::new(ClusterView {
        usage,
        rates: wire.paces,
        levels: wire.by_priority.map(|by_priority| match number(command.ext.get(FIRST_LEVEL)) {
            _ if by_priority => LevelOrder::HighestFirst,
            Some(first) => LevelOrder::From(first),
            None => LevelOrder::Separate,
        }),
        new_first: wire.new_first,
        before: Cutoff { level: wire.level, share: wire.share, oldest },
        other_topics: wire.rivals.into_iter().map(decode_offer).collect(),
        waiting_topics: wire.waiting_topics,
        counted_ms: wire.counted_ms,
    }))
}

fn encode_load(load: BrokerLoad) -> Command {
    let GroupLimits { max_leases, max_key_leases, is_fair, .. } = load.limits;
    let level = load.offer.as_ref().map(|offer| offer.level);
    let mut waiting = load.offer.map(|offer| encode_offer(offer).keys).unwrap_or_default();
    let oldest = waiting.pop_if(|_| !is_fair).and_then(|only| only.oldest);
    let mut response = ok_json(&GroupLoad {
        leases: load.count.leases,
        key_leases: load.count.key_leases,
        version: load.count.version,
        level,
        waiting,
        oldest,
        is_repeated: load.is_repeated,
        rivals: load.other_topics.into_iter().map(encode_offer).collect(),
        claimed: load.claimed,
        known: load.silent,
        paces: load.rates,
        counted_ms: load.counted_ms,
    });
    CurrentLimits { max_leases, max_key_leases }.add_to(&mut response);
    load.ended.add_to(&mut response, "");
    response
}

fn decode_age(Seniority { is_retry, since_ms, position }: Seniority) -> Age {
    Age { is_retry, since_ms, position }
}

fn decode_offer(offer: TopicOffer) -> Offer<String> {
    let heads = offer.keys.into_iter().map(|WaitingKey { key, weight, is_new, oldest }| Head {
        key,
        weight,
        is_new,
        age: oldest.map(decode_age),
    });
    Offer { source: offer.topic, level: offer.level, heads: heads.collect() }
}

fn encode_offer(offer: Offer<String>) -> TopicOffer {
    let encode_age =
        |Age { is_retry, since_ms, position }| Seniority { is_retry, since_ms, position };
    let keys = offer.heads.into_iter().map(|Head { key, weight, is_new, age }| WaitingKey {
        key,
        weight,
        is_new,
        oldest: age.map(encode_age),
    });
    TopicOffer { topic: offer.source, level: offer.level, keys: keys.collect() }
}
