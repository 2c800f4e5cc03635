use super::*;

const EXPIRED_MS: i64 = 120_000;

fn profile() -> Profile {
    Profile::consumer("g")
}

fn with_client() -> ClientTable<()> {
    let mut table = ClientTable::default();
    table.register(0, "c", profile(), Some((1, ()))).expect("room");
    table
}

fn away(id: &str) -> Vec<DepartedClient> {
    vec![DepartedClient { client_id: id.into(), forgotten: false, consumes: true, silent: false }]
}

fn forgotten(id: &str) -> Vec<DepartedClient> {
    vec![DepartedClient { client_id: id.into(), forgotten: true, consumes: true, silent: false }]
}

#[test]
fn a_silent_client_with_an_open_stream_is_forgotten_at_the_timeout_and_not_before() {
    let mut table = with_client();
    assert_eq!(table.sweep(119_999, EXPIRED_MS), []);
    assert_eq!(table.sweep(120_000, EXPIRED_MS), forgotten("c"));
    assert!(table.profile("c").is_none());
    assert_eq!(table.sweep(900_000, EXPIRED_MS), []);
}

#[test]
fn a_heartbeat_starts_the_timeout_again() {
    let mut table = with_client();
    assert!(!table.record_activity(100_000, "c", None));
    assert_eq!(table.sweep(219_999, EXPIRED_MS), []);
    assert_eq!(table.sweep(220_000, EXPIRED_MS), forgotten("c"));
}

#[test]
fn a_closed_stream_and_silence_is_away_once_and_keeps_the_settings() {
    let mut table = with_client();
    table.stream_closed(10_000, "c", 1);
    assert_eq!(table.sweep(14_999, EXPIRED_MS), []);
    assert_eq!(table.sweep(15_000, EXPIRED_MS), away("c"));
    assert_eq!(table.sweep(16_000, EXPIRED_MS), []);
    assert!(table.profile("c").is_some());
    assert_eq!(table.sweep(130_000, EXPIRED_MS), forgotten("c"));
}

#[test]
fn a_reconnect_within_the_grace_cancels() {
    let mut table = with_client();
    table.stream_closed(10_000, "c", 1);
    table.register(11_000, "c", profile(), Some((2, ()))).expect("room");
    assert_eq!(table.sweep(100_000, EXPIRED_MS), []);
}

#[test]
fn the_late_end_of_an_old_stream_does_not_count() {
    let mut table = with_client();
    table.register(1_000, "c", profile(), Some((2, ()))).expect("room");
    table.stream_closed(2_000, "c", 1);
    assert_eq!(table.sweep(60_000, EXPIRED_MS), []);
}

#[test]
fn a_client_that_calls_is_not_away_though_its_stream_is_closed() {
    let mut table = with_client();
    table.stream_closed(10_000, "c", 1);
    table.record_activity(10_999, "c", None); // on its way when the stream closed
    assert_eq!(table.sweep(15_998, EXPIRED_MS), []);
    assert_eq!(table.sweep(15_999, EXPIRED_MS), away("c"));
    assert!(table.record_activity(30_000, "c", None), "it is back");
    assert!(!table.record_activity(30_001, "c", None));
    assert_eq!(
        table.sweep(45_000, EXPIRED_MS),
        [],
        "it goes on without a stream: heartbeats are enough"
    );
    assert_eq!(table.sweep(45_001, EXPIRED_MS), away("c"));
    table.register(50_000, "c", profile(), Some((2, ()))).expect("room");
    table.stream_closed(60_000, "c", 2);
    assert_eq!(table.sweep(65_000, EXPIRED_MS), away("c"), "it minds its stream");
}

#[test]
fn a_client_may_be_known_without_a_stream() {
    let mut table: ClientTable<()> = ClientTable::default();
    table.register(0, "c", profile(), None).expect("room");
    assert_eq!(table.take_report("", true).alive, ["c"]);
    assert_eq!(table.sweep(14_999, EXPIRED_MS), []);
    assert_eq!(table.sweep(15_000, EXPIRED_MS), away("c"));
    table.register(16_000, "c", profile(), Some((1, ()))).expect("room");
    table.register(17_000, "c", profile(), None).expect("known");
    assert_eq!(table.sweep(100_000, EXPIRED_MS), [], "it has a stream now");
}

