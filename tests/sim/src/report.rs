//! The end of a run, and its result.

use crate::plan::{CONSUME_TIMEOUT_MS, GROUPS, RENEW_MAX_MS, Scenario};
use crate::sim::Sim;

/// After the faults, every lease must end within the longest lease plus `clientGoneAfter` plus this
/// margin.
const BOUND_MS: i64 = 30_000;
/// Further time per attempt of a lethal or oversized message, which fails after the faults too.
const CULPRIT_ATTEMPT_MS: i64 = 20_000;

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// Everything that happened, line by line.
    pub trace: String,
    /// Violated guarantees.
    pub violations: Vec<String>,
    /// The event counts.
    pub counted: String,
}

impl Report {
    pub(crate) fn of(sim: &Sim) -> Self {
        let mut audit = sim.audit();
        audit.conclude();
        let (violations, counted) = (audit.violations().to_vec(), audit.counts());
        drop(audit);
        Self { trace: sim.trace(), violations, counted }
    }
}

/// Waits until every message is finished. Taking too long is a violation.
pub(crate) async fn settle(sim: &Sim) {
    let plan = &sim.plan;
    let lease =
        CONSUME_TIMEOUT_MS.max(RENEW_MAX_MS + plan.renewal_ms).max(*plan.invisible_ms.end());
    let attempts = if plan.culprit.is_some() { i64::from(plan.attempts) } else { 0 };
    let from = sim.now().max(sim.audit().repeats_time_until());
    let from = from + sim.audit().pause_ms(0);
    // The lease of a simple consumer outlasts each death that a lethal message causes.
    let chosen_ms = if plan.scenario == Scenario::Lethal { *plan.invisible_ms.end() } else { 0 };
    let culprit_ms = attempts * (CULPRIT_ATTEMPT_MS + chosen_ms);
    let end = from + lease + plan.gone_after_ms + BOUND_MS + culprit_ms;
    // Every message may have waited for that lease, and then follows at its group's rate.
    let messages = i64::try_from(plan.messages).unwrap_or(0);
    let end = end + plan.limits.max_rate.map_or(0, |rate| messages * 1_000 / i64::from(rate));
    loop {
        let unfinished = sim.audit().unfinished(&GROUPS);
        if unfinished.is_empty() || !sim.audit().violations().is_empty() {
            return;
        }
        if sim.now() >= end {
            for message in unfinished {
                sim.audit().violation(format!(
                    "{message}: neither delivered again nor among the dead letters"
                ));
            }
            return;
        }
        sim.sleep(1_000).await;
    }
}
