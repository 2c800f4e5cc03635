//! The axes of the table, and the settings and jobs of one cell.

use std::time::Duration;

use waybill_protocol::group_settings::{
    Attributes, FAIRNESS_KEY, LITE_PARENT, MAX_KEY_LEASES, MAX_KEY_RATE, MAX_LEASES, MAX_RATE,
    SLOTS, TOPICS,
};
use waybill_protocol::message::properties;
use waybill_protocol::remoting::{
    CreateTopicRequestHeader, SendMessageRequestHeader, SubscriptionGroupConfig,
};

/// The value of every limit on leases.
pub(super) const LEASES_MAX: usize = 2;
pub(super) const CONSUMERS: usize = 2;
/// Twice [`LEASES_MAX`] for each of two priorities on three brokers.
pub(super) const JOBS: usize = 24;
/// Message groups or lite topics. Each has two jobs, on one broker.
pub(super) const STREAMS: usize = JOBS / 2;
/// The length of a receive, which is the most that the remoting port allows.
pub(super) const POLL: Duration = Duration::from_secs(30);
/// The longest wait for a job. It is below [`POLL`], whose end would hide a lost wake-up.
pub(super) const STEP: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Slots,
    GroupLeases,
    KeyLeases,
    Rate,
    /// A rate that is no whole number a second.
    SlowRate,
    KeyRate,
    InFlight,
    Pause,
}

impl Limit {
    /// Returns the deliveries a minute, if this is a rate.
    pub(super) fn per_minute(self) -> Option<u32> {
        match self {
            Self::Rate => Some(300),
            Self::SlowRate => Some(290),
            Self::KeyRate => Some(150),
            _ => None,
        }
    }

    /// Returns whether two jobs count against the same rate.
    pub(super) fn joins(self, one: usize, other: usize) -> bool {
        !self.is_of_key() || tenant_of(one) == tenant_of(other)
    }

    fn is_of_key(self) -> bool {
        matches!(self, Self::KeyLeases | Self::KeyRate)
    }

    /// Returns the label of the reason that the jobs behind this limit have.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Slots => "slots",
            Self::GroupLeases => "group_leases",
            Self::KeyLeases => "key_leases",
            Self::Rate | Self::SlowRate => "group_rate",
            Self::KeyRate => "key_rate",
            Self::InFlight => "in_flight",
            Self::Pause => "paused",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GroupKind {
    Plain,
    Ordered,
    Fair,
    Priority,
    Lite,
}

impl GroupKind {
    pub(super) const ALL: [Self; 5] =
        [Self::Plain, Self::Ordered, Self::Fair, Self::Priority, Self::Lite];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Grpc,
    Http,
    Remoting,
    /// With `enableProxyAutoRenew` off.
    RemotingWithoutRenewal,
}

impl Protocol {
    pub(super) const ALL: [Self; 4] =
        [Self::Grpc, Self::Http, Self::Remoting, Self::RemotingWithoutRenewal];
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Cell {
    pub(super) limit: Limit,
    pub(super) kind: GroupKind,
    pub(super) protocol: Protocol,
    pub(super) brokers: usize,
}

impl Cell {
    /// Returns the name of the cell, of its topic and of its group.
    pub(super) fn name(self) -> String {
        format!("{:?}-{:?}-{:?}-{}", self.limit, self.kind, self.protocol, self.brokers)
    }

    pub(super) fn topic(self) -> CreateTopicRequestHeader {
        let (message_type, queues) = match self.kind {
            GroupKind::Plain | GroupKind::Fair => ("NORMAL", 1),
            GroupKind::Ordered => ("FIFO", 1),
            GroupKind::Priority => ("PRIORITY", 2),
            GroupKind::Lite => ("LITE", 1),
        };
        let attributes = Some(format!("+message.type={message_type}"));
        CreateTopicRequestHeader {
            attributes,
            ..CreateTopicRequestHeader::new(self.name(), queues)
        }
    }

