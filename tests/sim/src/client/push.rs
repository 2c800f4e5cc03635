//! The single calls of a push consumer in the group of a [cluster](crate::cluster).

use tokio::task::JoinSet;
use tonic::Streaming;
use waybill_protocol::grpc::v2::{self, Code};

use super::{Client, duration, resource, settings};
use crate::cluster::{GROUP, TENANTS};

impl Client {
    /// Opens the telemetry stream. Dropping the result closes it.
    pub(crate) async fn subscribe(&self, topics: &[&str], is_lite: bool) -> Option<JoinSet<()>> {
        if !is_lite {
            return self.open(settings(GROUP, topics, v2::ClientType::PushConsumer)).await;
        }
        let telemetry = self.open(settings(GROUP, topics, v2::ClientType::LitePushConsumer)).await;
        let change = self.request(v2::SyncLiteSubscriptionRequest {
            action: v2::LiteSubscriptionAction::PartialAdd.into(),
            topic: Some(resource(topics[0])),
            group: Some(resource(GROUP)),
            lite_topic_set: (0..TENANTS).map(|tenant| tenant.to_string()).collect(),
            ..Default::default()
        });
        let status = self.rpc().sync_lite_subscription(change).await.ok()?.into_inner().status?;
        telemetry.filter(|_| status.code() == Code::Ok)
    }

    pub(crate) async fn poll(
        &self,
        topic: &str,
        batch_size: i32,
        poll_ms: i64,
    ) -> Option<Streaming<v2::ReceiveMessageResponse>> {
        let topic = Some(resource(topic));
        let request = self.request(v2::ReceiveMessageRequest {
            group: Some(resource(GROUP)),
            message_queue: Some(v2::MessageQueue { topic, ..Default::default() }),
            batch_size,
            auto_renew: true,
            long_polling_timeout: Some(duration(poll_ms)),
            ..Default::default()
        });
        Some(self.rpc().receive_message(request).await.ok()?.into_inner())
    }

    /// Acknowledges a delivery, or fails it if there is a delay for its retry.
    pub(crate) async fn settle(
        &self,
        topic: &str,
        system: &v2::SystemProperties,
        retry_ms: Option<i64>,
    ) -> Option<Code> {
        let group = Some(resource(GROUP));
        let topic = Some(resource(topic));
        let receipt_handle = system.receipt_handle().to_owned();
        let mut rpc = self.rpc();
        let status = if let Some(retry_ms) = retry_ms {
            let invisible_duration = Some(duration(retry_ms));
            let nack = v2::ChangeInvisibleDurationRequest {
                group,
                topic,
                receipt_handle,
                invisible_duration,
                ..Default::default()
            };
            rpc.change_invisible_duration(self.request(nack)).await.ok()?.into_inner().status
        } else {
            let entries = vec![v2::AckMessageEntry { receipt_handle, ..Default::default() }];
            let ack = v2::AckMessageRequest { group, topic, entries };
            rpc.ack_message(self.request(ack)).await.ok()?.into_inner().status
        };
        Some(status?.code())
    }
}
