//! Makes a valid progress of whatever a job says, so that a progress fails no job and no call.

use waybill_protocol::job::{self, PROGRESS_TEXT_BYTES_MAX};

use super::Progress;

impl Progress {
    /// Reads `0.4`, `40%` or `2/5`. Any other `amount` is shown before the text.
    #[must_use]
    pub fn of_words(amount: &str, text: Option<String>) -> Self {
        let (part, whole) = match amount.strip_suffix('%') {
            Some(percent) => (percent, "100"),
            None => amount.split_once('/').unwrap_or((amount, "1")),
        };
        let [part, whole] = [part, whole].map(|it| it.trim().parse().unwrap_or(f64::NAN));
        let fraction = Some(part / whole).filter(|it| it.is_finite());
        if fraction.is_some() {
            return Self { fraction, text };
        }
        let text = format!("{amount} {}", text.unwrap_or_default());
        Self { fraction, text: Some(text.trim().to_owned()) }
    }
}

impl From<Progress> for job::Progress {
    fn from(Progress { fraction, text }: Progress) -> Self {
        let mut line = String::new();
        for letter in text.unwrap_or_default().chars() {
            if line.len() + letter.len_utf8() > PROGRESS_TEXT_BYTES_MAX {
                break;
            }
            line.push(if letter.is_control() { ' ' } else { letter });
        }
        Self { fraction: fraction.map(|it| it.clamp(0.0, 1.0)), text: line }
    }
}
