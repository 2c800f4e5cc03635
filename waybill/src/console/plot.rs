//! Plots as inline SVG. Every scale starts at zero.

use maud::{Markup, html};

use super::visit::Visit;
use crate::monitor::{Metric, Subject, compact, span};

type Point = (f64, Option<f64>);

/// The recent values of one metric.
struct Series {
    points: Vec<Point>,
    end_ms: i64,
    span_ms: i64,
}

/// Renders the current values of some metrics, each above its plot.
pub(super) fn tiles(visit: &Visit, subject: &Subject, metrics: &[Metric]) -> Markup {
    html! {
        div.tiles {
            @for &metric in metrics { (tile(visit, subject, metric, metric.label())) }
        }
    }
}

/// Renders a current value above a plot with axes.
pub(super) fn tile(visit: &Visit, subject: &Subject, metric: Metric, label: &str) -> Markup {
    let series = Series::of(visit, subject, metric, 60);
    let top = round_up(series.peak());
    html! {
        div.tile.(metric.key()).idle[series.peak() == 0.0] {
            span.label title=(metric.meaning()) { (label) }
            strong { (compact(visit.snapshot.value(subject, metric))) }
            div.axis.y aria-hidden="true" { span { (compact(Some(top))) } span { "0" } }
            (series.chart(top, true))
            div.axis.x aria-hidden="true" { span { (span(series.span_ms)) " ago" } span { "now" } }
        }
    }
}

/// Renders a current value beside a small plot.
pub(super) fn spark(visit: &Visit, subject: &Subject, metric: Metric) -> Markup {
    let series = Series::of(visit, subject, metric, 30);
    let value = visit.snapshot.value(subject, metric);
    html! {
        span.spark.(metric.key()).idle[series.peak() == 0.0] {
            span.muted[value == Some(0.0)] { (compact(value)) }
            (series.chart(series.peak().max(1.0), series.peak() > 0.0))
        }
    }
}

/// One line of a plot with several.
pub(super) struct Line {
    pub(super) name: String,
    /// The class that colours it.
    pub(super) tone: &'static str,
    /// One value for each of the plot's times.
    pub(super) values: Vec<Option<f64>>,
}

/// The way in which a plot with several lines writes its values.
#[derive(Clone, Copy)]
pub(super) enum Unit {
    Count,
    Millis,
}

impl Unit {
    pub(super) fn text(self, value: f64) -> String {
        match self {
            Self::Count => compact(Some(value)),
            Self::Millis if value < 1e3 => format!("{value:.0}ms"),
            Self::Millis if value < 1e4 => format!("{:.1}s", value / 1e3),
            Self::Millis => span(value as i64),
        }
    }

    /// Returns the top of a scale, which for a long time is in round minutes or hours.
    fn top(self, peak: f64) -> f64 {
        let step = match self {
            Self::Count => None,
            Self::Millis => [3_600_000.0, 60_000.0].into_iter().find(|step| peak > *step),
        };
        step.map_or(round_up(peak), |step| step * round_up(peak / step))
    }
}

/// Renders lines over the same `times`, which are labels. The pointer shows each time's values.
pub(super) fn lines(label: &str, unit: Unit, times: &[String], lines: &[Line]) -> Markup {
    let values = lines.iter().flat_map(|line| &line.values).flatten();
    let top = unit.top(values.fold(0.0, |peak, value| value.max(peak)));
    let step = 1.0 / times.len().saturating_sub(1).max(1) as f64;
    let position = |index: usize| index as f64 * step;
    html! {
        figure.tile.lines {
            figcaption.label { (label) }
            div.axis.y aria-hidden="true" { span { (unit.text(top)) } span { "0" } }
            svg.plot viewBox="0 0 1000 100" preserveAspectRatio="none" role="img"
                aria-label=(label) {
                @for line in lines {
                    @let values = line.values.iter().copied();
                    @let points = Vec::from_iter((0..).map(position).zip(values));
                    path.line.(line.tone) d=(paths(&points, top).0) {}
                    path.line.dots.(line.tone) d=(dots(&points, top)) {}
                }
                @for (index, time) in times.iter().enumerate() {
                    rect x=(x(position(index) - step / 2.0)) width=(x(step)) height="100" {
                        title {
                            (time)
                            @for line in lines {
                                @if let Some(Some(value)) = line.values.get(index) {
                                    "\n" (line.name) ": " (unit.text(*value))
                                }
                            }
                        }
                    }
                }
            }
            div.axis.x aria-hidden="true" {
                @for time in times.first().into_iter().chain(times.last()) { span { (time) } }
            }
        }
    }
}

