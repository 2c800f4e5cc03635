//! Reports, status and cancellation through sidecars: other connections, brokers and users.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use waybill_ops::access::authorization;
use waybill_protocol::group_settings::{DELIVERY_TOKEN, RESULTS, SLOTS};
use waybill_protocol::grpc::v2::{self, receive_message_response::Content};
use waybill_protocol::job::{
    CHECKPOINT, DELIVERY, JobName, JobOutcome, JobState, JobStatus, Report,
};
use waybill_sidecar::backend::BackendError;
use waybill_sidecar::messaging::{Caller, Messaging, Problem, StatusOptions, Subscription};

use super::client::Client;
use super::rig::{BrokerRig, Sidecar};
use crate::support::PATIENCE;
use crate::support::client::{resource, seconds, signed};

const G: Subscription<'static> = Subscription { group: "g", topic: "t" };
const USERS: &str = "users:
- {accessKey: sender, secretKey: s, permissions: [{topic: t, actions: [PUB]}]}
- {accessKey: caller, secretKey: s,
   permissions: [{topic: t, actions: [PUB]}, {topic: '%RESULT%g', actions: [SUB]}]}
- {accessKey: worker, secretKey: s, permissions: [{topic: t, actions: [SUB]}, {group: g}]}
- {accessKey: stranger, secretKey: s, permissions: [{topic: u, actions: [SUB]}, {group: h}]}
";

/// A push consumer with one slot and the job M0, and another sidecar that has users.
struct Rig {
    broker: BrokerRig,
    client: Client,
    guarded: Sidecar,
    _open: Sidecar,
}

struct Job {
    handle: String,
    properties: HashMap<String, String>,
}

fn user(core: &Messaging, name: &str) -> Caller {
    let date = "20260101T000000Z";
    let identity = core
        .authenticate(&Default::default(), Some(&authorization(name, "s", date)), Some(date))
        .unwrap();
    Caller::new(name, identity, Arc::default()).unwrap()
}

impl Rig {
    async fn start() -> Self {
        let broker = BrokerRig::start().await;
        let settings = [(RESULTS.key, "true"), (DELIVERY_TOKEN.key, "true"), (SLOTS.key, "1")];
        let attributes = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
        broker.group("g", |group| group.attributes.extend(attributes)).await;
        let file = broker.dir.path().join("users.yaml");
        std::fs::write(&file, USERS).unwrap();
        let lines = "authenticationEnabled: true\nauthorizationEnabled: true\nusersFilePath";
        let guarded = broker.sidecar("guarded", &format!("{lines}: {}\n", file.display())).await;
        let open = broker.sidecar("open", "").await;
        let mut client = Client::new(&open.endpoint, "c", "g").await;
        client.send(1).await;
        Self { broker, client, guarded, _open: open }
    }

    async fn receive(&self) -> Job {
        let answer = self.client.again().receive_message(self.client.receive_request(1)).await;
        let mut stream = answer.unwrap().into_inner();
        let mut job = None;
        while let Some(part) = stream.message().await.unwrap() {
            if let Some(Content::Message(message)) = part.content {
                let handle = message.system_properties.unwrap().receipt_handle.unwrap();
                job = Some(Job { handle, properties: message.user_properties });
            }
        }
        job.expect("a job")
    }

    async fn report(&self, name: &str, job: &Job, report: Report) -> Result<(), Problem> {
        let core = &self.guarded.messaging;
        let reports = vec![(job.properties[DELIVERY].parse().unwrap(), report.into())];
        core.report(&user(core, name), reports).await?.remove(0).map(drop)
    }

