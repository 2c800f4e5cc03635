//! `waybill queue move`.

use std::time::Duration;

use waybill_admin::queues;
use waybill_protocol::internal::job_queue::HomeChoice;

use super::locate::Survey;
use super::{MoveArgs, missing};
use crate::failure::Failure;
use crate::output::{self, Format};

/// The time between two looks at a move.
const WAIT_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(args: &MoveArgs, format: Format) -> Result<(), Failure> {
    let name = &args.queue.name;
    let survey = Survey::of(&args.queue.address, name).await;
    let broker = survey.any_broker()?;
    if survey.joined.home().is_none() && !survey.joined.exists() {
        return Err(missing(name));
    }
    let choice = HomeChoice::from(args.home.as_str());
    let parts = broker.ask(queues::place(name, Some(choice))).await?;
    let mut placement = parts.placement.unwrap_or_default();
    while args.wait && !placement.leaving.is_empty() {
        tokio::time::sleep(WAIT_INTERVAL).await;
        placement = broker.ask(queues::find(name)).await?.placement.unwrap_or_default();
    }
    let printed =
        serde_json::json!({"queue": name, "home": placement.home, "movingFrom": placement.leaving});
    output::print(format, &printed, |_json| match placement.describe() {
        Some(home) => format!("job queue {name} has its home at {home}"),
        None => format!("job queue {name} is spread over all brokers"),
    })
}
