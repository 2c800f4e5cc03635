//! `waybill work --url`, against a handler whose every byte the test writes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use super::life::RESULTS;
use super::{Shop, Worker};
use crate::support::process::{program, reserve, until};

const PATIENCE: Duration = Duration::from_secs(30);

struct Handler {
    url: String,
    requests: Receiver<Request>,
    /// While it is locked for writing, the server closes only its first connection.
    event_loop: Arc<parking_lot::RwLock<()>>,
}

struct Request {
    line: String,
    headers: BTreeMap<String, String>,
    body: String,
    socket: TcpStream,
}

impl Handler {
    fn at(address: &str) -> Self {
        let listener = TcpListener::bind(address).expect("a port");
        let url = format!("http://{}/job?v=1", listener.local_addr().expect("bound"));
        let (sender, requests) = channel();
        let event_loop = Arc::new(parking_lot::RwLock::new(()));
        let shared = Arc::clone(&event_loop);
        std::thread::spawn(move || {
            for (index, socket) in listener.incoming().map_while(Result::ok).enumerate() {
                let (sender, mut reader) = (sender.clone(), BufReader::new(socket));
                let event_loop = Arc::clone(&shared);
                std::thread::spawn(move || {
                    while Request::read(&mut reader).is_some_and(|it| sender.send(it).is_ok()) {}
                    if index > 0 {
                        drop(event_loop.read());
                    }
                });
            }
        });
        Self { url, requests, event_loop }
    }

    fn assert_idle(&self) {
        assert!(self.requests.recv_timeout(Duration::from_millis(500)).is_err(), "a request");
    }

    fn next(&self) -> Request {
        self.requests.recv_timeout(PATIENCE).expect("a request")
    }
}

impl Request {
    fn read(reader: &mut BufReader<TcpStream>) -> Option<Self> {
        let mut lines = reader.by_ref().lines().map_while(Result::ok);
        let line = lines.next()?;
        let header = |line: String| line.split_once(": ").map(|(n, v)| (n.into(), v.into()));
        let headers: BTreeMap<String, String> = lines.map_while(header).collect();
        let length = headers.get("Content-Length").map_or(Ok(0), |it| it.parse()).ok()?;
        let body = std::io::read_to_string(reader.by_ref().take(length)).ok()?;
        Some(Self { line, headers, body, socket: reader.get_ref().try_clone().ok()? })
    }

    /// `head` is the status, and any headers.
    fn answer(mut self, head: &str, body: &str) {
        let answer = format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        self.socket.write_all(answer.as_bytes()).expect("open");
    }

    fn close_after(mut self, bytes: &str) {
        self.socket.write_all(bytes.as_bytes()).expect("open");
        self.socket.shutdown(Shutdown::Both).expect("open");
    }
}

impl Shop {
    fn store_checkpoint(&self, request: &Request, text: &str) {
        let stored = program()
            .args(["job", "checkpoint", text])
            .env("WAYBILL_DELIVERY", &request.headers["Waybill-Delivery"])
            .env("WAYBILL_WORKER_ENDPOINT", &self.waybill.endpoint)
            .status();
        assert!(stored.expect("it runs").success());
    }

    fn handler(&self, options: &[&str]) -> (Handler, Worker) {
        let handler = Handler::at("127.0.0.1:0");
        let worker = self.worker(&[&["--url", &handler.url], options].concat());
        (handler, worker)
    }

    pub(super) fn send_lines(&self, topic: &str, lines: impl Iterator<Item = Value>) {
        let lines: Vec<_> = lines.map(|line| line.to_string()).collect();
        let file = self.dir.file("lines", &lines.join("\n")).display().to_string();
        self.waybill
            .client(&["message", "send", "--topic", topic, "--json-lines", "--file", &file])
            .ok();
    }
}

