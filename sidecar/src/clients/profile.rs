//! What the sidecar knows about one client, whatever its protocol.

use std::any::Any;
use std::sync::Arc;

/// A value that lives as long as a client's registration, and that only its adapter reads.
pub type AdapterState = Arc<dyn Any + Send + Sync>;

/// The description of a client.
#[derive(Debug, Clone, Default)]
pub struct Profile {
    /// The consumer group; none for producers.
    pub group: Option<Arc<str>>,
    /// All topics that a consumer subscribes to, sorted and joined by commas; empty if they are not
    /// known.
    pub subscribed: Arc<str>,
    /// A producer's topics.
    pub published: Arc<[String]>,
    /// The consumer may ask for more messages than it can begin.
    pub buffers: bool,
    /// The number of jobs that the consumer says it runs at once.
    pub concurrency: Option<u16>,
    /// The time without a call after which the consumer says it has departed.
    pub silence_ms: Option<u32>,
    /// The consumer reads lite topics.
    pub is_lite: bool,
    /// The group's rules as last sent to the consumer. They apply while no broker can be asked.
    pub group_rules: Option<GroupRules>,
    /// The client's settings in the terms of its protocol.
    pub settings: Option<AdapterState>,
}

/// The settings of a group that its consumers follow too.
#[derive(Debug, Clone, Copy)]
pub struct GroupRules {
    /// The group consumes in order.
    pub fifo: bool,
    /// Messages that have used this many attempts are dead-lettered.
    pub max_attempts: i32,
}

impl Profile {
    /// Describes a member of `group` that asks only for messages that it can begin.
    #[must_use]
    pub fn consumer(group: &str) -> Self {
        Self { group: Some(group.into()), ..Self::default() }
    }

    /// Returns all subscribed topics, or `None` if the list lacks `topic` and so is unreliable:
    /// some clients subscribe without announcing it.
    #[must_use]
    pub fn subscribed_with(&self, topic: &str) -> Option<Arc<str>> {
        self.subscribed.split(',').any(|known| known == topic).then(|| self.subscribed.clone())
    }
}
