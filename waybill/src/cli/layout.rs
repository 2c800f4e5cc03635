//! The order of a command's help: examples, common options, then the others under headings (pure).
//!
//! Commands share their options, and some options come from tables. So the headings are assigned
//! here, and not where the options are declared.

use clap::Command;

use super::queue_option::option;

const TEMPLATE: &str =
    "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}";
/// The position just before clap's own `--help`.
const LAST: usize = 998;

/// A heading, and its options separated by spaces.
type Section = (&'static str, &'static str);

const PLAIN_TOPIC: Section = ("Plain topics, instead of --queue", "topic group");
const CONNECTION: Section = ("Connection", "broker endpoint namesrv cluster context tls tls-ca");
const BUCKET: Section = (
    "Bucket or database",
    "bucket-endpoint bucket-region bucket-credentials bucket-instance-identity bucket-ca \
     bucket-virtual-hosted bucket-replication",
);

/// The sections of commands with many options. An option that is not listed comes before them.
const SECTIONS: &[(&[&str], &[Section])] = &[
    (
        &["standalone"],
        &[
            (
                "Other addresses",
                "console-listen no-console broker-listen admin-listen usual-ports announce",
            ),
            ("Creation on first use", "no-auto-create no-auto-create-topics no-auto-create-groups"),
            ("Configuration", "broker-config sidecar-config log-format"),
        ],
    ),
    (
        &["queue create", "queue update"],
        &[
            ("Limits", "concurrency-limit rate-limit tenant-concurrency-limit tenant-rate-limit"),
            (
                "Backlog",
                "expire-after late-after keep-failed keep-results max-unfinished \
                 max-unfinished-bytes",
            ),
        ],
    ),
    (
        &["job send", "message send"],
        &[
            ("Scheduling", "delay priority tenant message-group expire-after"),
            ("Deduplication", "unique-key unique-until id once"),
            (
                "Instead of the job queue's settings",
                "retries retry-delay max-retry-delay retry-jitter-percent job-timeout",
            ),
            ("Batches", "lines json-lines parallel"),
            ("Other options", "property lite-topic"),
        ],
    ),
    (
        &["schedule create", "schedule update"],
        &[
            ("The job", "body tag property tenant unique-key message-group priority expire-after"),
            (
                "Instead of the job queue's settings",
                "retries retry-delay max-retry-delay retry-jitter-percent job-timeout",
            ),
        ],
    ),
    (
        &["work"],
        &[
            ("Stopping", "drain-timeout kill-after max-jobs idle-timeout offline-timeout"),
            ("With --url", "content-type header envelope url-ca ready-path keep-open stop-timeout"),
            ("Logging", "log-format"),
        ],
    ),
    (
        &["topic create", "topic update"],
        &[
            ("Deduplication", "dedup-window dedup-by unique"),
            ("Backlog", "max-unfinished max-unfinished-bytes"),
            (
                "Other options",
                "default-priority read-queues write-queues permission lite-expiration",
            ),
        ],
    ),
    (
        &["group create", "group update"],
        &[
            ("Limits", "max-leases max-rate priority-factor"),
            ("Tenants", "fairness-key fairness-weights max-key-leases max-key-rate"),
            ("Backlog", "paused expire-after on-expiry late-after keep-failed keep-results topics"),
            (
                "Leases",
                "renew invisible-duration consume-timeout-minutes renew-max-time batch-max \
                 delivery-token",
            ),
            (
                "Lite topics",
                "lite-parent lite-model lite-wildcard lite-quota lite-rewind-evicted \
                 lite-rewind-unsubscribed",
            ),
        ],
    ),
];

/// Arranges the help of all commands. They accept the same arguments afterwards.
pub(super) fn arrange(root: Command) -> Command {
    arrange_at(root, "")
}

/// `path` is the command's name as it is typed after `waybill`.
fn arrange_at(command: Command, path: &str) -> Command {
    let command = command.mut_subcommands(|below| {
        let path = format!("{path} {}", below.get_name());
        arrange_at(below, path.trim_start())
    });
    let command = command.mut_args(|arg| match arg.get_long() {
        Some("queue") => arg.display_order(0),
        Some("output") => arg.display_order(LAST),
        _ => arg,
    });
    lift_examples(sections(path).into_iter().fold(command, add_section)).help_template(TEMPLATE)
}

fn sections(path: &str) -> Vec<Section> {
    let own = SECTIONS.iter().find(|(paths, _)| paths.contains(&path));
    let mut sections = own.map(|(_, sections)| sections.to_vec()).unwrap_or_default();
    match path.split(' ').next() {
        Some("job" | "work") => sections.extend([PLAIN_TOPIC, CONNECTION]),
        // The connection is the subject of these commands.
        Some("context") => {}
        _ => sections.extend([BUCKET, CONNECTION]),
    }
    sections
}

/// Clap prints headings in the order of their options, and `mut_arg` moves an option to the end.
fn add_section(mut command: Command, (heading, longs): Section) -> Command {
    for (order, long) in longs.split(' ').enumerate() {
        if let Some(id) = option(&command, long).map(|arg| arg.get_id().clone()) {
            command = command.mut_arg(id, |arg| arg.help_heading(heading).display_order(order));
        }
    }
    command
}

/// Moves the examples from the notes after the options to the place before them.
fn lift_examples(command: Command) -> Command {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let (examples, notes): (Vec<&str>, Vec<&str>) =
        text.split("\n\n").partition(|paragraph| paragraph.starts_with("Example"));
    if examples.is_empty() {
        return command;
    }
    command.before_help(examples.join("\n\n")).after_help(notes.join("\n\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_name_options_that_exist() {
        let root = crate::cli::command();
        for (paths, sections) in SECTIONS {
            for path in *paths {
                let command = path.split(' ').try_fold(&root, |it, name| it.find_subcommand(name));
                for long in sections.iter().flat_map(|(_, longs)| longs.split(' ')) {
                    assert!(command.and_then(|it| option(it, long)).is_some(), "{path} --{long}");
                }
            }
        }
        arrange(root).debug_assert();
    }
}
