//! Notices a log that has gone back behind a move of a job queue. Pure.
//!
//! A move takes jobs from one log to another. If only one of the two is then restored from an older
//! backup, those jobs are in both logs or in neither. So a broker makes a *mark* in its log at each
//! step of a move that it takes part in, and its peers remember the latest one.
//!
//! A peer hears only of durable marks. Logs that are restored to one moment therefore have every
//! mark that any of them remembers. A backup that has missed no move has all marks too.

use waybill_protocol::internal::logs::OwnLog;
use waybill_store::KeyHash;

use crate::rows::logs::{LogsRow, Marks, PeerMark};

impl Marks {
    /// Returns the marks of a log that is opened now, and has this latest one.
    pub(crate) fn opened(latest: i64, now_ms: i64) -> Self {
        Self { loaded: latest, floor: latest.saturating_add(1).max(now_ms), latest }
    }

    /// Returns whether the log neither had this mark when it was opened, nor has made it since.
    ///
    /// A restored broker may make a new mark before a peer tells it of the missing one.
    pub(crate) fn lacks(&self, mark: i64) -> bool {
        mark > self.loaded && !(self.floor..=self.latest).contains(&mark)
    }
}

impl LogsRow {
    /// Returns what the broker reports of its log.
    pub(crate) fn report(&self) -> OwnLog {
        OwnLog { gap: self.gap(), ..self.own.clone() }
    }

    /// Each gap has its own id, so that the consent to one covers no later one.
    fn gap(&self) -> Option<String> {
        let hash = KeyHash::of(&format!("{} {}", self.own.record.id, self.moves.missed?));
        Some(format!("{:016x}", hash.0))
    }

    /// Records a step of a move.
    pub(crate) fn mark_move(&mut self, now_ms: i64) {
        // The restored log is a stopgap, and a newer backup that replaces it must lack no mark.
        if self.moves.missed.is_none() {
            let marks = &mut self.moves.own;
            marks.latest = marks.latest.saturating_add(1).max(marks.floor).max(now_ms);
        }
    }

    /// Compares the own log with the mark that a peer remembers for this broker.
    pub(crate) fn compare_mark(&mut self, remembered: &PeerMark) {
        let moves = &mut self.moves;
        if moves.missed.is_none()
            && remembered.log == self.own.record.id
            && moves.own.lacks(remembered.mark)
        {
            moves.missed = Some(remembered.mark);
            moves.own.latest = moves.own.loaded;
        }
    }

    /// Remembers the latest mark of a peer's log, unless that would hide a gap. Returns whether the
    /// mark is new.
    pub(crate) fn learn_mark(&mut self, broker: &str, log: &str, marks: Marks) -> bool {
        let known = self.moves.peers.get(broker).filter(|known| known.log == log);
        let known = known.map_or(0, |known| known.mark);
        let is_its_log = self.peers.get(broker).is_some_and(|record| record.id == log);
        if !is_its_log || marks.latest <= known || marks.lacks(known) {
            return false;
        }
        self.moves.peers.retain(|name, _mark| self.peers.get(name).is_some());
        let mark = PeerMark { log: log.to_owned(), mark: marks.latest };
        self.moves.peers.insert(broker.to_owned(), mark);
        true
    }

    /// Gives up a lost log or a gap. Returns whether the id names one, or a log that has ended.
    pub(crate) fn accept(&mut self, id: &str, now_ms: i64) -> bool {
        if self.gap().as_deref() != Some(id) {
            return self.own.accept(id);
        }
        // Another peer may remember a later mark than the one that has shown the gap.
        let missed = self.moves.missed.take().unwrap_or_default();
        self.moves.own = Marks::opened(missed.saturating_add(1).max(now_ms), now_ms);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens a copy of the log of the broker `b`.
    fn open(stored: &LogsRow, now_ms: i64) -> LogsRow {
        let mut row = stored.clone();
        "00000000000000b1".clone_into(&mut row.own.record.id);
        row.moves.own = Marks::opened(row.moves.own.latest, now_ms);
        row
    }

    /// Returns the gap after a talk with a peer.
    fn greet(own: &mut LogsRow, peer: &mut LogsRow) -> Option<String> {
        peer.peers.learn("b", &own.report());
        peer.learn_mark("b", &own.own.record.id, own.moves.own);
        if let Some(remembered) = peer.moves.peers.get("b") {
            own.compare_mark(remembered);
        }
        own.report().gap
    }

    #[test]
    fn a_new_mark_hides_no_gap_and_the_newer_log_ends_it() {
        let mut peer = LogsRow::default();
        let backup = open(&LogsRow::default(), 100);
        let mut live = backup.clone();
        live.mark_move(200);
        assert_eq!(greet(&mut live, &mut peer), None);
        let mut restored = open(&backup, 300);
        restored.mark_move(310);
        assert!(greet(&mut restored, &mut peer).is_some());
        restored.mark_move(320);
        assert!(greet(&mut open(&restored, 400), &mut peer).is_some());
        assert_eq!(greet(&mut open(&live, 500), &mut peer), None);
    }

    #[test]
    fn a_consent_covers_what_every_peer_remembers_but_no_later_restore() {
        let mut first = LogsRow::default();
        let mut second = LogsRow::default();
        let backup = open(&LogsRow::default(), 100);
        let mut live = backup.clone();
        for peer in [&mut first, &mut second] {
            // The clock has stepped back.
            live.mark_move(50);
            assert_eq!(greet(&mut live, peer), None);
        }
        let mut restored = open(&backup, 300);
        let gap = greet(&mut restored, &mut first).unwrap();
        assert!(restored.accept(&gap, 400));
        assert_eq!(greet(&mut restored, &mut second), None);
        let mut again = open(&backup, 500);
        assert!(greet(&mut again, &mut second).is_some());
        assert!(!again.accept(&gap, 600));
    }
}
