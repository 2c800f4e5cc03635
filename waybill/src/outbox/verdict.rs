//! Decides from the server's response which rows leave the outbox (pure).

use std::collections::HashMap;

use waybill_sidecar::http::wire::{ErrorDetail, SendAnswer};

use super::rows::Row;

#[derive(Debug)]
pub(super) enum Verdict<'a> {
    /// The row has its job, from this send or an earlier one.
    Stored,
    /// A job of this other function has the row's id or unique key. As in the libraries, that job
    /// does not stand in for the row.
    Conflict(&'a str),
    /// The row itself is at fault.
    Rejected(&'a ErrorDetail),
    /// The row may pass later, as when its queue is full or missing, or a permission is.
    Blocked(&'a ErrorDetail),
    /// It was not tried, because an earlier row of its order key was rejected.
    Untried,
}

pub(super) fn judge<'a>(rows: &'a [Row], answers: &'a [SendAnswer]) -> Vec<Verdict<'a>> {
    let mut first_errors: HashMap<&str, &ErrorDetail> = HashMap::new();
    let mut verdicts = Vec::with_capacity(rows.len());
    for (row, answer) in rows.iter().zip(answers) {
        let Some(error) = &answer.error else {
            verdicts.push(match (&answer.tag, &row.function) {
                (Some(other), Some(own)) if other != own => Verdict::Conflict(other),
                _ => Verdict::Stored,
            });
            continue;
        };
        let first = match &row.order_key {
            Some(key) => *first_errors.entry(key).or_insert(error),
            None => error,
        };
        verdicts.push(match first {
            _ if !blames_row(first) => Verdict::Blocked(first),
            // Rows that have failed together share one error.
            _ if first == error => Verdict::Rejected(error),
            _ => Verdict::Untried,
        });
    }
    verdicts
}

/// In doubt, a row waits.
fn blames_row(error: &ErrorDetail) -> bool {
    matches!(error.status, 400 | 413)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(status: u16) -> SendAnswer {
        let error = ErrorDetail { status, ..ErrorDetail::default() };
        SendAnswer { error: Some(error), ..SendAnswer::default() }
    }

    #[test]
    fn only_a_fault_of_the_row_rejects_it() {
        for status in [400, 401, 403, 404, 413, 429, 500, 503] {
            let rows = [Row::default()];
            let answers = [failure(status)];
            let is_rejected = matches!(judge(&rows, &answers)[..], [Verdict::Rejected(_)]);
            assert_eq!(is_rejected, [400, 413].contains(&status), "{status}");
        }
    }

    #[test]
    fn a_row_is_not_blamed_for_an_earlier_one_of_its_order_key() {
        let keyed = |key: &str| Row { order_key: Some(key.to_owned()), ..Row::default() };
        let rows = ["a", "a", "b", "b"].map(keyed);
        let answers = [413, 400, 403, 400].map(failure);
        assert!(matches!(
            judge(&rows, &answers)[..],
            [Verdict::Rejected(_), Verdict::Untried, Verdict::Blocked(_), Verdict::Blocked(_)]
        ));
    }
}
