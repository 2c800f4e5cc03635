//! All gRPC services of a sidecar, ready to be served.

use std::time::Duration;

use tonic::transport::{Server, server::Router};
use tonic_health::server::HealthReporter;
use waybill_protocol::grpc::{
    FILE_DESCRIPTOR_SET, v2::messaging_service_server::MessagingServiceServer,
};

use super::Messaging;
use crate::config::Config;
use crate::limits;

/// The time a client has to answer an HTTP/2 ping.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// The name of the messaging service in health checks.
pub const SERVICE: &str = "apache.rocketmq.v2.MessagingService";

/// The result of [`router`].
pub struct GrpcServices {
    /// Serves connections.
    pub router: Router,
    /// Sets the health status, which starts as "serving".
    pub health: HealthReporter,
}

/// Builds the messaging, health and reflection services. Tools still need reflection v1alpha too.
///
/// # Errors
/// The built-in descriptors cannot be decoded.
pub async fn router(
    messaging: Messaging,
    config: &Config,
) -> Result<GrpcServices, tonic_reflection::server::Error> {
    let number = |value: i64| usize::try_from(value).unwrap_or_default();
    let inbound = number(config.grpc_max_inbound_message_size);
    let messaging = MessagingServiceServer::new(messaging)
        .max_decoding_message_size(inbound)
        // The size of a pop already bounds responses, so no further limit is needed.
        .max_encoding_message_size(usize::MAX);
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_service_status(SERVICE, tonic_health::ServingStatus::Serving).await;
    let calls = config.grpc_max_concurrent_calls_per_connection;
    let router = Server::builder()
        .max_concurrent_streams(u32::try_from(calls).ok())
        // After a stall of this process, all calls that clients cancelled meanwhile arrive at once.
        .http2_max_pending_accept_reset_streams(Some(number(calls)))
        .initial_stream_window_size(limits::HTTP2_STREAM_WINDOW)
        .initial_connection_window_size(limits::HTTP2_CONNECTION_WINDOW)
        .http2_max_header_list_size(limits::HTTP2_HEADER_BYTES)
        .http2_keepalive_interval(
            u64::try_from(config.grpc_client_idle_time_ms).ok().map(Duration::from_millis),
        )
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
        .add_service(messaging)
        .add_service(health_service)
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?);
    Ok(GrpcServices { router, health })
}

fn reflection() -> tonic_reflection::server::Builder<'static> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .with_service_name(SERVICE)
        .with_service_name("grpc.health.v1.Health")
}
