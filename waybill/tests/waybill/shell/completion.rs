//! Completion of topics, groups and contexts, through the function that bash would call.

use std::net::TcpListener;
use std::process::Command;
use std::time::{Duration, Instant};

use super::Shell;
use crate::support::process::{Dir, PROGRAM, Standalone};

fn offered(shell: &Shell, typed: &str) -> String {
    let script = r#"eval "$("$0" completion bash)"
        COMP_LINE="$0 $1"; COMP_POINT=${#COMP_LINE}
        split="${COMP_LINE//=/ = }"
        COMP_WORDS=(${split% *} "${split##* }"); COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
        spec=($(complete -p waybill))
        "${spec[-2]}" "$0" "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
        printf %s "${COMPREPLY[*]}""#;
    let mut bash = Command::new("bash");
    let ran =
        bash.args(["-c", script, PROGRAM, typed]).envs(shell.0.iter().cloned()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&ran.stderr), "", "{typed}");
    String::from_utf8(ran.stdout).unwrap()
}

#[test]
fn names_come_from_the_server_that_the_line_names() {
    let dir = Dir::new();
    let server = Standalone::start(dir.path(), &["--flush", "async"]);
    let file = dir.path().join("contexts.yaml").display().to_string();
    let shell = Shell(vec![("WAYBILL_CONTEXTS_FILE", file)]);
    shell.run(&format!("context create prod --cluster {}", server.broker)).ok();
    for line in ["topic create jobs", "topic create jam|jar", "group create judges"] {
        shell.run(&format!("{line} --context prod")).ok();
    }
    shell.run("queue create videos --context prod").ok();
    for (typed, names) in [
        ("--context prod work --queue ", "videos"),
        ("work --que", "--queue"),
        ("context use ", "prod"),
        ("top --context p", "prod"),
        ("--context prod topic describe j", r"jam\|jar jobs"),
        (r"--context prod topic describe jam\|", r"jam\|jar"),
        ("--context prod topic describe 'ja", "jam|jar"),
        ("--context prod topic delete -y jo", "jobs"),
        ("group pause --context=prod j", "judges"),
        ("group update judges --context prod --topics a,jo", "a,jobs"),
        (&format!("message peek --broker {} --topic=jo", server.broker), "jobs"),
        (&format!("work --cluster {} --topic jobs --group j", server.broker), "judges"),
        ("--context prod topic create jo", ""),
        ("--context prod topic delete jobs jo", ""),
        ("--context prod work -- program --topic jo", ""),
        ("topic create --reten", "--retention"),
        ("topic create jobs --type=pri", "priority"),
        // Paths are left to bash.
        ("standalone --data-dir /", ""),
    ] {
        assert_eq!(offered(&shell, typed), names, "{typed}");
    }
}

#[test]
fn a_silent_server_offers_nothing_and_does_not_freeze_the_prompt() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let shell = Shell(vec![("WAYBILL_CLUSTER", silent.local_addr().unwrap().to_string())]);
    let started = Instant::now();
    assert_eq!(offered(&shell, "topic describe "), "");
    assert!(started.elapsed() < Duration::from_secs(5));
}
