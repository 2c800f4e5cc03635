//! A JobQueue with a home concerns only that broker.

use tokio::net::TcpListener;
use waybill_admin::drain;

use super::*;

async fn three_brokers() -> Vec<TestBroker> {
    let mut listeners = Vec::new();
    for _number in 0..3 {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let addresses = listeners.iter().map(|listener| listener.local_addr().unwrap().to_string());
    let cluster = Vec::from_iter(addresses).join(";");
    let start = |(number, listener): (usize, TcpListener)| {
        TestBroker::listening(listener, &format!("broker-{number}"), |config| {
            config.cluster_brokers.clone_from(&cluster);
            config.job_queue_home = "auto".to_owned();
            config.disk_max_used_space_ratio = 100;
        })
    };
    listeners.into_iter().enumerate().map(start).collect()
}

fn holders(brokers: &[TestBroker]) -> Vec<usize> {
    let has_part = |number: &usize| {
        brokers[*number].topic(NAME).is_some() || brokers[*number].group(NAME).is_some()
    };
    (0..brokers.len()).filter(has_part).collect()
}

/// Reconciles until the JobQueue is ready at this home.
async fn await_home(rig: &Rig, spec: &Value, home: &str) {
    let expected = (Reason::Applied, format!("the job queue has its home at {home}"));
    let mut reported = apply(rig, spec.clone()).await;
    for _try in 0..600 {
        if reported == expected {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        reported = apply(rig, spec.clone()).await;
    }
    assert_eq!(reported, expected);
    let queue: JobQueue = rig.api.typed(QUEUES, NAME);
    assert_eq!(queue.status.unwrap().home.as_deref(), Some(home));
}

#[tokio::test]
async fn a_queue_lives_at_its_home_and_moves_with_the_field() {
    let brokers = three_brokers().await;
    let rig = Rig::new(brokers.iter().map(|broker| broker.address.as_str()));
    await_home(&rig, &json!({ "retries": 2 }), "broker-0").await;
    assert_eq!(holders(&brokers), [0]);

    let spec = json!({ "retries": 2, "home": "broker-1" });
    await_home(&rig, &spec, "broker-1").await;
    assert_eq!(holders(&brokers), [1]);
    // A scale-down waits for a home even if that has no jobs.
    for (number, broker) in brokers.iter().enumerate() {
        let request = drain::report(true);
        let answer = broker.broker.handle_boxed(&Peer::local(), request.command()).await;
        assert_eq!(request.read(answer.unwrap()).unwrap().is_nothing(), number != 1);
    }

    let gone = unused_address();
    rig.addresses.lock()[2] = gone;
    await_home(&rig, &json!({ "retries": 3, "home": "broker-1" }), "broker-1").await;
    assert_eq!(brokers[1].group(NAME).unwrap().retry_max_times, 3);

    let (reason, message) = apply(&rig, json!({ "retries": 3, "home": "broker-7" })).await;
    assert_eq!(reason, Reason::BrokerRefused, "{message}");
    assert_eq!(holders(&brokers), [1]);
}
