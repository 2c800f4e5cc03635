//! The habits of Go's push consumer, for which other clients do not pay.

use waybill_protocol::grpc::v2::{self, ClientType, Code};

use super::threads::cancel_first_job;
use super::{BrokerRig, Client, Grpc, announce, poll_request, receive, resource, seconds, signed};

fn in_language<Q>(language: &str, mut request: tonic::Request<Q>) -> tonic::Request<Q> {
    request.metadata_mut().insert("x-mq-language", language.parse().unwrap());
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn only_gos_push_consumer_gets_ordered_messages_one_by_one() {
    for (language, is_ordered, expected) in [("GO", true, 1), ("GO", false, 5), ("JAVA", true, 5)] {
        let rig = BrokerRig::with_slots("a", "unlimited").await;
        rig.group("g", |group| group.consume_message_orderly = is_ordered).await;
        rig.fill("t", 5).await;
        let sidecar = rig.sidecar("s", "").await;
        let client = Client::new(&sidecar.endpoint, "c", "g").await;
        let request = in_language(language, poll_request(&client, "t", "a"));
        let batch = receive(client.again(), request).await;
        assert_eq!(batch.len(), expected, "{language}, ordered: {is_ordered}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_gos_push_consumer_gets_ok_for_the_nack_of_an_ended_job() {
    let rig = BrokerRig::with_slots("a", "auto").await;
    rig.fill("t", 1).await;
    let sidecar = rig.sidecar("s", "").await;
    let mut client = Client::new(&sidecar.endpoint, "push", "g").await;
    let handle = client.receive(1).await.remove(0);
    let mut grpc: Grpc = client.again();
    let _telemetry = announce(&mut grpc, "simple", "g", ClientType::SimpleConsumer).await;
    cancel_first_job(&rig).await;
    for (language, id, expected) in [
        ("GO", "push", Code::Ok),
        ("JAVA", "push", Code::InvalidReceiptHandle),
        ("GO", "simple", Code::InvalidReceiptHandle),
    ] {
        let change = v2::ChangeInvisibleDurationRequest {
            group: resource("g"),
            topic: resource("t"),
            receipt_handle: handle.clone(),
            invisible_duration: seconds(5),
            ..Default::default()
        };
        let answer =
            grpc.change_invisible_duration(in_language(language, signed(id, change))).await;
        let answer = answer.unwrap().into_inner();
        assert_eq!(answer.status.unwrap().code(), expected, "{language} {id}");
        assert_eq!(answer.receipt_handle, handle);
    }
}