/// Returns the paths of a line and of the area below it.
fn paths(points: &[Point], top: f64) -> (String, String) {
    let mut line = String::new();
    let mut area = String::new();
    for run in points.split(|(_, value)| value.is_none()) {
        let Some((first, _)) = run.first() else { continue };
        let mut path = "M".to_owned();
        for (position, value) in run {
            path += &format!("{},{} ", x(*position), y(value.unwrap_or(0.0), top));
        }
        // The empty segment draws a single point as a dot.
        line += &format!("{path}h0");
        area += &format!("{path}V100H{}Z", x(*first));
    }
    (line, area)
}

/// Marks the values above zero, since a rare function has too few for a line.
fn dots(points: &[Point], top: f64) -> String {
    let mut path = String::new();
    for (position, value) in points {
        if let Some(value) = value.filter(|value| *value > 0.0) {
            path += &format!("M{},{}h0", x(*position), y(value, top));
        }
    }
    path
}

/// Returns the top of a scale: the least of 1, 2, 5, 10, 20 … that is not below the peak.
fn round_up(peak: f64) -> f64 {
    let power = 10_f64.powf(peak.max(1.0).log10().floor());
    [1.0, 2.0, 5.0]
        .into_iter()
        .map(|step| step * power)
        .find(|top| *top >= peak)
        .unwrap_or(10.0 * power)
}

impl Series {
    fn of(visit: &Visit, subject: &Subject, metric: Metric, max: usize) -> Self {
        let history = visit.state.monitor.history.lock();
        Self {
            points: history.points(subject, metric, max),
            end_ms: history.end_ms(),
            span_ms: history.span().as_millis() as i64,
        }
    }

    fn peak(&self) -> f64 {
        self.points.iter().filter_map(|(_, value)| *value).fold(0.0, f64::max)
    }

    fn chart(&self, top: f64, has_readout: bool) -> Markup {
        let (line, area) = paths(&self.points, top);
        html! {
            svg.plot viewBox="0 0 1000 100" preserveAspectRatio="none" aria-hidden="true"
                data-readout=[has_readout.then(|| self.readout())] {
                path.area d=(area) {}
                path.line d=(line) {}
            }
        }
    }

    /// Lists what `console.js` shows under the pointer: `end span x:value x:value …`.
    fn readout(&self) -> String {
        let point = |(position, value): &Point| format!(" {}:{}", x(*position), compact(*value));
        let points: String = self.points.iter().map(point).collect();
        format!("{} {}{points}", self.end_ms, self.span_ms)
    }
}

fn x(position: f64) -> i32 {
    (position * 1e3) as i32
}

fn y(value: f64, top: f64) -> i32 {
    (100.0 - 100.0 * value / top) as i32
}

/// Renders one column of a bar chart.
pub(super) fn bar(count: u64, peak: u64) -> Markup {
    let height = if count == 0 { 0 } else { (count * 100 / peak.max(1)).max(3) };
    html! {
        svg viewBox="0 0 10 100" preserveAspectRatio="none" aria-hidden="true" {
            rect y=(100_u64.saturating_sub(height)) width="10" height=(height) {}
        }
    }
}
