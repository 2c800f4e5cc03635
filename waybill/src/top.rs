//! `waybill top`: the console's overview in a terminal.

use std::cmp::Reverse;
use std::io::IsTerminal;
use std::time::Duration;

use serde_json::{Map, Value, json};
use tokio::time::sleep;

use crate::commands::lease::table::printable;
use crate::endpoint::{Endpoint, EndpointOption};
use crate::failure::Failure;
use crate::monitor::{
    Brokers, FIRST_INTERVAL, Members, Metric, Monitor, Severity, Snapshot, Subject, compact,
    count_text, in_queue_commands, nearest_text, pace,
};
use crate::output::{self, Format};
use crate::terminal::{self, Keys, Size};
use crate::{shutdown, timestamp};

const INTERVAL: Duration = Duration::from_secs(2);
/// Moves the cursor home and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[J";
/// The width of the table without its names and its trend, and the width that the trend needs too.
const FIGURES_COLUMNS: usize = 56;
const TREND_COLUMNS: usize = 100;
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

#[derive(Debug, clap::Args)]
#[command(after_help = "\
In a terminal, the overview is fitted to the screen and redrawn until q or Ctrl-C. Otherwise it is
printed once.

Examples:
  waybill top
  waybill top --broker broker-0:10911 --broker broker-1:10911 --rows 20
  waybill top --output json")]
pub(crate) struct Args {
    #[command(flatten)]
    brokers: Brokers,
    #[command(flatten)]
    _endpoint: EndpointOption,
    /// Print the overview once
    #[arg(long)]
    once: bool,
    /// Rows per section of the text; JSON has all
    #[arg(long, value_name = "N", default_value_t = 8)]
    rows: usize,
}

impl Args {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        let monitor = Monitor::new(self.brokers.into());
        if !self.once && format == Format::Text && std::io::stdout().is_terminal() {
            let (signalled, keys) = (shutdown::signalled(), Keys::open());
            let code = tokio::select! {
                failed = redraw(&monitor, self.rows) => return failed,
                () = keys.quit() => return Ok(()),
                code = signalled => code,
            };
            drop(keys);
            std::process::exit(code);
        }
        shutdown::exit_on_signal();
        sample(&monitor).await?;
        check_answers(&monitor.snapshot())?;
        sleep(FIRST_INTERVAL).await;
        sample(&monitor).await?;
        let snapshot = monitor.snapshot();
        check_answers(&snapshot)?;
        output::print(format, &document(&snapshot), |_json| text(&monitor, self.rows, usize::MAX))
    }
}

/// Returns the highest CPU time that the sample has cost a broker.
async fn sample(monitor: &Monitor) -> Result<Duration, Failure> {
    match Endpoint::chosen() {
        Some(endpoint) => monitor.sample_through(endpoint).await,
        None => Ok(monitor.sample().await),
    }
}

async fn redraw(monitor: &Monitor, rows: usize) -> Result<(), Failure> {
    sample(monitor).await?;
    check_answers(&monitor.snapshot())?;
    let mut pause = FIRST_INTERVAL;
    loop {
        let screen = screen(monitor, rows, terminal::size());
        output::write_bytes(format!("{CLEAR}{screen}").as_bytes())?;
        sleep(pause).await;
        // The screen shows an outage, and the next sample may succeed.
        pause = pace(INTERVAL, sample(monitor).await.unwrap_or_default());
    }
}

/// Returns the overview with as many rows per section as fit. The last line is for the cursor.
fn screen(monitor: &Monitor, rows: usize, size: Size) -> String {
    let mut texts = (2..=rows.min(size.rows)).rev().map(|rows| text(monitor, rows, size.columns));
    let fitting = texts.find(|text| text.lines().count() < size.rows);
    let text = fitting.unwrap_or_else(|| text(monitor, rows.min(1), size.columns));
    let lines = text.lines().take(size.rows.saturating_sub(1));
    lines.map(|line| terminal::cut(line, size.columns) + "\n").collect()
}

fn check_answers(snapshot: &Snapshot) -> Result<(), Failure> {
    if snapshot.has_answers() {
        return Ok(());
    }
    let errors: Vec<_> =
        snapshot.brokers.iter().filter_map(|broker| broker.error.as_deref()).collect();
    let errors = errors.join("; ");
    Err(match crate::credentials::advice(&errors) {
        Some(advice) => Failure::failed(errors).hint(advice),
        None => Failure::unavailable(errors).hint("--broker with the address of a running broker"),
    })
}

fn value(snapshot: &Snapshot, subject: &Subject, metric: Metric) -> Option<f64> {
    // Dead letters are counted by group only.
    let applies = !matches!((subject, metric), (Subject::Topic(_), Metric::DeadLetters));
    snapshot.value(subject, metric).filter(|_| applies)
}

fn document(snapshot: &Snapshot) -> Value {
    let figures = |subject: Subject| {
        let mut figures = Map::new();
        for metric in Metric::ALL {
            let mut value = value(snapshot, &subject, metric);
            if metric == Metric::Waiting {
                // Scripts rely on this key to leave out the ready messages.
                let ready = snapshot.value(&subject, Metric::Ready);
                value = value.zip(ready).map(|(all, ready)| all - ready);
            }
            let value = if metric.is_rate() {
                json!(value)
            } else {
                json!(value.map(|count| count as u64))
            };
            figures.insert(metric.key().to_owned(), value);
        }
        if let Subject::Group(name) = &subject {
            figures.insert("members".to_owned(), json!(snapshot.members.get(name)));
            if let Some(backlog) = snapshot.backlogs.get(name) {
                let waiting = backlog.waiting();
                figures.insert("deliverable".to_owned(), json!(waiting.deliverable));
                figures.insert("reasons".to_owned(), json!(waiting.reasons()));
            }
            if let Some(members) = snapshot.busy_groups.get(name) {
                figures.insert("clients".to_owned(), json!(members.by_id));
            }
        }
        Value::Object(figures)
    };
    let by_name = |names: &[String], subject: fn(String) -> Subject| -> Map<_, _> {
        names.iter().map(|name| (name.clone(), figures(subject(name.clone())))).collect()
    };
    json!({
        "now": snapshot.at,
        "brokers": snapshot.brokers,
        "attention": snapshot.notices,
        "total": figures(Subject::All),
        "groups": by_name(&snapshot.groups, Subject::Group),
        "topics": by_name(&snapshot.topics, Subject::Topic),
    })
}

