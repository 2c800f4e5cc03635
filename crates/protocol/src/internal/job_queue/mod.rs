//! A job queue: a topic and a group of one name, with the settings that jobs need. Pure.

mod by_code;
mod holds;
mod managed;
mod own_settings;
mod placement;
mod settings;
mod versions;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::by_code::{BY_CODE, CodeError, CodeRecord, Intent, stated_by_code};
pub(crate) use self::holds::is_hold;
pub use self::holds::{HELD_MAX, check_held_name, held_tenants, set_held};
pub use self::managed::{Ceilings, check_managed_change, check_managed_definition};
pub use self::own_settings::OwnSettings;
pub use self::placement::{HomeChoice, IS_ONLY_BROKER, PLACEMENT_VERSION, Placement, queue_of};
pub use self::settings::{Difference, FIELDS, Field, Kind, Settings};
pub use self::versions::{
    SettingsVersion, SharedChange, StatedSettings, VersionedSettings, Versions,
};
use crate::deduplication::{self, DedupBy};
use crate::group_settings::{Attributes, FAIRNESS_KEY, ON_EXPIRY, RESULTS, SLOTS, TOPICS};
use crate::internal::shell::quote;
use crate::job::results;
use crate::names::{
    MAX_TOPIC, NAMESPACE_SEPARATOR, dlq_topic, retry_topic_of_group, validate_group, validate_topic,
};
use crate::remoting::codes::own;
use crate::remoting::{Command, JsonBody, SubscriptionGroupConfig, TopicConfig};
use crate::topic::{DEFAULT_PRIORITY, KEEP_UNFINISHED, MessageType};

/// The attribute that is `true` in the topic and in the group of a job queue.
pub const MARK: &str = "waybill.job.queue";
/// The property with a job's tenant.
pub const TENANT: &str = "tenant";
/// The field of a broker's summary with the names of its job queues, separated by spaces.
pub const JOB_QUEUES: &str = "jobQueues";
/// The property with a job's unique key.
pub const UNIQUE_KEY: &str = "uniqueKey";
/// The property that says when a job frees its unique key: at its end, or else [`STARTED`].
pub const UNIQUE_UNTIL: &str = "WAYBILL_UNIQUE_UNTIL";
/// The value of [`UNIQUE_UNTIL`] with which the key is free once the job has begun.
pub const STARTED: &str = "started";
/// The longest snooze, retry delay or delay of a job. A server may allow longer delays.
pub const DELAY_MAX_MS: i64 = 366 * DAY_MS;
/// The field of SEND_ONCE that says that the sidecar knows of other brokers.
pub const HAS_OTHER_BROKERS: &str = "hasOtherBrokers";
/// The warning about a job queue whose broker reports settings that consumers bypass by pulling.
pub const PULL_WARNING: &str = "A RocketMQ consumer pulls from this job queue, so the broker cannot \
    see its work: a running job reads as waiting, a job that has succeeded or is retrying reads as \
    finished, limits do not apply, and one instance gets all jobs of a priority. Let it use POP: \
    call setClientRebalance(false) on the consumer, and set defaultMessageRequestMode: POP on the \
    brokers.";

const DAY_MS: i64 = 86_400_000;
/// The message queues of the topic, which are its priorities unless it is ordered.
const MESSAGE_QUEUES: i32 = 10;
/// In the middle, so that a job can be more or less urgent than the usual ones.
const USUAL_PRIORITY: i32 = 5;

/// Returns whether a topic belongs to a job queue.
#[must_use]
pub fn is_queue_topic(attributes: &Attributes) -> bool {
    attributes.contains_key(MARK)
}

/// Returns whether a group belongs to a job queue.
#[must_use]
pub fn is_queue_group(attributes: &Attributes) -> bool {
    attributes.contains_key(MARK)
}

/// Checks the name of a job queue, which includes any namespace.
///
/// # Errors
/// The text describes the valid names.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let is_word = |part: &str| !part.is_empty() && part.bytes().all(is_allowed);
    let max = MAX_TOPIC - results::PREFIX.len();
    if name.len() > max || !name.splitn(2, NAMESPACE_SEPARATOR).all(is_word) {
        return Err(format!("the name of a job queue has 1 to {max} letters, digits, _ or -"));
    }
    validate_topic(name).and(validate_group(name)).map_err(|error| error.to_string())
}

