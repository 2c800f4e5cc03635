//! Turns advice for a consumer group into advice for a job queue. Pure.

/// Rewrites a remedy, which names the commands for a consumer group. The sentence before it stays
/// as it was released, since scripts search for it.
pub(crate) fn in_queue_commands(text: String) -> String {
    const COMMANDS: [(&str, &str); 8] = [
        ("`waybill group ", "`waybill queue "),
        (": waybill group resume ", ": waybill queue resume "),
        ("`waybill message retry`", "`waybill job retry`"),
        ("group's `--retry-delays`", "queue's `--retry-delay`"),
        (" --max-leases N", " --concurrency-limit N"),
        (" --max-rate N", " --rate-limit N"),
        (" --max-key-leases N", " --tenant-concurrency-limit N"),
        (" --max-key-rate N", " --tenant-rate-limit N"),
    ];
    COMMANDS.iter().fold(text, |text, (of_group, of_queue)| text.replace(of_group, of_queue))
}
