//! The brokers of a backup. One that does not answer is left out, so that the others are saved.

use std::collections::BTreeSet;

use futures::future::join_all;

use super::source::Source;
use crate::failure::Failure;

pub(super) struct Sources {
    /// There is at least one.
    pub(super) answering: Vec<Source>,
    /// The addresses of the others, with their errors.
    missing: Vec<(String, Failure)>,
}

impl Sources {
    /// Fails if no broker answers, or two have one name.
    pub(super) async fn connect(all: Vec<Source>) -> Result<Self, Failure> {
        let mut sources = Self { answering: all, missing: Vec::new() };
        sources.leave_out_silent().await?;
        Ok(sources)
    }

    /// Asks each broker again. Returns whether one has stopped answering.
    pub(super) async fn leave_out_silent(&mut self) -> Result<bool, Failure> {
        let asked = std::mem::take(&mut self.answering);
        let count = asked.len();
        let answers = join_all(asked.iter().map(Source::describe)).await;
        let mut names = BTreeSet::new();
        for (source, answer) in asked.into_iter().zip(answers) {
            match answer.map(|description| description.broker) {
                Ok(name) if names.contains(&name) => {
                    let text = format!("two addresses have a broker named {name}");
                    return Err(Failure::usage(text).hint("--broker once for each broker"));
                }
                Ok(name) => {
                    names.insert(name);
                    self.answering.push(source);
                }
                Err(failure) => self.missing.push((source.broker.address, failure)),
            }
        }
        match self.missing.first() {
            Some((_, failure)) if self.answering.is_empty() => Err(failure.clone()),
            _ => Ok(self.answering.len() < count),
        }
    }

    /// Returns the addresses of the brokers that are left out.
    pub(super) fn missing(&self) -> Vec<String> {
        self.missing.iter().map(|(address, _)| address.clone()).collect()
    }

    /// Fails if a broker is left out of the backup that `what` names.
    pub(super) fn require_all(&self, what: &str) -> Result<(), Failure> {
        let Some((_, failure)) = self.missing.first() else { return Ok(()) };
        Err(failure.clone().after(&format!("{what} lacks {}", self.missing().join(", "))))
    }
}