/// Returns the topics of a job queue: those of its jobs, failed jobs, results and retries.
#[must_use]
pub fn topics_of(name: &str) -> [String; 4] {
    [name.to_owned(), dlq_topic(name), results::topic(name), retry_topic_of_group(name)]
}

/// All that a broker stores of a job queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// The topic.
    pub topic: TopicConfig,
    /// The group, which has all [`Settings`].
    pub group: SubscriptionGroupConfig,
}

impl Definition {
    /// Defines a job queue. Settings that are not stated get their defaults.
    ///
    /// # Errors
    /// Two settings exclude each other.
    pub fn new(name: &str, settings: &Settings) -> Result<Self, String> {
        Self::with_order(name, settings.is_ordered(), settings)
    }

    fn with_order(name: &str, is_ordered: bool, settings: &Settings) -> Result<Self, String> {
        let mut group = SubscriptionGroupConfig {
            group_name: name.to_owned(),
            consume_message_orderly: is_ordered,
            attributes: attributes(&[
                (MARK, "true"),
                (SLOTS.key, "auto"),
                (TOPICS.key, name),
                (RESULTS.key, "true"),
                (ON_EXPIRY.key, "dead-letter"),
            ]),
            ..SubscriptionGroupConfig::default()
        };
        // In an ordered group, the message groups take turns instead.
        if !is_ordered {
            group.attributes.insert(FAIRNESS_KEY.key.to_owned(), TENANT.to_owned());
        }
        Settings::defaults().apply(&mut group)?;
        settings.apply(&mut group)?;
        Ok(Self::of_group(group))
    }

    /// Adds the topic that suits a job queue's group.
    #[must_use]
    pub fn of_group(group: SubscriptionGroupConfig) -> Self {
        let mut attributes = attributes(&[
            (MARK, "true"),
            (KEEP_UNFINISHED, "true"),
            (deduplication::WINDOW, "0"),
            (deduplication::BY, &DedupBy::Property(UNIQUE_KEY).to_string()),
            (deduplication::UNFINISHED, "true"),
        ]);
        if group.consume_message_orderly {
            attributes.extend([MessageType::Mixed.attribute()]);
        } else {
            let usual = (DEFAULT_PRIORITY.to_owned(), USUAL_PRIORITY.to_string());
            attributes.extend([MessageType::Priority.attribute(), usual]);
        }
        let topic = TopicConfig {
            topic_name: group.group_name.clone(),
            read_queue_nums: MESSAGE_QUEUES,
            write_queue_nums: MESSAGE_QUEUES,
            attributes,
            ..TopicConfig::default()
        };
        Self { topic, group }
    }
}

fn attributes(pairs: &[(&str, &str)]) -> Attributes {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// The body of OPEN_JOB_QUEUE.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum QueueRequest {
    /// Changes nothing.
    Find(String),
    /// Creates the parts that the broker lacks, unless it has a plain topic or group of the name.
    ///
    /// A queue that has or gets its home at another broker is not created at this one.
    Complete(Box<Definition>),
    /// Begins to move the queue, or decides where it will be created.
    Place {
        /// The job queue.
        name: String,
        /// Without a choice, only a queue that does not exist is placed, by the brokers' default.
        home: Option<HomeChoice>,
    },
    /// Gives the queue the settings that code states, as far as [`stated_by_code`] does.
    State {
        /// The job queue.
        name: String,
        /// The values by name. Null stands for the default.
        settings: BTreeMap<String, Value>,
        /// The reason.
        intent: Intent,
    },
}

impl QueueRequest {
    /// Returns the request, whose response has [`Parts`].
    #[must_use]
    pub fn command(&self) -> Command {
        Command::request(own::OPEN_JOB_QUEUE).with_json(self)
    }
}

/// The topic and the group of one name, at one broker or at any.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Parts {
    /// The topic, which may be a plain one.
    pub topic: Option<TopicConfig>,
    /// The group, which may be a plain one. One without settings that has read nothing is left
    /// out: a worker that starts before its job queue exists leaves such a group behind.
    pub group: Option<SubscriptionGroupConfig>,
    /// Whether a first use may create topic and group.
    pub may_create: bool,
    /// Whether other brokers are configured.
    pub has_peers: bool,
    /// Whether the broker knows [`QueueRequest::State`].
    pub takes_settings: bool,
    /// The name of the broker, unless it is too old for homes.
    pub broker: String,
    /// Whether a new job queue gets a home.
    pub gives_homes: bool,
    /// The broker's ceilings for a queue of this name.
    #[serde(skip_serializing_if = "Ceilings::is_empty")]
    pub ceilings: Ceilings,
    /// Where the queue lives, if that was ever decided.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,
    /// The latest change of the settings, unless the broker or a peer is too old to merge them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings_version: Option<SettingsVersion>,
}

