//! `waybill group reset`: moves a group's position in a topic.

use serde::Serialize;
use waybill_admin::{offsets, views};
use waybill_protocol::remoting::MessageQueue;
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::inspect::{ResetPreview, ResetQuery};

use crate::broker::{self, Address, Broker};
use crate::commands::consent::{Consent, partly};
use crate::commands::topic;
use crate::failure::Failure;
use crate::output::{self, Format, quote};
use crate::{names, timestamp};

#[derive(Debug, clap::Args)]
pub(crate) struct ResetArgs {
    #[command(flatten)]
    address: Address,
    /// The consumer group
    #[arg(long, value_parser = names::group)]
    group: String,
    /// The topic
    #[arg(long, value_parser = names::topic)]
    topic: String,
    /// Only this queue, on each broker
    #[arg(long, value_name = "QUEUE_ID", value_parser = clap::value_parser!(i32).range(0..))]
    queue: Option<i32>,
    /// The new position: earliest (the oldest stored message), latest (only future messages), or
    /// the first message stored at or after a time: 2026-11-30T16:00:00Z, milliseconds since 1970,
    /// or 2h for two hours ago
    #[arg(long, value_name = "WHERE", value_parser = parse_target)]
    to: ResetTarget,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResetTarget {
    Earliest,
    Latest,
    /// Milliseconds since 1970.
    Time(i64),
}

impl ResetArgs {
    /// Returns the target as brokers expect it: a store time, or -1 for the end.
    fn timestamp(&self) -> i64 {
        match self.to {
            ResetTarget::Earliest => 0,
            ResetTarget::Latest => -1,
            ResetTarget::Time(ms) => ms,
        }
    }
}

fn parse_target(text: &str) -> Result<ResetTarget, String> {
    match text {
        "earliest" => Ok(ResetTarget::Earliest),
        "latest" => Ok(ResetTarget::Latest),
        time => timestamp::parse(time)
            .map(ResetTarget::Time)
            .map_err(|error| format!("expected earliest, latest or a time; {error}")),
    }
}

/// One queue as it is printed.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Queue {
    /// The broker's address, if there are several.
    #[serde(skip_serializing_if = "Option::is_none")]
    broker: Option<String>,
    id: i32,
    /// The previous offset, or `None` if the group has never read the queue.
    from: Option<i64>,
    to: i64,
}

pub(super) async fn run(args: ResetArgs, format: Format) -> Result<(), Failure> {
    let all = args.address.brokers();
    let with_group = super::brokers_with(&all, &args.group).await?;
    let (mut parts, mut effect) = (Vec::new(), ResetPreview::default());
    for (broker, config) in topic::brokers_with(&all, &args.topic).await? {
        if with_group.iter().all(|other| other.address != broker.address) {
            continue;
        }
        let queues = args.queue.map_or(0..=config.read_queue_nums - 1, |queue| queue..=queue);
        let moves = broker.plan_reset(&args, queues, all.len() > 1).await?;
        let part = broker.preview_reset(&args, &moves).await?;
        effect.again += part.again;
        effect.skipped += part.skipped;
        effect.leases += part.leases;
        parts.push((broker, moves));
    }
    let (group, topic, count) = (&args.group, &args.topic, parts.len());
    if count == 0 {
        return Err(Failure::failed(format!("no broker has both group {group} and topic {topic}"))
            .hint(format!("waybill group create {}", quote(group))));
    }
    let summary = format!(
        "{} skipped, {} delivered again, {} ended",
        output::counted(effect.skipped, "unfinished message", "unfinished messages"),
        effect.again,
        output::counted(effect.leases, "lease", "leases")
    );
    if effect != ResetPreview::default() {
        args.consent.ask(format, &format!("Reset {group} in {topic}, with {summary}?")).await?;
    }
    for (done, (broker, moves)) in parts.iter_mut().enumerate().filter(|_| !args.consent.dry_run) {
        let offsets = broker.reset(&args).await.map_err(|failure| partly(failure, done, count))?;
        for (queue, to) in offsets {
            match moves.iter_mut().find(|known| known.id == queue.queue_id) {
                Some(known) => known.to = to,
                None => moves.push(Queue { broker: None, id: queue.queue_id, from: None, to }),
            }
        }
    }
    let moves: Vec<Queue> = parts.into_iter().flat_map(|(_, moves)| moves).collect();
    let printed = serde_json::json!({
        "group": group, "topic": topic, "reset": !args.consent.dry_run, "queues": moves,
        "skipped": effect.skipped, "again": effect.again, "leases": effect.leases,
    });
    let done = if args.consent.dry_run { "would continue" } else { "continues" };
    output::print(format, &printed, |_json| {
        format!("group {group} {done} in topic {topic} at:\n{}with {summary}", table(&moves))
    })
}

