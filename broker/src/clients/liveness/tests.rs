use super::*;

const GONE: i64 = 30_000;

impl Liveness {
    /// Both steps of a sweep, with nothing in between.
    fn sweep(&mut self, now_ms: i64) -> ExpiredClients {
        let mut gone = self.judge(now_ms);
        self.forget(&mut gone);
        gone
    }
}

fn all(gone: ExpiredClients) -> Vec<Arc<str>> {
    gone.lost.into_iter().chain(gone.silent).collect()
}

fn swept(liveness: &mut Liveness, until_ms: i64) -> Vec<Arc<str>> {
    let mut gone = Vec::new();
    while liveness.swept_ms < until_ms {
        let next = until_ms.min(liveness.swept_ms + 1_000);
        gone.extend(all(liveness.sweep(next)));
    }
    gone
}

#[test]
fn a_client_is_lost_when_nobody_vouches_for_it_in_time() {
    let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
    let mut liveness = Liveness::new(0, GONE);
    assert!(liveness.seen(0, "only-seen"));
    assert!(liveness.vouch(0, &a, "silent") && liveness.vouch(0, &a, "kept"));
    assert!(swept(&mut liveness, 20_000).is_empty());
    assert!(liveness.vouch(20_000, &b, "kept"), "another sidecar is as good");
    let mut gone = swept(&mut liveness, GONE);
    gone.sort();
    assert_eq!(gone, ["only-seen".into(), "silent".into()]);
    assert!(swept(&mut liveness, 49_999).is_empty());
    assert_eq!(swept(&mut liveness, 50_000), ["kept".into()]);
    assert_eq!(liveness.len(), 0);
}

#[test]
fn a_client_that_leaves_a_sidecar_lives_only_while_another_vouches() {
    let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
    let mut liveness = Liveness::new(0, GONE);
    liveness.vouch(0, &b, "moved");
    liveness.vouch(0, &a, "moved");
    liveness.vouch(0, &a, "died");
    assert!(!liveness.departed(1_000, &"a".into(), "died", Presence::Lost));
    assert!(liveness.departed(1_000, &"a".into(), "moved", Presence::Lost));
    assert!(!liveness.departed(1_000, &"a".into(), "unheard-of", Presence::Lost));
    liveness.seen(29_000, "moved");
    assert!(
        !liveness.departed(GONE, &"a".into(), "moved", Presence::Lost),
        "b vouched too long ago"
    );
}

#[test]
fn a_terminated_client_is_not_watched_unless_another_sidecar_vouches() {
    let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
    let mut liveness = Liveness::new(0, GONE);
    liveness.vouch(0, &a, "done");
    liveness.vouch(0, &a, "moved");
    liveness.vouch(0, &b, "moved");
    liveness.departed(1, &"a".into(), "done", Presence::Left);
    liveness.departed(1, &"a".into(), "moved", Presence::Left);
    assert_eq!(swept(&mut liveness, 100_000), ["moved".into()]);
}

#[test]
fn a_repeated_report_of_a_loss_counts_only_if_the_sidecar_vouched_in_between() {
    let a: Arc<str> = "a".into();
    let mut liveness = Liveness::new(0, GONE);
    for client in ["polls elsewhere", "dead"] {
        assert!(liveness.holds(0, client) && liveness.vouch(0, &a, client));
        assert!(!liveness.departed(100, &"a".into(), client, Presence::Lost));
    }
    liveness.seen(200, "polls elsewhere");
    liveness.vouch(200, &a, "dead");
    for client in ["polls elsewhere", "dead"] {
        assert!(!liveness.departed(300, &"a".into(), client, Presence::Lost));
    }
    assert_eq!(all(liveness.sweep(1_000)), ["dead".into()]);
}

#[test]
fn a_moved_client_is_lost_at_once_when_its_last_sidecar_reports_it() {
    let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
    for bye in [true, false] {
        let mut liveness = Liveness::new(0, GONE);
        liveness.vouch(0, &a, "moved");
        liveness.vouch(0, &b, "moved");
        liveness.vouch(0, &b, "new");
        assert!(liveness.holds(0, "old") && liveness.vouch(0, &b, "old"));
        assert!(liveness.departed(1, &"a".into(), "moved", Presence::Lost), "b vouches for it");
        for client in ["moved", "new", "old"] {
            if bye {
                liveness.departed(2, &"b".into(), client, Presence::Left);
            } else {
                assert!(!liveness.departed(2, &"b".into(), client, Presence::Lost));
            }
        }
        let mut gone = all(liveness.sweep(1_000));
        gone.sort();
        assert_eq!(gone, ["moved".into(), "old".into()], "goodbye: {bye}");
        assert_eq!(
            liveness.len(),
            usize::from(!bye),
            "who never moved: its sidecar gave back what it kept"
        );
    }
}