fn text(monitor: &Monitor, max: usize, columns: usize) -> String {
    let snapshot = monitor.snapshot();
    let answering = snapshot.brokers.iter().filter(|broker| broker.error.is_none()).count();
    let mut out = format!(
        "{}  {answering} of {} brokers answering\n\n",
        timestamp::text(snapshot.at),
        snapshot.brokers.len()
    );
    for notice in snapshot.notices.iter().take(max) {
        let mark = if notice.severity == Severity::Critical { "!!" } else { " !" };
        let nearest = nearest_text(notice.nearest_topic.as_deref());
        let line = printable(&format!("{mark} {}. {}{nearest}", notice.title, notice.reason));
        out += &(terminal::wrap(&line, columns) + "\n");
    }
    if snapshot.notices.is_empty() {
        out += "Nothing needs attention.\n";
    }
    let trend_points = if columns < TREND_COLUMNS { 0 } else { 12 };
    let name_columns = columns.saturating_sub(FIGURES_COLUMNS + trend_points).max(12);
    let row = |name: String, subject: Subject| {
        let [rate_in, rate_out, lag, in_flight, waiting, delayed, dead] =
            Metric::ALL.map(|metric| compact(value(&snapshot, &subject, metric)));
        let trend = match trend_points {
            0 => String::new(),
            points => bars(&monitor.history.lock().points(&subject, Metric::Lag, points)),
        };
        [
            terminal::cut(&name, name_columns),
            rate_in,
            rate_out,
            lag,
            trend,
            in_flight,
            waiting,
            delayed,
            dead,
        ]
    };
    let mut rows = vec![row("total".to_owned(), Subject::All)];
    rows.extend(
        snapshot
            .groups
            .iter()
            .take(max)
            .map(|name| row(format!("group {name}"), Subject::Group(name.clone()))),
    );
    rows.extend(
        snapshot
            .topics
            .iter()
            .take(max)
            .map(|name| row(format!("topic {name}"), Subject::Topic(name.clone()))),
    );
    out.push('\n');
    out += &output::table(
        ["", "IN/S", "OUT/S", "LAG", "", "IN FLIGHT", "WAITING", "DELAYED", "DEAD"],
        rows,
    );
    let members = member_rows(&snapshot);
    let jobs = Members::job_rows(snapshot.busy_groups.values());
    let reasons = reason_lines(&snapshot);
    let sections = [
        reasons.len(),
        snapshot.notices.len(),
        snapshot.groups.len(),
        snapshot.topics.len(),
        members.len(),
        jobs.len(),
    ];
    if !reasons.is_empty() {
        out.push('\n');
    }
    for line in reasons.iter().take(max) {
        out += &(terminal::wrap(line, columns) + "\n");
    }
    if !members.is_empty() {
        out.push('\n');
        let heading = ["MEMBER", "GROUP", "SLOTS", "JOBS", "OLDEST JOB"];
        out += &output::table(heading, members.into_iter().take(max));
    }
    if !jobs.is_empty() {
        out.push('\n');
        out += &output::table(Members::JOB_HEADINGS, jobs.into_iter().take(max));
    }
    match sections.iter().map(|rows| rows.saturating_sub(max)).sum::<usize>() {
        0 => out,
        more => format!("{out}and {more} more: --rows shows them\n"),
    }
}

/// Returns a line for each reason of each group, except those that have a notice.
fn reason_lines(snapshot: &Snapshot) -> Vec<String> {
    let mut lines = Vec::new();
    for group in &snapshot.groups {
        let Some(backlog) = snapshot.backlogs.get(group) else { continue };
        for jobs in backlog.waiting().reasons() {
            if jobs.reason.alarm().is_none() {
                let mut text = count_text(jobs, group);
                if snapshot.job_queues.contains(group) {
                    text = in_queue_commands(text);
                }
                lines.push(format!("In {}, {text}", printable(group)));
            }
        }
    }
    lines
}

/// Returns a row for each member of a group that has leases, most jobs first.
fn member_rows(snapshot: &Snapshot) -> Vec<[String; 5]> {
    let groups = snapshot.busy_groups.iter();
    let mut members: Vec<_> =
        groups.flat_map(|(group, all)| all.by_id.iter().map(move |one| (group, one))).collect();
    members.sort_by_key(|(_, (_, member))| Reverse(member.jobs));
    let rows = members.into_iter().map(|(group, (id, member))| {
        let jobs = member.jobs.to_string();
        [printable(id), printable(group), member.slots_text(), jobs, member.oldest_text()]
    });
    rows.collect()
}

fn bars(points: &[(f64, Option<f64>)]) -> String {
    let peak = points.iter().filter_map(|(_, value)| *value).fold(1.0, f64::max);
    let bar = |value: f64| BARS.get((value / peak * 7.0).round() as usize);
    points.iter().map(|(_, value)| value.and_then(bar).unwrap_or(&' ')).collect()
}