#[test]
fn a_waiting_call_is_a_sign_of_life() {
    let mut table = with_client();
    table.stream_closed(0, "c", 1);
    table.call_began("c");
    table.call_began("c");
    assert_eq!(table.sweep(500_000, EXPIRED_MS), []);
    table.call_ended(500_000, "c");
    assert_eq!(table.sweep(510_000, EXPIRED_MS), []);
    table.call_ended(510_000, "c");
    table.call_ended(510_000, "c"); // one too many does no harm
    assert_eq!(table.sweep(514_999, EXPIRED_MS), []);
    assert_eq!(table.sweep(515_000, EXPIRED_MS), away("c"));
}

#[test]
fn a_client_is_only_silent_unless_the_other_side_ended_something() {
    let departs = |stream_closes: bool, calls_on: bool, end: fn(&Link)| {
        let (mut table, link) = (with_client(), Arc::new(Link::default()));
        table.record_activity(0, "c", Some(&link));
        if stream_closes {
            table.stream_closed(0, "c", 1);
        }
        if calls_on {
            table.record_activity(2_000, "c", Some(&link));
        }
        end(&link);
        table.sweep(200_000, EXPIRED_MS).pop().expect("it left").silent
    };
    type LinkEvent = fn(&Link);
    let (open, cut, left): (LinkEvent, LinkEvent, LinkEvent) =
        (|_| {}, Link::mark_closed_by_peer, Link::mark_closed_locally);
    assert!(departs(false, false, open), "busy");
    assert!(departs(true, true, open), "busy, and it does not mind its stream");
    assert!(departs(true, false, left), "it did not answer a ping");
    assert!(!departs(true, false, open), "behind something that ends streams of the dead");
    assert!(!departs(true, false, cut) && !departs(true, true, cut) && !departs(false, false, cut));
}

#[test]
fn a_clock_that_is_set_back_makes_nobody_leave() {
    let mut table = with_client();
    table.record_activity(1_000_000, "c", None);
    table.stream_closed(1_000_000, "c", 1);
    assert_eq!(table.sweep(0, EXPIRED_MS), []);
    assert_eq!(table.sweep(i64::MIN, EXPIRED_MS), []);
}

#[test]
fn termination_applies_to_known_clients_only() {
    let mut table = with_client();
    assert!(!table.terminate(0, "d"));
    assert!(table.terminate(0, "c"));
    assert!(!table.terminate(0, "c"));
    assert_eq!(table.len(), 0);
}

fn producer(topics: &[&str]) -> Profile {
    let published = topics.iter().map(|name| (*name).to_owned()).collect();
    Profile { published, ..Profile::default() }
}

#[test]
fn producers_are_found_by_their_topics_while_they_listen() {
    let mut table = ClientTable::default();
    table.register(0, "consumer", profile(), Some((1, "consumer"))).expect("room");
    table.register(0, "a", producer(&["t", "u"]), Some((2, "a"))).expect("room");
    table.register(0, "b", producer(&["u"]), Some((3, "b"))).expect("room");
    let of = |table: &ClientTable<&'static str>, topic: &str| {
        let mut found: Vec<_> =
            table.producers_of(topic).into_iter().map(|(_, sender)| sender).collect();
        found.sort_unstable();
        found
    };
    assert_eq!(
        (of(&table, "t"), of(&table, "u"), of(&table, "v")),
        (vec!["a"], vec!["a", "b"], vec![])
    );
    table.stream_closed(1_000, "a", 2);
    assert_eq!(of(&table, "t"), [""; 0], "it cannot be told");
    assert!(table.published().contains("t"), "it may be back in a moment");
    table.sweep(10_000, EXPIRED_MS);
    assert_eq!(table.published().into_iter().collect::<Vec<_>>(), ["u"]);
    table.terminate(0, "b");
    assert!(table.published().is_empty());
}

#[test]
fn unknown_clients_leave_no_trace() {
    let mut table: ClientTable<()> = ClientTable::default();
    table.record_activity(1, "x", None);
    table.call_began("x");
    table.call_ended(1, "x");
    table.stream_closed(1, "x", 1);
    table.update_profile("x", |_, _| panic!("it has no profile"));
    assert_eq!(table.len(), 0);
}

#[test]
fn capacity_is_never_exceeded() {
    let mut table = ClientTable::default();
    for n in 0..limits::CLIENTS {
        table.register(0, &n.to_string(), profile(), Some((1, ()))).expect("room");
    }
    assert_eq!(table.register(0, "one more", profile(), Some((1, ()))), Err(RegistryFull));
    assert_eq!(
        table.register(0, "7", profile(), Some((2, ()))),
        Ok(()),
        "a known client is not one more"
    );
}

