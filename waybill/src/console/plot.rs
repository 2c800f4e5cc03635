//! Plots as inline SVG. Every scale starts at zero.

use maud::{Markup, html};

use super::visit::Visit;
use crate::monitor::{Metric, Subject, compact, span};

type Point = (f64, Option<f64>);

/// Renders the current values of some metrics, each above its plot.
pub(super) fn tiles(visit: &Visit, subject: &Subject, metrics: &[Metric]) -> Markup {
    let history = visit.state.monitor.history.lock();
    let covered = history.span().as_secs_f64() * 1e3;
    html! {
        div.tiles {
            @for &metric in metrics {
                @let points = history.points(subject, metric, 60);
                div.tile.(metric.key()).idle[is_idle(&points)] {
                    span.label title=(metric.meaning()) { (metric.label()) }
                    small { @if !is_idle(&points) { "peak " (compact(peak(&points))) } }
                    strong { (compact(visit.snapshot.value(subject, metric))) }
                    (chart(&points, readouts(&points, covered)))
                }
            }
        }
    }
}

/// Renders a current value beside a small plot.
pub(super) fn spark(visit: &Visit, subject: &Subject, metric: Metric) -> Markup {
    let points = visit.state.monitor.history.lock().points(subject, metric, 30);
    let value = visit.snapshot.value(subject, metric);
    html! {
        span.spark.(metric.key()).idle[is_idle(&points)] {
            span.muted[value == Some(0.0)] { (compact(value)) }
            (chart(&points, Markup::default()))
        }
    }
}

fn is_idle(points: &[Point]) -> bool {
    peak(points).is_none_or(|peak| peak == 0.0)
}

fn peak(points: &[Point]) -> Option<f64> {
    points.iter().filter_map(|(_, value)| *value).reduce(f64::max)
}

fn chart(points: &[Point], overlay: Markup) -> Markup {
    let top = peak(points).unwrap_or(0.0).max(1.0);
    let (mut line, mut area) = (String::new(), String::new());
    let x = |position: f64| (position * 1e3) as i32;
    for run in points.split(|(_, value)| value.is_none()) {
        let Some((first, _)) = run.first() else { continue };
        let mut path = "M".to_owned();
        for (position, value) in run {
            path +=
                &format!("{},{} ", x(*position), (96.0 - 88.0 * value.unwrap_or(0.0) / top) as i32);
        }
        // The empty segment draws a single point as a dot.
        line += &format!("{path}h0");
        area += &format!("{path}V100H{}Z", x(*first));
    }
    html! {
        svg.plot viewBox="0 0 1000 100" preserveAspectRatio="none" aria-hidden="true" {
            path.area d=(area) {}
            path.line d=(line) {}
            (overlay)
        }
    }
}

/// Renders columns that show a point's value and age under the pointer.
fn readouts(points: &[Point], covered_ms: f64) -> Markup {
    html! {
        @for ((from, _), (to, value)) in points.iter().zip(points.iter().skip(1)) {
            rect x=((from * 1e3) as i32) width=(((to - from) * 1e3) as i32) height="100" {
                title { (compact(*value)) ", " (span(((1.0 - to) * covered_ms) as i64)) " ago" }
            }
        }
    }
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
