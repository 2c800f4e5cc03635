//! The functions of a job queue: plots of their last hour, and their jobs by state.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Markup, html};
use waybill_ops::clock;
use waybill_protocol::internal::function_stats::{Histogram, OTHER_FUNCTIONS};
use waybill_protocol::internal::jobs::JobCounts;
use waybill_protocol::internal::tallies::Grouping;
use waybill_protocol::job::JobState;

use super::queue::{count_cells, tabs};
use crate::commands::lease::table::printable;
use crate::console::functions::history::{MINUTE_MS, Minutes, Work};
use crate::console::job_search::JobSearch;
use crate::console::job_source::JobSource;
use crate::console::layout::Page;
use crate::console::plot::{Line, Unit, lines};
use crate::console::problem::Problem;
use crate::console::queue_set::QueueSet;
use crate::console::visit::{Visit, link};
use crate::console::widgets::{ROWS, table};
use crate::monitor::{counted, exact};
use crate::timestamp;

/// The colours of lines. More lines could not be told apart.
const TONES: [&str; 6] = ["first", "second", "third", "fourth", "fifth", "sixth"];
/// A young plot is stretched over this many minutes.
const MINUTES_MIN: i64 = 10;
const STATES: [JobState; 4] =
    [JobState::Waiting, JobState::Running, JobState::Retrying, JobState::Failed];
/// The share of the times that are at most as long as the plotted one.
const HIGH_SHARE: f64 = 0.95;

/// Reads a plot's value from the work of one minute.
type Measure = fn(&Work) -> Option<f64>;

const PLOTS: [(&str, Unit, Measure); 4] = [
    ("Succeeded per minute", Unit::Count, |work| Some(work.succeeded as f64)),
    ("Failed attempts per minute", Unit::Count, |work| Some(work.failed as f64)),
    ("Wait, 95th percentile", Unit::Millis, |work| work.waits.quantile_ms(HIGH_SHARE)),
    ("Run time, 95th percentile", Unit::Millis, |work| work.runs.quantile_ms(HIGH_SHARE)),
];

#[derive(Default)]
struct Function {
    minutes: Minutes,
    total: Work,
    /// Its stored jobs.
    counts: JobCounts,
    /// The colour of its lines, if it has any.
    tone: Option<&'static str>,
}

pub(in crate::console) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let queue: String = visit.required("queue")?;
    QueueSet::of(visit)?;
    let source = JobSource::new(visit, &queue, &queue);
    let tallied = source.tally(&JobSearch::default(), None, Grouping::Function, ROWS).await?;
    let now = clock::now_ms() / MINUTE_MS;
    let history = visit.state.functions.lock().of(&queue);
    let (first, measured) = history.unwrap_or((now, BTreeMap::new()));
    let mut functions: BTreeMap<String, Function> = BTreeMap::new();
    for (name, minutes) in measured {
        let function = functions.entry(name).or_default();
        minutes.values().for_each(|work| function.total.add(work));
        function.minutes = minutes;
    }
    for group in tallied.groups {
        functions.entry(group.name).or_default().counts = group.counts;
    }
    let mut functions = Vec::from_iter(functions);
    functions
        .sort_by_key(|(_, function)| Reverse(function.total.succeeded + function.total.failed));
    colour(&mut functions, visit.get("function"));
    let rows = html! { @for (name, function) in &functions { (row(&queue, name, function)) } };
    let mut headings = vec!["Function", "Succeeded", "Failed attempts"];
    headings.extend(["Wait p50", "Wait p95", "Run p50", "Run p95"]);
    headings.extend(["Waiting", "Running", "Retrying", "Failed"]);
    let content = html! {
        (tabs(visit, &queue))
        div.plots { (plots(&functions, first, now)) }
        section.card {
            (table(&headings, &[], rows, "The queue has no jobs."))
            p.note.links {
                "Attempts and times are those of the last "
                (counted((now - first).max(0) as u64 + 1, "minute"))
                ", and the last four columns count stored jobs."
                @if tallied.has_more_groups { " Functions with few jobs are left out." }
                @if visit.get("function").is_empty() {
                    " Choose a function to plot it alone."
                } @else {
                    " " a href=(link("/functions", &[("queue", &queue)])) {
                        "Plot the busiest functions"
                    }
                }
            }
        }
    };
    let subtitle = html! { "The functions of this job queue." };
    Ok(Page { title: queue, subtitle, content, live: true, ..Page::default() })
}

/// Gives colours to the chosen function, or else to the busiest ones.
fn colour(functions: &mut [(String, Function)], chosen: &str) {
    let mut plotted = Vec::from_iter(functions.iter_mut().filter(|(name, function)| {
        if chosen.is_empty() { !function.minutes.is_empty() } else { name == chosen }
    }));
    plotted.truncate(TONES.len());
    // By name, so that two functions do not swap their colours when one overtakes the other.
    plotted.sort_by(|left, right| left.0.cmp(&right.0));
    for ((_, function), tone) in plotted.into_iter().zip(TONES) {
        function.tone = Some(tone);
    }
}

fn plots(functions: &[(String, Function)], first: i64, now: i64) -> Markup {
    let minutes = first.min(now - MINUTES_MIN + 1)..=now;
    let clock_time = |minute: i64| {
        timestamp::text(minute * MINUTE_MS).get(11..16).unwrap_or_default().to_owned()
    };
    let times = Vec::from_iter(minutes.clone().map(clock_time));
    let idle = Work::default();
    let mut plots = Vec::new();
    for (label, unit, measure) in PLOTS {
        let mut all = Vec::new();
        for (name, function) in functions {
            let Some(tone) = function.tone else { continue };
            let value = |minute: i64| {
                if minute < first {
                    None
                } else {
                    measure(function.minutes.get(&minute).unwrap_or(&idle))
                }
            };
            all.push(Line {
                name: shown(name),
                tone,
                values: minutes.clone().map(value).collect(),
            });
        }
        plots.push(lines(label, unit, &times, &all));
    }
    html! { @for plot in plots { (plot) } }
}

fn shown(name: &str) -> String {
    if name.is_empty() { "without a function".to_owned() } else { printable(name) }
}

fn row(queue: &str, name: &str, function: &Function) -> Markup {
    let total = &function.total;
    let has_name = !name.is_empty() && name != OTHER_FUNCTIONS;
    let search = JobSearch::default().with("function", name);
    let own_jobs = if has_name { Some(&search) } else { None };
    let times = |label: &str, histogram: &Histogram| {
        html! {
            @for (percentile, share) in [("p50", 0.5), ("p95", HIGH_SHARE)] {
                td data-label={ (label) " " (percentile) } {
                    @if let Some(ms) = histogram.quantile_ms(share) { (Unit::Millis.text(ms)) }
                    @else { "–" }
                }
            }
        }
    };
    html! {
        tr {
            td.name {
                span.swatch.(function.tone.unwrap_or("idle")) {}
                @if has_name {
                    a.clip.job href=(search.link("/functions", &[("queue", queue)]))
                        title=(shown(name)) {
                        (shown(name))
                    }
                } @else {
                    span.muted { (shown(name)) }
                }
            }
            td data-label="Succeeded" { (exact(total.succeeded)) }
            td.exception[total.failed > 0] data-label="Failed attempts" { (exact(total.failed)) }
            (times("Wait", &total.waits)) (times("Run", &total.runs))
            (count_cells(queue, own_jobs, &function.counts, &STATES))
        }
    }
}
