//! A reason in the words of job queues. Pure.

use super::reasons::Blocked;
use super::row::ReasonRow;

impl Blocked {
    /// Returns the sentence for a job queue, which names the job's tenant where that matters.
    #[must_use]
    pub fn queue_sentence(&self, tenant: Option<&str>) -> String {
        let general = self.to_string();
        let Some(sentence) = self.row().and_then(|row| row.queue_sentence) else { return general };
        let tenant = match tenant {
            None | Some("") => "the same tenant".to_owned(),
            Some(name) => format!("the tenant {name}"),
        };
        // A sentence ends with its value. A slow rate, for example, has that value nowhere else.
        let value = general.rfind(" (").and_then(|start| general.get(start..));
        sentence.replace("TENANT", &tenant) + value.unwrap_or_default()
    }

    /// Returns the advice for a job queue. `QUEUE`, or else `GROUP`, stands for its name.
    #[must_use]
    pub fn queue_remedy(&self) -> &str {
        self.row().and_then(|row| row.queue_remedy).unwrap_or(self.remedy())
    }

    /// Returns the end of "The job queue …", if the reason deserves a critical notice.
    #[must_use]
    pub fn queue_alarm(&self) -> Option<&str> {
        self.row().and_then(|row| row.queue_alarm).or(self.alarm())
    }

    fn row(&self) -> Option<&'static ReasonRow> {
        Self::ROWS.iter().find(|row| row.label == self.label())
    }
}