    async fn status(&self, name: &str, wait: Duration) -> Result<JobStatus, Problem> {
        let core = &self.guarded.messaging;
        let options = StatusOptions { wait, with_message: false };
        Ok(core.job_status(&user(core, name), G, JobName::Id("M0"), options).await?.status)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unmodified_client_reports_through_another_sidecar() {
    let mut rig = Rig::start().await;
    let job = rig.receive().await;
    let snooze = JobOutcome::Snooze { delay_ms: Some(0) };
    let report = Report { checkpoint: Some("half".into()), ..snooze.into() };
    rig.report("worker", &job, report).await.unwrap();
    assert_eq!(rig.client.ack(&job.handle).await, Some(v2::Code::Ok));
    let job = rig.receive().await;
    assert_eq!(job.properties[CHECKPOINT], "half");
    let success = Report { result: Some("42".into()), ..JobOutcome::Succeed.into() };
    let (end, _) =
        tokio::join!(rig.status("caller", PATIENCE), rig.report("worker", &job, success));
    let end = end.unwrap();
    assert_eq!((end.state, end.attempts, end.result), (JobState::Succeeded, 1, Some("42".into())));
    let nack = v2::ChangeInvisibleDurationRequest {
        group: resource("g"),
        topic: resource("t"),
        receipt_handle: job.handle,
        invisible_duration: seconds(1),
        ..Default::default()
    };
    let answer = rig.client.again().change_invisible_duration(signed("c", nack)).await.unwrap();
    assert_eq!(answer.into_inner().status.unwrap().code(), v2::Code::Ok);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_user_sees_and_does_what_their_rights_allow() {
    let rig = Rig::start().await;
    let (job, core) = (rig.receive().await, &rig.guarded.messaging);
    let report = Report { checkpoint: Some("half".into()), ..Report::default() };
    let cancel = async |name| core.cancel_job(&user(core, name), G, JobName::Id("M0")).await;
    for name in ["sender", "caller", "stranger"] {
        assert!(matches!(rig.report(name, &job, report.clone()).await, Err(Problem::Access(_))));
        assert!(matches!(cancel(name).await, Err(Problem::Access(_))));
    }
    rig.report("worker", &job, report.clone()).await.unwrap();
    for (name, sees) in [("sender", false), ("caller", true), ("worker", true)] {
        let JobStatus { state, worker, checkpoint, .. } =
            rig.status(name, Duration::ZERO).await.unwrap();
        assert_eq!(
            (state, worker.is_some(), checkpoint.is_some()),
            (JobState::Running, sees, sees)
        );
    }
    let ask = async |name, with_message| {
        let options = StatusOptions { with_message, ..StatusOptions::default() };
        core.job_status(&user(core, name), G, JobName::Id("M0"), options).await
    };
    assert_eq!(ask("sender", false).await.unwrap().history[0].worker, None);
    assert!(matches!(ask("caller", true).await, Err(Problem::Access(_))));
    assert!(ask("worker", true).await.unwrap().stored_message.is_some());
    assert!(matches!(rig.status("stranger", PATIENCE).await, Err(Problem::Access(_))));
    for before in [JobState::Running, JobState::Cancelled] {
        assert_eq!(cancel("worker").await.unwrap().status.state, before);
    }
    assert!(
        rig.report("worker", &job, report).await.unwrap_err().to_string().contains("cancelled")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn not_found_needs_the_word_of_every_broker() {
    let mut rig = Rig::start().await;
    // Bound but not listening, so that it refuses connections and nobody else gets the port.
    let silent = tokio::net::TcpSocket::new_v4().unwrap();
    silent.bind(([127, 0, 0, 1], 0).into()).unwrap();
    rig.broker.address = format!("{};{}", rig.broker.address, silent.local_addr().unwrap());
    let partial = rig.broker.sidecar("partial", "").await;
    let ask = async |core: &Messaging, id| {
        core.job_status(&user(core, "sender"), G, JobName::Id(id), StatusOptions::default()).await
    };
    let denied = ask(&rig.guarded.messaging, "typo").await;
    assert!(matches!(denied, Err(Problem::Backend(BackendError::MessageNotFound(_)))));
    assert!(ask(&partial.messaging, "typo").await.unwrap_err().to_string().contains("cannot tell"));
    assert_eq!(ask(&partial.messaging, "M0").await.unwrap().status.state, JobState::Waiting);
}
