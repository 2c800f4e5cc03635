//! The wait for a broker follows its disk.

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use waybill_net::remoting::{PatientTransport, Transport as _};
use waybill_protocol::internal::EXTRA_WAIT_MS;
use waybill_protocol::remoting::{
    Command,
    codes::{own, request},
};
use waybill_sidecar::backend::{BackendError, MessageService, TransportError};

use super::scripted::{Scripted, ok, route, service, two_brokers};
use super::service::{send_request, sent};

/// The time of a write, and the extra wait that the broker asks for, in milliseconds.
type Disk = Arc<Mutex<(u64, Option<u32>)>>;

fn broker(disk: &Disk) -> Arc<Scripted> {
    let disk = Arc::clone(disk);
    Scripted::waiting(move |_, command| {
        let (write_ms, extra_wait_ms) = *disk.lock();
        async move {
            let mut answer = match command.code {
                request::GET_ROUTEINFO_BY_TOPIC => return route(&["a"], 1),
                request::SEND_MESSAGE_V2 | own::SEND_ONCE => {
                    sleep(Duration::from_millis(write_ms)).await;
                    sent(1)
                }
                _ => ok(),
            };
            extra_wait_ms.inspect(|ms| answer.ext.set_number(EXTRA_WAIT_MS, *ms));
            Ok(answer)
        }
        .boxed()
    })
}

/// Returns the seconds after which a send has succeeded, or timed out.
async fn send(service: &MessageService) -> Result<u64, u64> {
    sleep(Duration::from_millis(100)).await;
    let began = Instant::now();
    let result = service.send(send_request(1)).await;
    assert!(matches!(result, Ok(_) | Err(BackendError::Timeout)), "{result:?}");
    let seconds = began.elapsed().as_secs();
    result.map(|_| seconds).map_err(|_| seconds)
}

#[tokio::test(start_paused = true)]
async fn a_repeat_waits_for_a_slow_disk_within_a_bound_and_until_it_is_quick_again() {
    let disk = Disk::new(Mutex::new((5_000, Some(u32::MAX))));
    let service = service(broker(&disk), |_| {}).service;
    assert_eq!([send(&service).await, send(&service).await], [Err(2), Ok(5)]);
    disk.lock().0 = 60_000;
    assert_eq!(send(&service).await, Err(9));
    *disk.lock() = (0, None);
    assert_eq!(send(&service).await, Ok(0));
    disk.lock().0 = 60_000;
    assert_eq!([send(&service).await, send(&service).await], [Err(2), Err(2)]);
}

#[tokio::test(start_paused = true)]
async fn a_configured_timeout_is_exact() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("sidecar.yaml");
    for (line, expected) in [
        ("backendRequestTimeoutMillis: 2001", Err(2)),
        ("backendRequestTimeoutMillis: 2000", Err(2)),
        ("", Ok(5)),
    ] {
        std::fs::write(&file, format!("namesrvAddr: ns:9876\n{line}\n")).expect("a file");
        let config = waybill_ops::config::read(&file).expect("a valid file");
        let disk = Disk::new(Mutex::new((1_000, Some(10_000))));
        let service = service(broker(&disk), |it| *it = config).service;
        assert_eq!(send(&service).await, Ok(1));
        disk.lock().0 = 5_000;
        assert_eq!(send(&service).await, expected, "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_send_with_once_gets_the_extra_wait_for_two_writes() {
    for (extra_wait_ms, seconds) in [(2_000, 6), (u32::MAX, 16)] {
        let disk = Disk::new(Mutex::new((60_000, Some(extra_wait_ms))));
        let transport = PatientTransport::new(broker(&disk), || true);
        let call = |code| transport.call("a", Command::request(code), Duration::from_secs(2));
        call(request::HEART_BEAT).await.expect("an answer");
        let began = Instant::now();
        assert!(matches!(call(own::SEND_ONCE).await, Err(TransportError::Timeout)));
        assert_eq!(began.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn sends_avoid_a_struggling_broker_while_another_takes_them() {
    for (extra_wait_ms, is_b_up, expected) in
        [(0_u32, true, 0), (4_000, true, 0), (2_000, true, 4), (4_000, false, 8)]
    {
        let transport = two_brokers(move |address, _| {
            let mut answer = sent(1);
            if address.starts_with('a') {
                answer.ext.set_number(EXTRA_WAIT_MS, extra_wait_ms);
            } else if !is_b_up {
                return Err(TransportError::Unreachable("down".into()));
            }
            Ok(answer)
        });
        let (service, mut brokers) = (service(transport, |_| {}).service, Vec::new());
        for _ in 0..16 {
            brokers.push(service.send(send_request(1)).await.expect("stored").broker_name);
        }
        assert_eq!(brokers[8..].iter().filter(|it| *it == "a").count(), expected, "{brokers:?}");
    }
}
