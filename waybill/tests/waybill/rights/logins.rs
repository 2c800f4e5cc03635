//! Strict logins slow guesses in every form, and a client with one wrong key slows only itself.

use std::io::{Read, Write};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use waybill_net::remoting::Transport;
use waybill_ops::access::authorization;
use waybill_ops::access::remoting::Credentials;
use waybill_protocol::remoting::codes::request::GET_MAX_OFFSET;

use super::managed::{admits, connect, route_status};
use super::rig::{Guarded, command};

/// Far more than the allowance, even if a slow machine earns further attempts meanwhile.
const TRIES: usize = 40;
const STRICT: &str = "strictLoginsEnabled: true\n";

fn basic(user: &str, key: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{key}")))
}

/// Sends a message over a new connection, and returns the response.
fn send(rig: &Guarded, preamble: &str, login: &str) -> String {
    let headers = format!("Authorization: {login}\r\nx-mq-date-time: now\r\nContent-Length: 1");
    let request =
        format!("{preamble}POST /v1/topics/t/messages/raw HTTP/1.0\r\n{headers}\r\n\r\nx");
    let mut socket = std::net::TcpStream::connect(&rig.waybill.endpoint).unwrap();
    socket.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    // A rejection may reset the connection after its last byte.
    let _reset = socket.read_to_string(&mut response);
    response
}

fn status(rig: &Guarded, preamble: &str, login: &str) -> u16 {
    send(rig, preamble, login)[9..12].parse().unwrap()
}

#[tokio::test]
async fn guesses_over_http_are_slowed_in_each_form_but_repeats_lock_nobody_out() {
    let rig = Guarded::with_configs("{}", STRICT).await.with_topic("t");
    for _ in 0..TRIES {
        assert_ne!(status(&rig, "", &basic("team", "old")), 200);
        assert_eq!(status(&rig, "", &basic("team", "s")), 200);
        rig.browser("team:old").get("/");
    }
    rig.browser("team").get("/").status(200);
    let guesses = || (1..TRIES).map(|number| number.to_string());
    assert!(guesses().any(|key| status(&rig, "", &basic("no-pub", &key)) == 429));
    assert!(guesses().any(|key| status(&rig, "", &authorization("no-sub", &key, "now")) == 429));
    assert!(guesses().any(|key| {
        let preamble = format!("PROXY TCP4 127.0.1.{key} 127.0.0.1 4000 8081\r\n");
        status(&rig, &preamble, &basic("no-group", &key)) == 429
    }));
}

#[tokio::test]
async fn a_connection_with_wrong_signatures_is_slowed_and_its_neighbours_are_not() {
    let rig = Guarded::with_configs("{}", STRICT).await;
    for (port, user) in rig.ports.iter().zip(["team", "no-admin"]) {
        for number in 0.. {
            assert!(number < TRIES, "{port} slows no guess");
            let mut request = command(GET_MAX_OFFSET, &format!("queueId={number}"));
            Credentials::new(user, "old").sign(&mut request);
            let answer = rig.transport.call(port, request, Duration::from_secs(60)).await.unwrap();
            if answer.remark.unwrap().contains("too often") {
                break;
            }
        }
        assert!(admits(port, (user, "s")).await);
    }
    let guesser = connect(&rig.waybill).await;
    for key in 0.. {
        assert!(key < TRIES, "gRPC slows no guess");
        let status = route_status(&guesser, ("team", &format!("{key}")), "t").await;
        if status.message.contains("too often") {
            break;
        }
    }
    let fresh = route_status(&connect(&rig.waybill).await, ("team", "s"), "t").await;
    assert!(!fresh.message.contains("wrong"), "{fresh:?}");
}

#[tokio::test]
async fn by_default_the_guesses_of_a_neighbour_stop_no_right_key() {
    let rig = Guarded::start().await.with_topic("t");
    let via = |client: u8| format!("PROXY TCP4 127.0.1.{client} 127.0.0.1 4000 8081\r\n");
    assert!((0..TRIES).any(|key| status(&rig, &via(1), &basic("team", &key.to_string())) == 429));
    assert_eq!(status(&rig, &via(2), &basic("team", "s")), 200);
    for key in (0..TRIES).map(|number| number.to_string()) {
        assert_eq!(status(&rig, "", &authorization("team", &key, "now")), 401);
        assert_eq!(status(&rig, "", &authorization("team", "s", "now")), 200);
        assert_eq!(status(&rig, "", &basic("team", "s")), 200);
        assert_ne!(status(&rig, "", &basic("team", "old")), 200);
    }
}