#[test]
fn a_client_that_returns_in_time_is_not_lost() {
    let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
    let mut liveness = Liveness::new(0, GONE);
    liveness.vouch(0, &a, "moved");
    liveness.vouch(0, &b, "moved");
    liveness.departed(1, &"a".into(), "moved", Presence::Lost);
    liveness.departed(1, &"b".into(), "moved", Presence::Lost);
    liveness.vouch(2, &a, "moved");
    assert!(swept(&mut liveness, GONE).is_empty());
    assert_eq!(swept(&mut liveness, GONE + 1_000), ["moved".into()]);
}

#[test]
fn a_broker_that_stood_still_gives_everybody_the_time_it_missed() {
    let a: Arc<str> = "a".into();
    for (gone_after, still) in [(GONE, 90_000), (3_000, 4_000), (3_000, 1_600)] {
        let mut liveness = Liveness::new(0, gone_after);
        liveness.vouch(0, &a, "c");
        assert!(swept(&mut liveness, gone_after - 2_000).is_empty());
        let awake = gone_after - 2_000 + still;
        assert!(all(liveness.sweep(awake)).is_empty(), "what was said meanwhile is not read yet");
        assert!(swept(&mut liveness, awake + 999).is_empty());
        assert_eq!(swept(&mut liveness, awake + 1_000), ["c".into()], "{gone_after}, {still}");
    }
}

#[test]
fn only_a_disconnected_client_is_lost() {
    let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
    let mut liveness = Liveness::new(0, GONE);
    for (sidecar, connection) in [(&a, 1), (&a, 2), (&b, 3)] {
        liveness.sidecar_seen(0, sidecar, connection).unwrap();
    }
    for client in ["busy", "cut", "moved", "reconnects", "of-b"] {
        liveness.vouch(0, if client == "of-b" { &b } else { &a }, client);
    }
    liveness.departed(0, &"a".into(), "busy", Presence::Silent);
    liveness.departed(0, &"a".into(), "cut", Presence::Lost);
    liveness.connection_ended(0, 1, true);
    assert!(
        !liveness.cut_off().contains(&"moved".into()),
        "the sidecar has another connection since"
    );
    liveness.vouch(0, &b, "moved");
    liveness.connection_ended(0, 2, true);
    assert!(!liveness.cut_off().contains(&"moved".into()), "b vouches for it, too");
    liveness.vouch(0, &b, "reconnects");
    liveness.connection_ended(0, 3, false);
    liveness.swept_ms = GONE - 1;
    let mut gone = liveness.sweep(GONE);
    gone.silent.sort();
    assert_eq!(gone.lost, ["cut".into()]);
    assert_eq!(
        gone.silent,
        ["busy", "moved", "of-b", "reconnects"].map(Arc::from),
        "b was silent, and no more"
    );
    assert!(
        !liveness.departed(GONE, &"a".into(), "busy", Presence::Lost),
        "a connection breaks in the end"
    );
    assert_eq!(liveness.sweep(GONE).lost, ["busy".into()]);
    liveness.not_released(GONE, &gone);
    assert_eq!(liveness.sweep(GONE).lost, gone.lost);
}

#[test]
fn the_number_of_vouchers_is_bounded() {
    let mut liveness = Liveness::new(0, GONE);
    for n in 0..100 {
        liveness.vouch(n, &format!("s{n}").into(), "c");
    }
    assert_eq!(liveness.clients["c"].evidence.testimonies.len(), limits::VOUCHERS_PER_CLIENT_MAX);
    assert!(
        liveness.clients["c"].evidence.testimonies.iter().any(|voucher| &*voucher.sidecar == "s99")
    );
}

#[test]
fn a_return_that_follows_the_departure_within_a_round_trip_costs_nothing() {
    let a: Arc<str> = "a".into();
    let mut liveness = Liveness::new(0, GONE);
    for client in ["returns", "dead"] {
        assert!(liveness.holds(0, client) && liveness.vouch(0, &a, client));
        liveness.departed(900, &a, client, Presence::Lost);
    }
    assert!(swept(&mut liveness, 1_000).is_empty());
    liveness.vouch(1_200, &a, "returns");
    assert_eq!(swept(&mut liveness, 2_000), ["dead".into()]);
}

#[test]
fn a_report_from_a_replaced_connection_is_stale() {
    let a: Arc<str> = "a".into();
    let mut liveness = Liveness::new(0, GONE);
    assert_eq!(liveness.sidecar_seen(0, &a, 1), Ok(None));
    assert_eq!(liveness.sidecar_seen(1, &a, 2), Ok(Some(1)));
    assert_eq!(liveness.sidecar_seen(2, &a, 1), Err(ReplacedConnection));
    assert_eq!(liveness.sidecar_seen(GONE / 2 + 1, &a, 1), Ok(None), "the sidecar went back");
    liveness.connection_ended(GONE, 1, false);
    assert!(liveness.sidecars.is_empty());
}
