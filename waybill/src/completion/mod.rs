//! Shell completion: clap's scripts for commands and options, and ours for names.
//!
//! Ours run `waybill __complete WORD…` with the words up to the cursor. It prints the job queues,
//! topics, groups or contexts that fit the last word, or fails if no such name belongs there.

mod line;

use std::io::Read;
use std::process::{Command, ExitCode, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use clap_complete::Shell;

use self::line::{Line, NameKind};
use crate::failure::Failure;
use crate::{cli, output, profile};

/// The first argument of a shell's question. As a subcommand, shells would offer it.
pub(crate) const QUESTION: &str = "__complete";
/// The longest time for which a silent server freezes the prompt.
const WAIT_MAX: Duration = Duration::from_secs(1);

pub(crate) fn print_script(shell: Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut cli::command(), "waybill", &mut script);
    let script = String::from_utf8_lossy(&script).into_owned();
    let script = match shell {
        Shell::Bash => {
            // Bash's own fallback knows directories, and names with spaces.
            let script = script.replace(r#"$(compgen -f "${cur}")"#, "");
            script.replace("-F _waybill ", "-F _waybill_names ") + include_str!("names.bash")
        }
        Shell::Zsh => script.replacen("_waybill() {\n", include_str!("names.zsh"), 1),
        Shell::Fish => script + include_str!("names.fish"),
        _ => script,
    };
    output::write_bytes(script.as_bytes()).map(drop)
}

/// Answers the question in the arguments of this process. Any problem only leaves out names.
pub(crate) fn answer() -> ExitCode {
    let words = std::env::args_os().skip(2).map(|word| word.to_string_lossy().into_owned());
    let words: Vec<_> = words.collect();
    let Some(line) = Line::read(&cli::command(), &words) else { return ExitCode::FAILURE };
    let names = match line.wanted {
        NameKind::Queue => list("queue", &line),
        NameKind::Topic => list("topic", &line),
        NameKind::Group => list("group", &line),
        NameKind::Context => profile::file::load().ok().map(|it| it.contexts.into_keys().collect()),
    };
    let mut text = String::new();
    for name in names.unwrap_or_default() {
        // The names come from a server, and go onto a command line.
        let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.%|".contains(it));
        if is_plain && name.starts_with(line.start) {
            text.extend([line.earlier_items, &name, "\n"]);
        }
    }
    drop(output::write_bytes(text.as_bytes()));
    ExitCode::SUCCESS
}

/// Runs `waybill NOUN list` as a process, which can be ended even while it resolves a host name.
fn list(noun: &str, line: &Line<'_>) -> Option<Vec<String>> {
    #[derive(serde::Deserialize)]
    struct Entry {
        name: String,
    }
    let mut command = Command::new(std::env::current_exe().ok()?);
    command.args([noun, "list", "--output", "json"]).args(&line.connection);
    if let Some(endpoint) = line.endpoint {
        command.env("WAYBILL_ENDPOINT", endpoint).env_remove("WAYBILL_CLUSTER");
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().ok()?;
    let (sender, printed) = mpsc::channel();
    if let Some(mut pipe) = child.stdout.take() {
        std::thread::spawn(move || {
            let mut json = Vec::new();
            drop(sender.send(pipe.read_to_end(&mut json).map(|_| json)));
        });
    }
    let json = printed.recv_timeout(WAIT_MAX);
    drop(child.kill());
    drop(child.wait());
    let entries: Vec<Entry> = serde_json::from_slice(&json.ok()?.ok()?).ok()?;
    Some(entries.into_iter().map(|entry| entry.name).collect())
}