fn table(moves: &[Queue]) -> String {
    let rows = moves.iter().map(|Queue { broker, id, from, to }| {
        let queue = broker.as_ref().map_or_else(|| id.to_string(), |at| format!("{id} at {at}"));
        let was = from.map_or_else(|| "-".to_owned(), |from| from.to_string());
        let by = from.map_or_else(|| "-".to_owned(), |from| format!("{:+}", to - from));
        [queue, was, to.to_string(), by]
    });
    output::table(["QUEUE", "WAS", "IS", "BY"], rows)
}

impl Broker {
    async fn plan_reset(
        &self,
        args: &ResetArgs,
        queues: std::ops::RangeInclusive<i32>,
        has_peers: bool,
    ) -> Result<Vec<Queue>, Failure> {
        let mut moves = Vec::new();
        for id in queues {
            let from = self.ask(offsets::committed(&args.group, &args.topic, id)).await?;
            let to = match args.to {
                ResetTarget::Earliest => offsets::first(&args.topic, id),
                ResetTarget::Latest => offsets::next(&args.topic, id),
                ResetTarget::Time(timestamp) => offsets::at_time(&args.topic, id, timestamp),
            };
            let broker = has_peers.then(|| self.address.clone());
            moves.push(Queue { broker, id, from, to: self.ask(to).await? });
        }
        Ok(moves)
    }

    /// Has the broker count the effect on a whole topic. Otherwise the offsets give an estimate.
    async fn preview_reset(
        &self,
        args: &ResetArgs,
        moves: &[Queue],
    ) -> Result<ResetPreview, Failure> {
        if args.queue.is_none() {
            let (group, topic) = (args.group.clone(), args.topic.clone());
            let query = ResetQuery { group, topic, timestamp: args.timestamp() };
            let answer = self.call(views::view(&query)).await?;
            if answer.code == response::SUCCESS {
                return broker::body(&answer);
            }
        }
        let mut estimate = ResetPreview::default();
        for Queue { id, from, to, .. } in moves {
            let from = match from {
                Some(from) => *from,
                None => self.ask(offsets::first(&args.topic, *id)).await?,
            };
            estimate.skipped += u64::try_from(to.saturating_sub(from)).unwrap_or(0);
            estimate.again += u64::try_from(from.saturating_sub(*to)).unwrap_or(0);
        }
        Ok(estimate)
    }

    /// Returns the new offset of each queue.
    pub(crate) async fn reset(
        &self,
        args: &ResetArgs,
    ) -> Result<Vec<(MessageQueue, i64)>, Failure> {
        self.ask(offsets::reset(&args.group, &args.topic, args.queue, args.timestamp())).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_reset_targets() {
        assert_eq!(parse_target("earliest"), Ok(ResetTarget::Earliest));
        assert_eq!(parse_target("latest"), Ok(ResetTarget::Latest));
        assert_eq!(parse_target("1796054451000"), Ok(ResetTarget::Time(1_796_054_451_000)));
        assert!(
            parse_target("newest").is_err_and(|error| error.contains("earliest, latest or a time"))
        );
    }
}