    pub(super) fn group(self) -> SubscriptionGroupConfig {
        let mut attributes = Attributes::new();
        let mut set = |key: &str, value: &str| {
            attributes.insert(key.to_owned(), value.to_owned());
        };
        let rate = format!("{}/m", self.limit.per_minute().unwrap_or(0));
        match self.limit {
            Limit::Slots => set(SLOTS.key, &LEASES_MAX.to_string()),
            Limit::GroupLeases => set(MAX_LEASES.key, &LEASES_MAX.to_string()),
            Limit::KeyLeases => set(MAX_KEY_LEASES.key, &LEASES_MAX.to_string()),
            Limit::Rate | Limit::SlowRate => set(MAX_RATE.key, &rate),
            Limit::KeyRate => set(MAX_KEY_RATE.key, &rate),
            Limit::InFlight | Limit::Pause => {}
        }
        // The default, `auto`, could be the lower limit here.
        let is_unrenewed = self.protocol == Protocol::RemotingWithoutRenewal;
        if matches!(self.limit, Limit::KeyLeases | Limit::InFlight | Limit::Rate | Limit::SlowRate)
            || (is_unrenewed && self.limit != Limit::Slots)
        {
            set(SLOTS.key, "unlimited");
        }
        let needs_key = self.limit.is_of_key() && self.kind != GroupKind::Plain;
        if self.kind == GroupKind::Fair || needs_key {
            set(FAIRNESS_KEY.key, "tenant");
        }
        if self.kind == GroupKind::Lite {
            set(LITE_PARENT.key, &self.name());
        } else {
            // The jobs then count even on a broker that a full consumer has never asked.
            set(TOPICS.key, &self.name());
        }
        SubscriptionGroupConfig {
            group_name: self.name(),
            consume_message_orderly: self.kind == GroupKind::Ordered,
            attributes,
            ..Default::default()
        }
    }

    /// Returns words of the error, if brokers refuse such a group.
    pub(super) fn refusal_of_group(self) -> Option<&'static str> {
        match (self.limit.is_of_key(), self.kind) {
            (true, GroupKind::Plain) => Some("has no effect without"),
            (true, GroupKind::Ordered) => Some("is set in an ordered group"),
            (true, GroupKind::Lite) => Some("is set in a lite group"),
            _ => None,
        }
    }

    pub(super) fn send_header(self, job: usize) -> SendMessageRequestHeader {
        let mut values = vec![("tenant", tenant_of(job).to_string())];
        match self.kind {
            GroupKind::Plain | GroupKind::Fair => {}
            GroupKind::Ordered => values.push((properties::SHARDING_KEY, stream_of(job))),
            GroupKind::Priority => {
                values.push((properties::PRIORITY, self.queue_of(job).to_string()))
            }
            GroupKind::Lite => values.push((properties::LITE_TOPIC, stream_of(job))),
        }
        let values = values.iter().map(|(name, value)| (*name, value.as_str()));
        SendMessageRequestHeader {
            producer_group: "p".into(),
            topic: self.name(),
            properties: Some(properties::encode(values).expect("properties")),
            ..Default::default()
        }
    }

    pub(super) fn broker_of(self, job: usize) -> usize {
        job % self.brokers
    }

    fn queue_of(self, job: usize) -> usize {
        if self.kind == GroupKind::Priority { job % 2 } else { 0 }
    }

    /// Returns the job that must be finished before this one, unless both come in one batch.
    pub(super) fn predecessor_of(self, job: usize) -> Option<usize> {
        if matches!(self.kind, GroupKind::Ordered | GroupKind::Lite) {
            job.checked_sub(STREAMS)
        } else {
            None
        }
    }

    /// Names the set of leases that [`LEASES_MAX`] bounds, if this one is in any.
    pub(super) fn scope_of(self, job: usize, consumer: usize) -> Option<String> {
        match self.limit {
            Limit::Slots => Some(format!("consumer {consumer}")),
            Limit::GroupLeases => Some("the group".to_owned()),
            Limit::KeyLeases => Some(format!("tenant {}", tenant_of(job))),
            Limit::InFlight => {
                Some(format!("queue {} of broker {}", self.queue_of(job), self.broker_of(job)))
            }
            Limit::Rate | Limit::SlowRate | Limit::KeyRate | Limit::Pause => None,
        }
    }
}

/// Both tenants have jobs of each priority on each broker.
fn tenant_of(job: usize) -> usize {
    job / 6 % 2
}

pub(super) fn stream_of(job: usize) -> String {
    format!("stream-{}", job % STREAMS)
}