#[test]
fn a_job_is_one_post_and_its_answer_the_result() {
    let shop = Shop::open(&RESULTS);
    shop.dir.file("secret", "Authorization: Bearer old\n");
    let options = ["--result", "--header", "@secret", "--content-type", "text/plain"];
    let (handler, worker) = shop.handler(&options);
    worker.until_logged("waiting for jobs");
    shop.dir.file("secret", "Authorization: Bearer new\n");
    shop.submit("é", &["--tag", "paid", "--property", "city=Zürich"]).ok();
    let request = handler.next();
    assert_eq!((&*request.line, &*request.body), ("POST /job?v=1 HTTP/1.1", "é"));
    for (name, value) in [
        ("Authorization", "Bearer new"),
        ("Content-Type", "text/plain"),
        ("Waybill-Topic", "jobs"),
        ("Waybill-Tag", "paid"),
        ("Waybill-Keys", "%C3%A9"),
        ("Waybill-Properties", r#"{"city":"Z\u00fcrich"}"#),
    ] {
        assert_eq!(request.headers[name], value);
    }
    request.answer("201 Created", "done");
    assert_eq!(shop.until_state("é", "succeeded")["result"], "done");

    shop.submit("endless", &[]).ok();
    let mut socket = handler.next().socket;
    socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n").expect("open");
    assert!((0..1_000).any(|_| socket.write_all(&[0; 65_536]).is_err()), "the worker hangs up");
    shop.status("endless", &["--wait", "--timeout", "30s"]).fails(3, &["the result exceeds"]);
}

#[test]
fn each_answer_has_its_outcome() {
    let shop = Shop::open(&["--retry-delays", "2h"]);
    let (handler, worker) = shop.handler(&["--fail-on", "422"]);
    let cases = [
        ("", "retrying", "ended the connection after"),
        ("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ncut", "retrying", "ended the connection"),
        ("nonsense\r\n\r\n", "retrying", "not HTTP/1"),
        ("HTTP/1.1 500 Oops\r\n\r\nno disk", "retrying", "no disk\n(HTTP 500"),
        ("HTTP/1.1 302 Found\r\nLocation: /login\r\n\r\n", "retrying", "not followed"),
        ("HTTP/1.1 504 Late\r\n\r\n", "retrying", "raise the proxy's time limit"),
        ("HTTP/1.1 422 No\r\n\r\nno video", "failed", "no video"),
        ("HTTP/1.1 200 OK\r\nWaybill-Outcome: fail\r\n\r\nno codec", "failed", "no codec"),
        ("HTTP/1.1 200 OK\r\nWaybill-Outcome: failed\r\n\r\n", "retrying", "fail or snooze"),
        ("HTTP/1.1 404 No\r\n\r\n", "retrying", "HTTP 404"),
    ];
    for (index, (answer, state, error)) in cases.into_iter().enumerate() {
        let key = index.to_string();
        shop.submit(&key, &[]).ok();
        handler.next().close_after(answer);
        let status = shop.until_state(&key, state);
        assert!(status["error"].as_str().is_some_and(|text| text.contains(error)), "{status}");
    }
    worker.until_logged("rejects the URL or the credentials, pausing");
    shop.submit("later", &[]).ok();
    handler.next().answer("200 OK\r\nWaybill-Outcome: snooze\r\nRetry-After: 0", "");
    let again = handler.next();
    assert_eq!((&*again.body, &*again.headers["Waybill-Attempt"]), ("later", "1"));
    again.answer("429 Busy\r\nRetry-After: 3600", "");
    shop.until_put_off("later");
    worker.until_logged("overloaded, pausing pause_s=60");
}

#[test]
fn a_handler_that_is_not_up_costs_no_attempt() {
    let shop = Shop::open(&["--retry-max-times", "0"]);
    let port = reserve("127.0.0.1:0");
    let address = port.local_addr().expect("bound").to_string();
    let worker = shop.worker(&["--envelope", "--url", &format!("http://{address}")]);
    worker.until_logged("cannot connect to the handler");
    let listener = TcpListener::bind(&address).expect("a port");
    worker.until_logged("the handler accepts connections");
    drop(listener);
    shop.submit("a", &[]).ok();
    worker.until_logged("job released");
    let job: Value = Handler::at(&address).next().body.parse().expect("JSON");
    assert_eq!(json!([job["body"], job["keys"], job["deliveryAttempt"]]), json!(["a", ["a"], 1]));
    assert_eq!(worker.log().matches("job released").count(), 1);
}

#[test]
fn a_cancel_hangs_up_and_keeps_the_slot_and_a_drain_waits_for_the_answer() {
    let shop = Shop::open(&[]);
    let (handler, mut worker) = shop.handler(&[]);
    shop.submit("a", &[]).ok();
    shop.submit("b", &[]).ok();
    let mut socket = handler.next().socket;
    let cancel = ["message", "cancel", "--topic", "jobs", "--group", "workers", "--key", "a"];
    shop.waybill.admin(&cancel).ok();
    socket.set_read_timeout(Some(PATIENCE)).expect("an option");
    assert_eq!(socket.read(&mut [0]).expect("the end"), 0);
    handler.assert_idle();
    drop(socket);
    let request = handler.next();
    worker.terminate();
    worker.until_logged("draining");
    request.answer("200 OK", "");
    assert_eq!(worker.exit_code(), Some(0));
    shop.until_state("b", "finished");
}

#[test]
fn a_backlog_fills_the_concurrency_and_each_job_runs_once() {
    let shop = Shop::open(&[]);
    shop.send_lines("jobs", (0..300).map(|number| json!({"body": number})));
    let (handler, _worker) = shop.handler(&["--concurrency", "50"]);
    let mut bodies = BTreeSet::new();
    for _round in 0..6 {
        let running: Vec<_> = (0..50).map(|_| handler.next()).collect();
        assert_eq!(shop.leases().len(), 50);
        for request in running {
            assert!(bodies.insert(request.body.clone()));
            request.answer("200 OK", "");
        }
    }
    until("all are acknowledged", || shop.leases().is_empty());
}

#[test]
fn the_jobs_of_a_message_group_stay_in_order() {
    let shop = Shop::open(&["--orderly"]);
    shop.waybill.admin(&["topic", "create", "steps", "--type", "fifo", "--queues", "1"]).ok();
    shop.send_lines("steps", (0..90).map(|it| json!({"body": it / 3, "messageGroup": it % 3})));
    let (handler, _worker) = shop.handler(&["--concurrency", "8", "--topic", "steps"]);
    for step in 0..30 {
        for request in [handler.next(), handler.next(), handler.next()] {
            assert_eq!(request.body, step.to_string());
            request.answer("200 OK", "");
        }
    }
}

#[test]
fn a_handler_can_store_a_checkpoint_between_the_hang_up_and_the_end_of_its_pod() {
    let shop = Shop::open(&["--retry-max-times", "0"]);
    shop.submit("a", &[]).ok();
    let (handler, mut worker) = shop.handler(&[]);
    let mut request = handler.next();
    worker.terminate();
    shop.announce_end(6_000);
    request.socket.set_read_timeout(Some(PATIENCE)).expect("open");
    assert_eq!(request.socket.read(&mut [0]).expect("a hang-up"), 0);
    shop.store_checkpoint(&request, "half");
    assert_eq!(worker.exit_code(), Some(0));
    assert_eq!(shop.status("a", &["--output", "json"]).json()["checkpoint"], "half");
    shop.assert_next_is_uncharged("a");
}

#[test]
fn a_batch_stays_within_max_jobs_and_a_cut_delay_is_logged() {
    let shop = Shop::open(&["--slots", "unlimited"]);
    shop.send(&["a", "b", "c", "d"]);
    let (handler, mut worker) = shop.handler(&["--concurrency", "2", "--max-jobs", "3"]);
    for head in ["200 OK", "200 OK", "500 Later\r\nRetry-After: 86400"] {
        handler.next().answer(head, "");
    }
    assert_eq!(worker.exit_code(), Some(0));
    assert!(worker.log().contains("Retry-After is cut to 12 hours"));
    assert_eq!(shop.leases().len(), 1);
    shop.assert_next_is_uncharged("d");
}

#[test]
fn a_request_that_is_kept_open_has_its_slot_until_the_stop_timeout() {
    let shop = Shop::open(&["--renew-max-time", "1s", "--retry-delays", "2h"]);
    shop.send(&["hung", "next"]);
    let options = ["--keep-open", "--stop-timeout", "1s"];
    let (handler, worker) = shop.handler(&options);
    let mut socket = handler.next().socket;
    socket.set_read_timeout(Some(PATIENCE)).expect("an option");
    assert_eq!(socket.read(&mut [0]).expect("the end"), 0);
    assert!(worker.log().contains("outlasts --stop-timeout"), "no earlier hang-up");
    assert_eq!(handler.next().body, "next");
}

#[test]
fn only_five_new_jobs_in_a_row_that_are_rejected_pause_a_proven_worker() {
    let shop = Shop::open(&["--retry-delays", "2h"]);
    shop.send_lines("jobs", (0..11).map(|number| json!({"body": number})));
    let (handler, worker) = shop.handler(&[]);
    for head in ["200 OK", "404 No", "404 No", "401 No", "401 No"].repeat(2) {
        handler.next().answer(head, "");
    }
    let fifth = handler.next();
    assert!(!worker.log().contains("pausing"));
    fifth.answer("401 No\r\nRetry-After: 0", "");
    handler.next().answer("401 No\r\nRetry-After: 0", "");
    let _third_attempt = handler.next();
    assert_eq!(worker.log().matches("pausing").count(), 1, "a retry pauses nothing");
}

#[test]
fn requests_that_break_together_cost_no_attempt_and_then_run_alone() {
    for last_words in ["", "HTTP/1.1 502 Bad Gateway\r\n\r\n"] {
        let shop = Shop::open(&["--retry-max-times", "0", "--results", "on"]);
        for key in ["a", "poison", "b"] {
            shop.submit(key, &[]).ok();
        }
        let (handler, _worker) = shop.handler(&["--concurrency", "3"]);
        let running = [handler.next(), handler.next(), handler.next()];
        handler.assert_idle();
        running.into_iter().for_each(|request| request.close_after(last_words));
        for _ in 0..3 {
            let request = handler.next();
            handler.assert_idle();
            if request.body == "poison" {
                request.close_after(last_words);
            } else {
                request.answer("200 OK", "");
            }
        }
        for (key, state) in [("a", "succeeded"), ("poison", "failed"), ("b", "succeeded")] {
            assert_eq!(shop.until_state(key, state)["attempts"], 1);
        }
    }
}

#[test]
fn answers_of_502_hold_up_no_good_job() {
    for concurrency in ["1", "2"] {
        let shop = Shop::open(&["--retry-delays", "2h"]);
        shop.send_lines("jobs", (0..20).map(|_number| json!({"body": "bad"})));
        shop.send(&["good"]);
        let (handler, worker) = shop.handler(&["--concurrency", concurrency]);
        while let request = handler.next()
            && request.body == "bad"
        {
            request.answer("502 Source Is Down", "");
            assert!(!worker.log().contains("pausing"));
        }
    }
}

#[test]
fn answers_of_502_hold_up_no_early_retry() {
    let shop = Shop::open(&["--retry-max-times", "3", "--retry-delays", "1s,2h"]);
    shop.send_lines("jobs", (0..20).map(|_number| json!({"body": "bad"})));
    let (handler, _worker) = shop.handler(&[]);
    let mut retries = 0;
    // Spaced out, these retries would take over seven minutes.
    let began = std::time::Instant::now();
    while retries < 20 {
        let request = handler.next();
        retries += usize::from(request.headers["Waybill-Attempt"] == "2");
        request.answer("502 Source Is Down", "");
        assert!(began.elapsed().as_secs() < 120, "only {retries} retries have begun");
    }
}

#[test]
fn a_proxy_without_its_application_spares_the_retries_of_the_backlog() {
    let shop = Shop::open(&["--retry-max-times", "1", "--retry-delays", "1s"]);
    shop.send_lines("jobs", (0..20).map(|number| json!({"body": number.to_string()})));
    let began = std::time::Instant::now();
    let (handler, worker) = shop.handler(&[]);
    let mut failed_for_good = BTreeSet::new();
    let mut spaced_retries = 0;
    while spaced_retries < 3 {
        let is_in_doubt = worker.log().contains("spacing out retries");
        let request = handler.next();
        if request.headers["Waybill-Attempt"] == "2" {
            failed_for_good.insert(request.body.clone());
            spaced_retries += usize::from(is_in_doubt);
        }
        request.answer("502 Bad Gateway", "");
    }
    assert!(began.elapsed().as_secs() >= 3, "gaps of 1 s and 2 s");
    for _ in failed_for_good.len()..20 {
        let request = handler.next();
        assert!(!failed_for_good.contains(&request.body));
        request.answer("200 OK", "");
    }
}

#[test]
fn without_retries_a_502_pauses_the_worker() {
    let shop = Shop::open(&["--retry-max-times", "0"]);
    shop.send(&["a"]);
    let (handler, worker) = shop.handler(&[]);
    handler.next().answer("502 Bad Gateway", "");
    worker.until_logged("a proxy cannot reach the application, pausing");
}

#[test]
fn an_application_that_is_not_ready_gets_no_job() {
    let shop = Shop::open(&["--retry-max-times", "0"]);
    shop.send(&["a"]);
    let (handler, _worker) = shop.handler(&["--ready-path", "/ready"]);
    // It starts, and is away again when the job has been received.
    for head in ["503 Loading", "200 OK", "502 Away", "200 OK", "200 OK"] {
        let probe = handler.next();
        assert_eq!(probe.line, "GET /ready HTTP/1.1");
        probe.answer(head, "");
    }
    assert_eq!(handler.next().headers["Waybill-Attempt"], "1");
}

#[test]
fn a_checkpoint_that_the_server_refuses_arrives_in_parts() {
    let shop = Shop::open(&[]);
    shop.send(&["a"]);
    let (handler, _worker) = shop.handler(&[]);
    let (mut request, checkpoint) = (handler.next(), "文".repeat(2_730));
    shop.store_checkpoint(&request, &checkpoint);
    for (attempt, refusal) in [("2", "400 Too Large"), ("3", "431 Too Large")] {
        request.answer("500 Later\r\nRetry-After: 0", "");
        let whole = handler.next();
        assert_eq!(whole.headers["Waybill-Checkpoint"], "%E6%96%87".repeat(2_730));
        whole.answer(refusal, "");
        request = handler.next();
        let headers = &request.headers;
        assert_eq!(headers["Waybill-Attempt"], attempt);
        assert!(headers.values().all(|value| value.len() <= 4_000));
        let parts = [1, 2, 3].map(|it| &*headers[&format!("Waybill-Checkpoint-Base64-{it}")]);
        assert_eq!(BASE64_STANDARD.decode(parts.concat()).expect("Base64"), checkpoint.as_bytes());
    }
}

#[test]
fn the_late_answer_to_a_request_that_is_kept_open_counts() {
    let shop = Shop::open(&["--job-timeout", "1s", "--retry-delays", "2h", "--results", "on"]);
    shop.submit("late", &[]).ok();
    let (handler, worker) = shop.handler(&["--keep-open"]);
    let request = handler.next();
    until("the stop", || worker.log().contains("waiting for the handler"));
    request.answer("200 OK", "");
    shop.until_state("late", "succeeded");
}

#[test]
fn retries_that_a_proxy_fails_together_at_once_are_isolated() {
    let shop = Shop::open(&["--retry-max-times", "1", "--retry-delays", "1s", "--results", "on"]);
    for key in ["a", "b"] {
        shop.submit(key, &[]).ok();
    }
    let (handler, _worker) = shop.handler(&["--concurrency", "2"]);
    for head in ["500 Failed", "502 Bad Gateway"] {
        [handler.next(), handler.next()].into_iter().for_each(|it| it.answer(head, ""));
    }
    for _ in 0..2 {
        handler.next().answer("200 OK", "");
    }
    shop.until_state("a", "succeeded");
}

#[test]
fn a_job_that_hangs_until_its_timeout_stops_no_other() {
    for retries in ["0", "1"] {
        let shop = Shop::open(&[
            "--job-timeout",
            "1s",
            "--retry-delays",
            "2h",
            "--retry-max-times",
            retries,
        ]);
        shop.send(&["hung", "next"]);
        let (handler, _worker) = shop.handler(&[]);
        let _hung = handler.next();
        assert_eq!(handler.next().body, "next");
    }
}

#[test]
fn the_attempts_of_a_hung_job_keep_only_one_slot() {
    let shop = Shop::open(&["--job-timeout", "1s", "--retry-delays", "1s"]);
    shop.send(&["hung"]);
    let (handler, _worker) = shop.handler(&["--keep-open", "--concurrency", "2"]);
    let _more_than_its_slots = [handler.next(), handler.next(), handler.next()];
}

#[test]
fn jobs_that_time_out_in_a_blocked_server_wait_for_it_and_then_run_alone() {
    let retries = ["--retry-max-times", "1", "--retry-delays", "1s"];
    let shop = Shop::open(&[&["--job-timeout", "3s"][..], &retries].concat());
    shop.send(&["a", "b"]);
    let (handler, worker) = shop.handler(&["--concurrency", "3"]);
    let blocked = handler.event_loop.write();
    let _first_attempts = [handler.next(), handler.next()];
    until("both have stopped", || worker.log().matches("job failed").count() == 2);
    worker.until_logged("does not react");
    shop.waybill.admin(&["group", "update", "workers", "--job-timeout", "1h"]).ok();
    handler.assert_idle();
    drop(blocked);
    for _ in 0..2 {
        let request = handler.next();
        assert_eq!(request.headers["Waybill-Attempt"], "2");
        handler.assert_idle();
        request.answer("200 OK", "");
    }
}

#[test]
fn a_server_that_ignores_every_hang_up_does_not_count_as_blocked() {
    let shop = Shop::open(&["--job-timeout", "1s", "--retry-delays", "2h"]);
    shop.send(&["hung", "next"]);
    let handler = Handler::at("127.0.0.1:0");
    let _closes_none = handler.event_loop.write();
    let address = handler.url.split('/').nth(2).expect("an address");
    let _first = TcpStream::connect(address).expect("a connection");
    let _worker = shop.worker(&["--url", &handler.url]);
    let _hung = handler.next();
    assert_eq!(handler.next().body, "next");
}
