//! One file per RPC of `MessagingService`.

pub(super) mod ack_message;
pub(super) mod change_invisible_duration;
pub(super) mod check_lease;
pub(super) mod end_transaction;
pub(super) mod forward_to_dlq;
pub(super) mod heartbeat;
pub(super) mod note_error;
pub(super) mod notify_client_termination;
pub(super) mod query_assignment;
pub(super) mod query_route;
pub(super) mod recall_message;
pub(super) mod receive_message;
pub(super) mod release_suspect;
pub(super) mod send_message;
pub(super) mod sync_lite_subscription;
pub(super) mod telemetry;