impl JsonBody for QueueRequest {}
impl JsonBody for Parts {}

impl Parts {
    /// Joins the parts of several brokers. Where they differ, the first counts, but a spread queue
    /// has the settings of the first with the latest change.
    #[must_use]
    pub fn join(all: &[Self]) -> Self {
        let placement = Placement::newest(all.iter().filter_map(|parts| parts.placement.clone()));
        let is_spread = placement.as_ref().is_none_or(|placement| placement.home.is_none());
        let latest = all.iter().filter_map(|parts| parts.settings_version).max();
        let all_merge = all.iter().all(|parts| parts.settings_version.is_some());
        let is_changed = is_spread && latest > Some(SettingsVersion::default());
        let current = all.iter().filter(|parts| is_changed && parts.settings_version == latest);
        Self {
            topic: all.iter().find_map(|it| it.topic.clone()),
            group: current.chain(all).find_map(|it| it.group.clone()),
            may_create: all.iter().all(|it| it.may_create),
            has_peers: all.iter().all(|it| it.has_peers),
            takes_settings: all.iter().all(|parts| parts.takes_settings),
            broker: String::new(),
            gives_homes: all.iter().any(|parts| parts.gives_homes),
            ceilings: Ceilings::common(all.iter().map(|parts| &parts.ceilings)),
            placement,
            settings_version: if all_merge { latest } else { None },
        }
    }

    /// Returns whether these brokers pass a change of the settings on to those that are away.
    #[must_use]
    pub fn pass_settings_on(&self) -> bool {
        self.has_peers
            && self.settings_version.is_some()
            && self.home().and_then(Placement::only_broker).is_none()
            && self.topic.is_some()
            && self.group.is_some()
    }

    /// Returns the version for a change of the settings at all brokers.
    #[must_use]
    pub fn next_version(&self, now_ms: i64) -> Option<SettingsVersion> {
        // An older broker keeps no version, so this one would undo its later changes at its upgrade.
        Some(self.settings_version?.next(now_ms))
    }

    /// Returns whether there is a topic or a group.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.topic.is_some() || self.group.is_some()
    }

    /// Returns the placement, if it has a home.
    #[must_use]
    pub fn home(&self) -> Option<&Placement> {
        self.placement.as_ref().filter(|placement| placement.home.is_some())
    }

    /// Returns whether the brokers have yet to choose the home of a queue that is created now.
    #[must_use]
    pub fn awaits_home(&self) -> bool {
        let is_free = self.placement.as_ref().is_none_or(|placement| placement.is_released);
        self.gives_homes && is_free && !self.exists()
    }

    /// Checks that the parts at `broker`, if there are any, are those of a job queue.
    ///
    /// # Errors
    /// The text names the plain topic or group, and the remedy.
    pub fn check(&self, broker: &str) -> Result<(), String> {
        let (kind, name) = match (&self.topic, &self.group) {
            (Some(it), _) if !is_queue_topic(&it.attributes) => ("topic", &it.topic_name),
            (_, Some(it)) if !is_queue_group(&it.attributes) => ("group", &it.group_name),
            _ => return Ok(()),
        };
        Err(format!(
            "{name} is a plain {kind} on the broker {broker}, not a job queue; choose another \
             name, or remove the {kind} there with `waybill {kind} delete {}`",
            quote(name)
        ))
    }

    /// Returns the job queue if both parts exist.
    #[must_use]
    pub fn definition(&self) -> Option<Definition> {
        Some(Definition { topic: self.topic.clone()?, group: self.group.clone()? })
    }

    /// Defines the missing parts so that they suit the others. `settings` are for a missing group.
    ///
    /// # Errors
    /// Two settings exclude each other.
    pub fn completed(self, name: &str, settings: &Settings) -> Result<Definition, String> {
        match (self.topic, self.group) {
            (Some(topic), Some(group)) => Ok(Definition { topic, group }),
            (None, Some(group)) => Ok(Definition::of_group(group)),
            (Some(topic), None) => {
                let is_ordered = MessageType::of(&topic.attributes) != MessageType::Priority;
                Ok(Definition { topic, ..Definition::with_order(name, is_ordered, settings)? })
            }
            (None, None) => Definition::new(name, settings),
        }
    }
}
