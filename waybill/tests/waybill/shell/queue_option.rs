//! `--queue NAME` stands for topic and group in every command.

use super::Shell;
use crate::support::process::{Dir, Standalone};

/// Returns the help of a command and of all below it.
fn helps(shell: &Shell, command: &str) -> Vec<(String, String)> {
    let help = shell.run(&format!("{command}--help")).ok().out;
    let list = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let names = list.map_while(|line| line.strip_prefix("  ")?.split(' ').next());
    let names = names.filter(|name| !["", "help"].contains(name));
    let mut all: Vec<_> =
        names.flat_map(|name| helps(shell, &format!("{command}{name} "))).collect();
    all.push((command.to_owned(), help));
    all
}

#[test]
fn every_command_with_a_topic_or_a_group_takes_a_queue() {
    let (shell, mut checked) = (Shell(Vec::new()), 0);
    for (command, help) in helps(&shell, "") {
        let has = |option: &&str| help.contains(&format!("\n      --{option} <"));
        let replaced: Vec<_> = ["topic", "group"].into_iter().filter(has).collect();
        if ["job join ", "schedule ", "outbox "].iter().any(|start| command.starts_with(start)) {
            assert!(replaced.is_empty(), "{command} knows only job queues");
            continue;
        }
        assert_eq!(has(&"queue"), !replaced.is_empty(), "{command}");
        let Some(option) = replaced.last() else { continue };
        let usage = help.lines().find(|line| line.starts_with("Usage:")).unwrap();
        assert!(!usage.contains(" --topic <") && !usage.contains(" --group <"), "{usage}");
        // No context's name has a slash, so a command that parses ends before it connects.
        let run = |options: &str| shell.run(&format!("{command}{options} --context no/ne"));
        run(&format!("--queue q --{option} q"))
            .fails(2, &[&format!("--queue q cannot be combined with --{option}")]);
        let spelled: Vec<_> = replaced.iter().map(|option| format!("--{option} q")).collect();
        let wait =
            if command.ends_with(" send ") && help.contains("--wait") { " --wait" } else { "" };
        let (short, long) = (run(&format!("--queue q{wait}")), run(&(spelled.join(" ") + wait)));
        let [short, long] =
            [short, long].map(|it| (it.code, it.err.split("Usage:").next().map(str::to_owned)));
        assert_eq!(short, long, "{command}");
        checked += 1;
    }
    shell.run("job list").fails(2, &["Usage: waybill job list [OPTIONS] --queue <NAME>\n"]);
    assert!(checked > 30, "{checked}");
}

#[test]
fn a_name_is_a_job_queue_and_a_number_stays_a_message_queue() {
    let dir = Dir::new();
    let server = Standalone::start(dir.path(), &["--flush", "async"]);
    let shell = Shell(vec![("WAYBILL_CLUSTER", server.broker.clone())]);
    shell.run("topic create plain").ok();
    for name in ["videos", "7", "plain"] {
        shell.run(&format!("message send --queue={name} --key k --body one")).ok();
    }
    assert_eq!(shell.json("queue list").as_array().unwrap().len(), 2, "a first use creates them");
    shell.run("message receive --queue videos --invisible 1h").ok();
    let lease = shell.json("lease list --queue videos")["leases"][0].clone();
    let (number, offset) = (&lease["queueId"], &lease["offset"]);
    assert_eq!(shell.json(&format!("lease list --queue {number}"))["leases"][0]["topic"], "videos");
    shell.run(&format!("message cancel --queue videos --queue {number} --offset {offset}")).ok();
    assert!(shell.json("lease list")["leases"][0].is_null());
    assert_eq!(shell.run("message peek --queue videos --since 1h --raw").ok().out, "one\n");

    let worked = shell.run("work --queue 7 --max-jobs 1 -- echo --queue kept").ok();
    assert!((worked.out + &worked.err).contains("--queue kept"));
    assert_eq!(shell.json("message status --queue 7 --key k")["state"], "succeeded");
    shell.run("lease release --queue=").fails(2, &["--queue", "blank"]);
    shell.run("lease list --queue a --queue b").fails(2, &["one job queue"]);
}
