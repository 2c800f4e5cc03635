//! Types that only Waybill's own programs exchange. They are not part of the public interface.

pub mod consistent_hash;
pub mod exits;
pub mod facets;
pub mod function_stats;
pub mod imported;
pub mod inherited;
pub mod job_queue;
pub mod jobs;
pub mod joins;
pub mod logs;
pub mod loopback;
pub mod members;
pub mod next_jobs;
pub mod output;
pub mod pools;
pub mod raw_json;
pub mod repeats;
pub mod schedules;
pub mod sessions;
pub mod shell;
pub mod tallies;
pub mod transient;
pub mod turns;
pub mod unfinished;
pub mod watchers;

pub use crate::message::stored::Envelope;

/// Ext field of the response that a job is not found: the store time of a dropped job of its key.
pub const DROPPED_STORED_AT: &str = "droppedStoredAt";

/// Ext field of the lookup of a group: the topic that the group is about to read.
pub const TOPIC_TO_READ: &str = "topicToRead";

/// Attribute in the settings that a sidecar gets for a plain topic which a send would create.
pub const UNCREATED: &str = "waybill.uncreated";

/// Ext field of a pop that wants more messages than `maxMsgNums` allows. Older brokers ignore it.
pub const POP_BATCH_SIZE: &str = "batchSize";
/// The highest [`POP_BATCH_SIZE`].
pub const POP_BATCH_SIZE_MAX: u16 = 256;

/// The `changedBy` of an extension for a job's time in a buffer, which no sidecar may adopt.
///
/// With `suspend`, the job may still be in that buffer, behind one that does not end.
pub const FOR_BUFFER: &str = "buffer";

/// Ext field of responses from a broker with a slow disk: the time to add to each call's timeout.
///
/// It is 0 while writes hang, since waiting does not help then.
pub const EXTRA_WAIT_MS: &str = "extraWaitMs";
/// The highest [`EXTRA_WAIT_MS`]. With the sidecar's own 2 s, a write ends before the 10 s after
/// which `waybill` gives up. SEND_ONCE is two writes, and gets the extra wait for each.
pub const EXTRA_WAIT_MS_MAX: u32 = 7_000;
