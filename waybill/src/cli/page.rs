//! Renders docs/cli.md from the help of every command. Each option is described once.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Arg, Command};

/// An option with the same help in this many commands goes to the end of the page.
const COMMON_FROM: usize = 4;
/// A shorter description is repeated instead of linked.
const LINKED_FROM_BYTES: usize = 50;

const INTRO: &str = "\
# The command line

Most work needs four commands: [`standalone`](#waybill-standalone) runs the server,
[`queue`](#waybill-queue) manages job queues, [`job`](#waybill-job) sends and follows jobs, and
[`work`](#waybill-work) runs them. `--help` after a command shows examples too. `make docs`
generates this page from that help.

Every command has `--output`, and those that talk to a server have `--tls`, `--tls-ca`,
[`--cluster` and `--context`](contexts.md). An option that is listed without a description is among
the [common options](#common-options). There, `--topic` and `--group` belong to `waybill bench`.

`--queue NAME` stands for the topic and the group of a job queue. Where `--queue` also takes the
number of a message queue, a job queue whose name is a number needs `--topic` and `--group`.
`send`, `receive` and `work` create a missing job queue where the server allows that.
";
/// The options that [`INTRO`] covers.
const EVERYWHERE: [&str; 5] = ["output", "tls", "tls-ca", "cluster", "context"];
/// Commands whose guide says all that their notes in `--help` say. The page links to it instead.
const GUIDES: [(&str, &str); 20] = [
    ("topic update", "topics.md"),
    ("topic purge", "topics.md#look-fill-and-empty"),
    ("group reset", "consumer-groups.md#replay-or-skip-messages"),
    ("import", "coming-from-rocketmq.md"),
    ("message status", "jobs.md#status-and-waiting"),
    ("message query", "find.md"),
    ("message cancel", "managing-jobs.md#cancel-a-job"),
    ("message retry", "managing-jobs.md#retry-run-and-redrive"),
    ("message dismiss", "retries.md#dead-letters"),
    ("message redrive", "retries.md#dead-letters"),
    ("work", "work.md"),
    ("job checkpoint", "jobs.md#checkpoints-and-progress"),
    ("broker take", "takeover.md"),
    ("broker move-out", "object-store.md#move-back-to-a-volume"),
    ("broker accept-loss", "storage.md#a-lost-log"),
    ("broker announce", "containers.md"),
    ("backup create", "backup.md"),
    ("backup restore", "backup.md#restore"),
    ("store repair", "storage.md#check-and-repair"),
    ("context create", "contexts.md"),
];

pub(super) fn render(root: Command) -> String {
    let mut root = root.disable_help_subcommand(true);
    root.build();
    let mut uses = BTreeMap::<String, usize>::new();
    for arg in commands(&root).into_iter().flat_map(arguments) {
        *uses.entry(item(arg)).or_default() += usize::from(!arg.is_required_set());
    }
    uses.retain(|_, count| *count >= COMMON_FROM);
    let mut page = Page { common: uses.into_keys().collect(), described: BTreeMap::new() };
    let sections = page.section(&root, &BTreeSet::new());
    format!("{INTRO}{sections}\n## Common options\n\n{}", String::from_iter(page.common))
}

struct Page {
    common: BTreeSet<String>,
    /// The first command that has each item.
    described: BTreeMap<String, String>,
}

impl Page {
    /// Renders a command and those below it, without the items that its parent has named.
    fn section(&mut self, command: &Command, inherited: &BTreeSet<String>) -> String {
        let name = command.get_bin_name().unwrap_or("waybill");
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        let mut blocks = vec![format!("## {name}"), format!("{}.", escape(&about))];
        let Some(first) = command.get_subcommands().next() else {
            blocks.extend(self.leaf(command, name, inherited));
            let short = name.trim_start_matches("waybill ");
            match GUIDES.iter().find(|(guided, _)| *guided == short) {
                Some((_, guide)) => blocks.push(format!("See [the guide]({guide}).")),
                None => blocks.extend(notes(command)),
            }
            return format!("\n{}\n", blocks.join("\n\n"));
        };
        let all_have = |arg: &&Arg| {
            let has = |below: &Command| arguments(below).any(|it| item(it) == item(arg));
            self.is_common(arg) && is_particular(arg) && command.get_subcommands().all(has)
        };
        let shared: Vec<&Arg> = arguments(first).filter(all_have).collect();
        blocks.extend(names(&shared).map(|names| format!("All these commands take {names}.")));
        blocks.extend(notes(command));
        let shared: BTreeSet<String> = shared.into_iter().map(item).collect();
        let below: String = command.get_subcommands().map(|it| self.section(it, &shared)).collect();
        format!("\n{}\n{below}", blocks.join("\n\n"))
    }

    fn leaf(&mut self, command: &Command, name: &str, inherited: &BTreeSet<String>) -> Vec<String> {
        let (mut list, mut common) = (String::new(), Vec::new());
        let mut elsewhere = BTreeMap::<String, Vec<&Arg>>::new();
        for arg in arguments(command).filter(|arg| !inherited.contains(&item(arg))) {
            let item = item(arg);
            if self.is_common(arg) {
                common.extend(is_particular(arg).then_some(arg));
                continue;
            }
            let first = self.described.entry(item.clone()).or_insert_with(|| name.to_owned());
            if first.as_str() != name && item.len() >= LINKED_FROM_BYTES {
                elsewhere.entry(first.clone()).or_default().push(arg);
            } else if !is_self_evident(arg) {
                list.push_str(&item);
            }
        }
        let links = elsewhere.iter().filter_map(|(first, args)| {
            let (anchor, short) = (first.replace(' ', "-"), first.trim_start_matches("waybill "));
            let is_update = name.ends_with(" update") && first.ends_with(" create");
            let options = if is_update { "all settings".to_owned() } else { names(args)? };
            Some(format!("- As for [{short}](#{anchor}): {options}\n"))
        });
        list.extend(links.chain(names(&common).map(|names| format!("- Also {names}\n"))));
        let usage = command.clone().render_usage().to_string().replace(" [OPTIONS]", "");
        let usage = usage.trim_start_matches("Usage: ");
        let usage = (usage != name).then(|| format!("`{usage}`"));
        usage.into_iter().chain((!list.is_empty()).then(|| list.trim_end().to_owned())).collect()
    }

    fn is_common(&self, arg: &Arg) -> bool {
        self.common.contains(&item(arg))
    }
}

fn commands(command: &Command) -> Vec<&Command> {
    std::iter::once(command).chain(command.get_subcommands().flat_map(commands)).collect()
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_hide_set() && arg.get_long() != Some("help"))
}

fn help(arg: &Arg) -> String {
    arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default()
}

/// The usage line says as much as a help such as "The topic" or "The topic to send to".
fn is_self_evident(arg: &Arg) -> bool {
    let help = help(arg);
    let is_phrase = help.starts_with("The ") && !help.contains([';', '.']);
    let only_names = is_phrase && matches!(arg.get_long(), Some("topic" | "group"));
    arg.is_required_set()
        && arg.get_possible_values().is_empty()
        && (only_names || help.split(' ').count() <= 3)
}

fn is_particular(arg: &Arg) -> bool {
    arg.get_long().is_none_or(|long| !EVERYWHERE.contains(&long))
}

fn names(args: &[&Arg]) -> Option<String> {
    let name = |arg: &&Arg| match arg.get_long() {
        Some(long) if long.starts_with("bucket-") => "`--bucket-*`".to_owned(),
        Some(long) => format!("`--{long}`"),
        None => format!("`{arg}`"),
    };
    let mut names: Vec<String> = args.iter().map(name).collect();
    names.dedup();
    (!names.is_empty()).then(|| names.join(", "))
}

/// Renders an argument as an item of a list.
fn item(arg: &Arg) -> String {
    let mut sentences = vec![escape(&help(arg)).replace('\n', " ")];
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set()).map(|value| {
            let help = value.get_help().map(|help| format!(" ({help})")).unwrap_or_default();
            format!("`{}`{help}", value.get_name())
        });
        let values = values.collect::<Vec<_>>().join(", ");
        sentences.extend((!values.is_empty()).then(|| format!("One of {values}")));
        let defaults = arg.get_default_values().iter();
        sentences.extend(defaults.map(|default| format!("Default: `{}`", default.display())));
    }
    let aliases = arg.get_visible_aliases().into_iter().flatten();
    sentences.extend(aliases.map(|alias| format!("Also `--{alias}`")));
    format!("- `{arg}`: {}.\n", sentences.join(". "))
}

/// Returns the paragraphs after the options.
fn notes(command: &Command) -> Vec<String> {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let kept = text.split("\n\n").filter(|it| !it.is_empty());
    let render = |paragraph: &str| match paragraph.contains("\n  ") {
        true => format!("```text\n{}\n```", paragraph.trim_end()),
        false => escape(paragraph),
    };
    kept.map(render).collect()
}

/// Keeps Markdown from reading help as tags or emphasis.
fn escape(text: &str) -> String {
    text.replace('<', "\\<").replace('*', "\\*")
}
