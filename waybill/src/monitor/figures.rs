//! The measured quantities, their subjects, and the formats of numbers.

use std::ops::{Index, IndexMut};

/// The owner of a set of figures.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Subject {
    All,
    Topic(String),
    Group(String),
    /// A group on a topic.
    Subscription(String, String),
    /// A group on one queue. Only its lag is measured.
    Queue {
        group: String,
        topic: String,
        broker: String,
        queue: u32,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    In,
    Out,
    Lag,
    Ready,
    InFlight,
    Waiting,
    Delayed,
    DeadLetters,
}

impl Metric {
    const COUNT: usize = Self::DeadLetters as usize + 1;
    /// The figures that `waybill top` prints.
    pub(crate) const ALL: [Self; 7] = [
        Self::In,
        Self::Out,
        Self::Lag,
        Self::InFlight,
        Self::Waiting,
        Self::Delayed,
        Self::DeadLetters,
    ];

    pub(crate) fn is_rate(self) -> bool {
        matches!(self, Self::In | Self::Out)
    }

    /// Returns the key in JSON output, which is also the class in the console's style sheet.
    pub(crate) fn key(self) -> &'static str {
        match self {
            Self::In => "inPerSecond",
            Self::Out => "outPerSecond",
            Self::Lag => "lag",
            Self::Ready => "ready",
            Self::InFlight => "inFlight",
            Self::Waiting => "waiting",
            Self::Delayed => "delayed",
            Self::DeadLetters => "deadLetters",
        }
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::In => "In/s",
            Self::Out => "Out/s",
            Self::Lag => "Lag",
            Self::Ready => "Ready",
            Self::InFlight => "In flight",
            Self::Waiting => "Waiting",
            Self::Delayed => "Delayed",
            Self::DeadLetters => "Dead letters",
        }
    }

    pub(crate) fn meaning(self) -> &'static str {
        match self {
            Self::In => "Messages that enter queues, per second",
            Self::Out => "Deliveries per second, including redeliveries",
            Self::Lag => "Unfinished messages, summed over groups",
            Self::Ready => "Messages that wait for a consumer, a free slot or the group's limits",
            Self::InFlight => "Messages leased to a consumer",
            Self::Waiting => "Unfinished messages that are not in flight, for any reason",
            Self::Delayed => "Messages that are not due yet",
            Self::DeadLetters => "Dead letters that have not been redriven",
        }
    }
}

/// One value per metric.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Figures([f64; Metric::COUNT]);

impl Index<Metric> for Figures {
    type Output = f64;

    fn index(&self, metric: Metric) -> &f64 {
        &self.0[metric as usize]
    }
}

impl IndexMut<Metric> for Figures {
    fn index_mut(&mut self, metric: Metric) -> &mut f64 {
        &mut self.0[metric as usize]
    }
}

/// Formats a value as `0.4`, `9,120` or `12.3k`, and an unknown one as a dash.
pub(crate) fn compact(value: Option<f64>) -> String {
    let Some(value) = value else { return "–".to_owned() };
    match value {
        999_950_000.0.. => format!("{:.1}G", value / 1e9),
        999_950.0.. => format!("{:.1}M", value / 1e6),
        10_000.0.. => format!("{:.1}k", value / 1e3),
        ..10.0 if value.fract() > 0.0 => format!("{value:.1}"),
        _ => exact(value.round() as u64),
    }
}

/// Formats a count as `1,234,567`.
pub(crate) fn exact(count: u64) -> String {
    match count {
        ..1_000 => count.to_string(),
        _ => format!("{},{:03}", exact(count / 1_000), count % 1_000),
    }
}

/// Formats a count with a regular noun: `1 lease`, `2,000 leases`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", exact(count), if count == 1 { "" } else { "s" })
}

/// Formats a duration in its two largest units, as the countdown in `console.js` does.
pub(crate) fn span(ms: i64) -> String {
    match ms.max(0) / 1_000 {
        s @ ..60 => format!("{s}s"),
        s @ ..3_600 => format!("{}m {}s", s / 60, s % 60),
        s @ ..86_400 => format!("{}h {}m", s / 3_600, s / 60 % 60),
        s => format!("{}d {}h", s / 86_400, s / 3_600 % 24),
    }
}
