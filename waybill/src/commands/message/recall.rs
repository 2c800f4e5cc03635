//! `waybill message recall`: removes a delayed message before it is due.

use waybill_ops::clock;
use waybill_ops::text::printable;
use waybill_protocol::recall::RecallHandle;

use super::client::Endpoint;
use crate::client::Client;
use crate::commands::consent::Consent;
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::timestamp;

#[derive(Debug, clap::Args)]
pub(crate) struct RecallArgs {
    #[command(flatten)]
    pub(super) endpoint: Endpoint,
    /// The topic the message was sent to
    #[arg(long, value_parser = crate::names::topic)]
    pub(crate) topic: String,
    /// The recall handle as printed by `waybill message send --delay`
    #[arg(value_name = "HANDLE")]
    pub(crate) handle: String,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn recall(args: RecallArgs, format: Format) -> Result<(), Failure> {
    let (consent, result) = (args.consent, args.consent.outcome("recalled"));
    let print = |id: &str, text: String| {
        let printed =
            serde_json::json!({"messageId": id, "result": result, "dryRun": consent.dry_run});
        output::print(format, &printed, |_json| text)
    };
    if consent.dry_run || consent.asks(format) {
        let RecallHandle { message_id, time_ms, .. } = args.read_handle()?;
        let (id, due) = (printable(&message_id), timestamp::text(time_ms));
        let preview = format!("message {id}, due at {due}, would be recalled");
        if consent.dry_run {
            return print(&message_id, preview);
        }
        consent.ask(format, &format!("{preview}\nRecall it?")).await?;
    }
    let client = Client::connect(&args.endpoint.endpoint, "recall", 0).await?;
    let message_id = client.recall(&args.topic, &args.handle).await?;
    print(&message_id, format!("recalled {message_id}"))
}

impl RecallArgs {
    /// Rejects what a broker would reject by the handle alone. gRPC has no call for a preview.
    fn read_handle(&self) -> Result<RecallHandle, Failure> {
        let wrong = |why: String| Failure::failed(format!("the recall handle {why}"));
        let handle: RecallHandle =
            self.handle.parse().map_err(|error| wrong(format!("is invalid: {error}")))?;
        if handle.topic != self.topic {
            return Err(wrong(format!("is for topic {}", printable(&handle.topic))));
        }
        if handle.time_ms <= clock::now_ms() {
            let due = timestamp::text(handle.time_ms);
            return Err(wrong(format!("comes too late: the message was due at {due}"))
                .hint("waybill message cancel"));
        }
        Ok(handle)
    }
}
