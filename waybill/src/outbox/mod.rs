//! `waybill outbox`: jobs that an application sends within its own PostgreSQL transaction.
//!
//! An SQL function inserts a row with a random id. A relay sends the rows with `once`, and deletes
//! them. Neither broker nor sidecar knows of this.

mod database;
mod inspect;
mod lane;
mod metrics;
mod relay;
mod rows;
mod schema;
mod sender;
mod turns;
mod url;
mod verdict;

use self::database::SchemaOption;
use crate::failure::Failure;
use crate::output::{self, Format};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Print the SQL that installs or upgrades the function waybill.send, for psql or a migration
    #[command(after_help = "\
Example:
  waybill outbox sql | psql -v ON_ERROR_STOP=1 \"$DATABASE_URL\"")]
    Sql(SqlArgs),
    /// Send the committed rows to their job queues. Any number of relays may run
    #[command(after_help = "\
Examples:
  waybill outbox relay \"$DATABASE_URL\"
  waybill outbox relay postgres://app@db/shop --database-credentials password.txt")]
    Relay(relay::Args),
    /// Count the rows that wait and those that were rejected, for each job queue
    #[command(after_help = "\
Example:
  waybill outbox status \"$DATABASE_URL\"")]
    Status(inspect::StatusArgs),
    /// List the rows that were set aside, with their errors; as JSON also with their arguments
    #[command(after_help = "\
Example:
  waybill outbox rejected \"$DATABASE_URL\" --queue mails")]
    Rejected(inspect::ListArgs),
    /// Return rejected rows to the outbox, once the cause is removed, or move rows to another queue
    #[command(after_help = "\
Examples:
  waybill outbox resend \"$DATABASE_URL\" --queue mails
  waybill outbox resend \"$DATABASE_URL\" --waiting --queue misspelt --to mails")]
    Resend(inspect::ResendArgs),
    /// Delete rejected rows
    #[command(after_help = "\
Examples:
  waybill outbox drop \"$DATABASE_URL\" --all
  waybill outbox drop \"$DATABASE_URL\" --waiting --queue retired")]
    Drop(inspect::ChangeArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct SqlArgs {
    #[command(flatten)]
    schema: SchemaOption,
}

impl Command {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        match self {
            Self::Sql(args) => {
                let script = args.schema.schema.script();
                let printed = serde_json::json!({"version": schema::VERSION, "sql": script});
                output::print(format, &printed, |_| script)
            }
            Self::Relay(args) => args.run(format).await,
            Self::Status(args) => inspect::status(args, format).await,
            Self::Rejected(args) => inspect::rejected(args, format).await,
            Self::Resend(args) => inspect::resend(args, format).await,
            Self::Drop(args) => inspect::drop_rows(args, format).await,
        }
    }
}
