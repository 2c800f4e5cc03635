//! The order of a paged list, from the parameter `sort`: a heading, with `-` for descending.

use std::cmp::Ordering;

use crate::console::visit::Visit;
use crate::console::widgets::SortLink;
use crate::monitor::{Metric, Subject};

/// The value of a cell. The cells of one column are all of one kind.
#[derive(PartialEq, PartialOrd)]
pub(super) enum Cell {
    Number(f64),
    Text(String),
}

pub(super) struct Order<'a> {
    visit: &'a Visit,
    /// The headings of the columns with text, which ascend at first. The first has the names.
    texts: &'a [&'a str],
    pub(super) column: &'a str,
    descending: bool,
}

impl<'a> Order<'a> {
    pub(super) fn of(visit: &'a Visit, texts: &'a [&'a str]) -> Self {
        let sort = visit.get("sort");
        let column = match sort.trim_start_matches('-') {
            "" => texts.first().copied().unwrap_or_default(),
            column => column,
        };
        Self { visit, texts, column, descending: sort.starts_with('-') }
    }

    /// Whether this is the order in which brokers list names.
    pub(super) fn is_by_name(&self) -> bool {
        self.texts.first() == Some(&self.column) && !self.descending
    }

    pub(super) fn link(&self, heading: &str) -> SortLink {
        let is_current = heading == self.column;
        let descends = if is_current { !self.descending } else { !self.texts.contains(&heading) };
        let sort = format!("{}{heading}", if descends { "-" } else { "" });
        let direction = if self.descending { "descending" } else { "ascending" };
        SortLink {
            address: self.visit.link_with(&[("sort", &sort), ("after", "")]),
            direction: is_current.then_some(direction),
        }
    }

    /// Returns a subject's value in the sorted column, if that is one of the metrics.
    pub(super) fn figure(&self, subject: &Subject) -> Option<Cell> {
        // A bookmark may sort by a metric that has no column.
        let mut metrics = Metric::ALL.into_iter().chain([Metric::Ready]);
        let metric = metrics.find(|metric| metric.label() == self.column)?;
        Some(Cell::Number(self.visit.snapshot.value(subject, metric).unwrap_or(0.0)))
    }

    /// Sorts rows by their cells. Equal ones keep their order.
    pub(super) fn apply<T>(&self, rows: Vec<T>, cell: impl Fn(&T) -> Cell) -> Vec<T> {
        let mut keyed: Vec<_> = rows.into_iter().map(|row| (cell(&row), row)).collect();
        keyed.sort_by(|(a, _), (b, _)| {
            let order = a.partial_cmp(b).unwrap_or(Ordering::Equal);
            if self.descending { order.reverse() } else { order }
        });
        keyed.into_iter().map(|(_, row)| row).collect()
    }
}