#[test]
fn an_unconfigured_client_is_remembered_while_it_calls() {
    let (mut table, link) = (ClientTable::<()>::default(), Arc::default());
    assert_eq!(table.record_unconfigured(1_000, "c", "g", Some(&link)), UnconfiguredCall::First);
    assert_eq!(
        table.record_unconfigured(11_000, "c", "g", Some(&link)),
        UnconfiguredCall::Since(1_000)
    );
    table.sweep(11_000 + limits::STREAMLESS_GRACE_MS - 1, EXPIRED_MS);
    assert_eq!(table.take_report("", true).alive, ["c"]);
    assert_eq!(table.sweep(11_000 + limits::STREAMLESS_GRACE_MS, EXPIRED_MS), []);
    assert_eq!(
        table.record_unconfigured(90_000, "c", "g", None),
        UnconfiguredCall::First,
        "it came anew"
    );
    table.register(90_000, "c", profile(), None).expect("room");
    assert_eq!((table.len(), table.clients.len()), (1, 1));
}

#[test]
fn a_call_in_flight_at_termination_is_not_a_sign_of_life() {
    const OVER_MS: i64 = 1_000 + limits::TERMINATION_GRACE_MS;
    let mut table = with_client();
    assert!(table.terminate(1_000, "c"));
    assert_eq!(table.record_unconfigured(1_001, "c", "g", None), UnconfiguredCall::Late);
    table.sweep(OVER_MS - 1, EXPIRED_MS);
    assert_eq!(table.record_unconfigured(OVER_MS - 1, "c", "g", None), UnconfiguredCall::Late);
    assert_eq!(
        table.record_unconfigured(OVER_MS, "c", "g", None),
        UnconfiguredCall::First,
        "it is back"
    );
    assert!(table.terminate(8_000, "c"));
    table.register(8_001, "c", profile(), Some((2, ()))).expect("room");
    assert!(table.is_present("c"), "the client has sent settings since");
    table.terminate(8_002, "c");
    table.sweep(i64::MAX, EXPIRED_MS);
    assert!(table.clients.is_empty());
}

#[test]
fn clients_without_settings_are_bounded_and_crowd_out_no_other() {
    let mut table = ClientTable::default();
    for n in 0..limits::CLIENTS + 10 {
        assert_eq!(
            table.record_unconfigured(0, &n.to_string(), "g", None),
            UnconfiguredCall::First
        );
        assert!(!table.terminate(0, &format!("left {n}")));
    }
    assert_eq!(table.clients.len(), limits::UNREGISTERED_CLIENTS);
    assert_eq!(table.unreported.early.len(), limits::CLIENTS);
    assert_eq!(table.record_unconfigured(1, "7", "g", None), UnconfiguredCall::Since(0));
    assert_eq!(table.register(1, "c", profile(), Some((1, ()))), Ok(()));
}

#[test]
fn a_client_that_returned_is_not_reported_to_a_broker_that_missed_its_departure() {
    let mut table = ClientTable::<()>::default();
    table.set_brokers(&["a".into(), "b".into()]);
    for client in ["back", "dead"] {
        table.register(0, client, profile(), None).expect("room");
    }
    table.sweep(15_000, EXPIRED_MS);
    let missed = table.take_report("a", false);
    assert_eq!(missed.gone, ["back", "dead"]);
    table.record_activity(15_001, "back", None);
    table.report_failed("a", &missed);
    for broker in ["a", "b"] {
        let report = table.take_report(broker, false);
        assert_eq!((report.alive, report.gone), (vec!["back".into()], vec!["dead".into()]));
        assert_eq!(table.take_report(broker, false), LivenessReport::default());
    }
}

#[test]
fn a_frozen_worker_departs_although_its_stream_is_open_and_its_poll_ends() {
    let mut table = with_client();
    let patient = Profile { concurrency: Some(2), ..profile() };
    let worker = Profile { silence_ms: Some(32_000), ..patient.clone() };
    table.register(0, "patient", patient, Some((3, ()))).expect("room");
    table.register(0, "w", worker, Some((2, ()))).expect("room");
    table.call_began("w");
    table.call_ended(20_000, "w");
    table.discount_stall(30_000, 5_000);
    assert_eq!(table.sweep(36_999, EXPIRED_MS), []);
    assert_eq!(table.sweep(37_000, EXPIRED_MS), away("w"));
    let mut report = LivenessReport { gone: vec!["w".into()], ..LivenessReport::default() };
    table.add_reached(37_000, &mut report);
    assert_eq!(report.reached_ms["w"], 37_000, "the response to its poll may be lost");
    assert!(table.record_activity(50_000, "w", None), "it is back");
}
