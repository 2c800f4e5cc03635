//! Proxy: shared sidecars, and the template for injected sidecars.

use std::collections::BTreeMap;

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{
    Broker, BrokerRef, Condition, HasConditions, ImagePullPolicy, PodOverrides, PodState, Resources,
};

/// Sidecars shared by clients, and the template for sidecars injected into pods.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "waybill.dev",
    version = "v1alpha1",
    kind = "Proxy",
    plural = "proxies",
    shortname = "wproxy",
    category = "waybill",
    namespaced,
    status = "ProxyStatus",
    derive = "PartialEq",
    doc = "Sidecars shared by clients, and the template for sidecars injected into pods.",
    validation = Rule::new("self.metadata.name.matches('^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$')")
        .message("the name is 1 to 40 letters, digits and '-', and begins with a letter: it is used in a Service name"),
    scale(
        spec_replicas_path = ".spec.replicas",
        status_replicas_path = ".status.replicas",
        label_selector_path = ".status.selector"
    ),
    printcolumn(name = "Broker", type_ = "string", json_path = ".spec.brokerRef.name"),
    printcolumn(name = "Replicas", type_ = "integer", json_path = ".spec.replicas"),
    printcolumn(name = "Pods Ready", type_ = "integer", json_path = ".status.readyReplicas"),
    printcolumn(name = "Injected", type_ = "integer", json_path = ".status.injected.count"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].reason"),
    printcolumn(name = "Degraded", type_ = "string", json_path = ".status.conditions[?(@.type=='Degraded')].status"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.brokerRef) != has(self.nameServers)")
    .message("set either brokerRef or nameServers, and not both"))]
pub struct ProxySpec {
    /// Number of proxies; 0 to use only injected sidecars. Ignored with `autoscaling`.
    #[serde(default = "replicas")]
    #[schemars(range(min = 0, max = 500))]
    pub replicas: i32,
    /// Image of the proxies and injected sidecars. Defaults to the operator's --sidecar-image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub image: Option<String>,
    /// Image pull policy. Defaults to the operator's --image-pull-policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_pull_policy: Option<ImagePullPolicy>,
    /// The Broker that the sidecars connect to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broker_ref: Option<BrokerRef>,
    /// Apache RocketMQ name servers, or brokers outside this cluster, each as host:port. Sidecars
    /// query all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 32),
        inner(length(max = 255), regex(pattern = r"^[^\s;,]+:[0-9]{1,5}$"))
    )]
    pub name_servers: Option<Vec<String>>,
    /// The Service that clients connect to.
    #[serde(default)]
    pub service: ProxyService,
    /// Scales the proxies by CPU usage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscaling: Option<Autoscaling>,
    /// Lease renewal for messages that push consumers are working on.
    #[serde(default)]
    pub renewal: Renewal,
    /// Batching of acknowledgements and lease extensions in broker requests.
    #[serde(default)]
    pub batch: Batch,
    /// How a proxy shuts down.
    #[serde(default)]
    pub shutdown: Shutdown,
    /// Additional keys from docs/configuration-sidecar.md. The operator rejects unknown keys,
    /// values out of range, and keys that it manages or that have their own field; the conditions
    /// name the key.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    #[schemars(schema_with = "super::schema::any_object")]
    pub configuration: Map<String, Value>,
    /// The certificate of the proxies. If absent, each proxy uses a self-signed certificate and
    /// also accepts plain text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<ProxyTls>,
    /// Authentication and authorization of clients, based on User resources.
    #[serde(default)]
    pub access_control: AccessControl,
    /// Resource requests and limits of the proxy container.
    #[serde(default)]
    pub resources: Resources,
    /// Additional pod settings.
    #[serde(default)]
    pub pod: PodOverrides,
    /// The sidecar injected into pods whose `waybill.dev/inject` label names this Proxy.
    #[serde(default)]
    pub injection: Injection,
}

/// Authentication and authorization of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AccessControl {
    /// Whether clients must authenticate as a User. A change restarts the proxies one by one.
    #[serde(default)]
    pub authentication: bool,
    /// Whether Users are limited to their permissions. Ignored without `authentication`.
    #[serde(default = "yes")]
    pub authorization: bool,
}

impl Default for AccessControl {
    fn default() -> Self {
        Self { authentication: false, authorization: yes() }
    }
}

impl Proxy {
    /// Returns whether clients must authenticate as a User.
    #[must_use]
    pub fn requires_authentication(&self) -> bool {
        self.spec.access_control.authentication
    }

    /// Returns whether it refers to this Broker of its namespace, and runs proxies for it.
    #[must_use]
    pub fn serves(&self, broker: &Broker) -> bool {
        let name = self.spec.broker_ref.as_ref().map(|reference| &reference.name);
        name == broker.metadata.name.as_ref()
            && (self.spec.replicas > 0 || self.spec.autoscaling.is_some())
    }

    /// Returns the proxies' port for remoting clients, if they have a fixed one.
    #[must_use]
    pub fn remoting_port(&self) -> Option<u16> {
        let of_service = self.spec.service.remoting_port.and_then(|port| port.try_into().ok());
        of_service.or_else(|| self.injected_remoting_port())
    }

    /// Returns that port of injected sidecars, which only the configuration opens.
    #[must_use]
    pub fn injected_remoting_port(&self) -> Option<u16> {
        let port = self.spec.configuration.get("remotingListenPort")?.as_u64()?;
        u16::try_from(port).ok().filter(|port| *port != 0)
    }

    /// Returns whether the users may be copied to another namespace for the sidecars injected
    /// there.
    #[must_use]
    pub fn shares_users_with(&self, namespace: &str) -> bool {
        let home = self.metadata.namespace.as_deref().unwrap_or_default();
        self.spec.injection.share_users && self.spec.injection.allows(home, namespace)
    }
}

/// The Service that clients connect to.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProxyService {
    /// The Service type.
    #[serde(rename = "type")]
    pub kind: ServiceType,
    /// Service annotations, mainly for load balancers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// The port that clients connect to; if absent, 8081.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65_535))]
    pub port: Option<i32>,
    /// The port for remoting (4.x) clients, usually 8080; if absent, none. It does not apply to
    /// injected sidecars. A change restarts the proxies one by one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1_024, max = 65_535))]
    pub remoting_port: Option<i32>,
    /// The node port; if absent, the cluster chooses one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65_535))]
    pub node_port: Option<i32>,
    /// The application protocol for meshes and ingresses, such as `kubernetes.io/h2c`, or `tcp` if
    /// clients use TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub app_protocol: Option<String>,
    /// Any other fields of the Service's `spec`, such as loadBalancerClass,
    /// loadBalancerSourceRanges and externalTrafficPolicy. The operator sets the selector and
    /// ports.
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(schema_with = "super::schema::any_object")]
    pub spec: Map<String, Value>,
}

/// How a Service is exposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum ServiceType {
    /// Inside the cluster.
    #[default]
    #[serde(rename = "ClusterIP")]
    ClusterIp,
    /// Also on a port of each node.
    NodePort,
    /// Also through a load balancer.
    LoadBalancer,
}

/// Scales the proxies by CPU usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.minReplicas <= self.maxReplicas").message("minReplicas must be at most maxReplicas"))]
pub struct Autoscaling {
    /// Minimum number of proxies.
    #[serde(default = "min_replicas")]
    #[schemars(range(min = 1, max = 500))]
    pub min_replicas: i32,
    /// Maximum number of proxies.
    #[schemars(range(min = 1, max = 500))]
    pub max_replicas: i32,
    /// Target CPU usage, in percent of `resources.requests.cpu` (100m by default).
    #[serde(default = "cpu_percent")]
    #[schemars(range(min = 1, max = 1000))]
    pub cpu_percent: i32,
}

/// Lease renewal for push consumers. Defaults are in docs/configuration-sidecar.md. A ConsumerGroup
/// can override these settings.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Renewal {
    /// Renew leases while a client works on its messages, if the client requests it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enable_proxy_auto_renew: Option<bool>,
    /// Renew leases for gRPC clients. If false, one lease covers the whole consume timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enable_grpc_channel_receipt_handle_renew: Option<bool>,
    /// Initial invisible duration of renewed leases, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1_000, max = 86_400_000))]
    pub default_invisible_time_mills: Option<i64>,
    /// How long before its deadline a lease is renewed, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 3_600_000))]
    pub renew_ahead_time_millis: Option<i64>,
    /// How long after delivery renewal stops, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 31_536_000_000_i64))]
    pub renew_max_time_millis: Option<i64>,
    /// Number of consecutive failures after which a lease is no longer renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1_000))]
    pub max_renew_retry_times: Option<i64>,
}

/// Batching of acknowledgements and lease extensions. Both are on by default with brokerRef, and
/// off with nameServers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Batch {
    /// Acknowledge several messages in one request, if the broker returns a result for each.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enable_batch_ack: Option<bool>,
    /// Extend several leases in one request. Brokers without support get one request per lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enable_batch_change_invisible_time: Option<bool>,
    /// Maximum entries in one request (batchChangeInvisibleTimeMaxNum).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 10_000))]
    pub max_entries: Option<i64>,
}

/// How a proxy shuts down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Shutdown {
    /// What happens to the clients' leases.
    #[serde(default)]
    pub policy: ShutdownPolicy,
    /// Time limit for the shutdown, in seconds (grpcShutdownTimeSeconds). The pod's grace period is
    /// slightly longer.
    #[serde(default = "grace_seconds")]
    #[schemars(range(min = 0, max = 3_600))]
    pub grace_seconds: i64,
    /// Seconds that a pod keeps serving while not ready, before it shuts down
    /// (shutdownNoticeSeconds). This lets traffic move away: a Service needs about 4 seconds, a
    /// load balancer its health check interval. Does not apply to injected sidecars.
    #[serde(default = "notice_seconds")]
    #[schemars(range(min = 0, max = 600))]
    pub notice_seconds: i64,
}

/// What happens to the clients' leases when their sidecar stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum ShutdownPolicy {
    /// Clients keep their leases and acknowledge through another proxy.
    #[default]
    Leave,
    /// The leases are released, so other consumers get the messages at once.
    Release,
}

impl ShutdownPolicy {
    /// Returns the spelling used in the configuration file.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Leave => "leave",
            Self::Release => "release",
        }
    }
}

/// The certificate of the proxies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProxyTls {
    /// A Secret in this namespace with `tls.crt` and `tls.key`, for example from cert-manager.
    /// Proxies load a new certificate within a minute of its arrival in the pod.
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: String,
}

/// The sidecar injected into pods whose `waybill.dev/inject` label names the Proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.port != self.adminPort").message("port and adminPort must differ"))]
pub struct Injection {
    /// Whether sidecars are injected.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// Other namespaces whose pods may get the sidecar; `*` for all. Such pods must also set the
    /// label `waybill.dev/inject-namespace` to the Proxy's namespace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 256),
        inner(length(min = 1, max = 63), regex(pattern = r"^(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$"))
    )]
    pub namespaces: Vec<String>,
    /// Whether the Proxy's users and their secret keys are copied to those namespaces. Sidecars
    /// there need them for accessControl. Anyone who can read Secrets or create pods in such a
    /// namespace can then act as any of these users, and as a super user of brokers with
    /// accessControl.
    #[serde(default)]
    pub share_users: bool,
    /// The port that applications connect to, on 127.0.0.1 in their pod.
    #[serde(default = "port")]
    #[schemars(range(min = 1, max = 65_535))]
    pub port: i32,
    /// The port for probes and metrics.
    #[serde(default = "admin_port")]
    #[schemars(range(min = 1, max = 65_535))]
    pub admin_port: i32,
    /// What happens to the application's leases when the pod stops.
    #[serde(default = "release")]
    pub shutdown_policy: ShutdownPolicy,
    /// Resource requests and limits of the sidecar container.
    #[serde(default)]
    pub resources: Resources,
}

/// The observed state of the proxies and injected sidecars.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProxyStatus {
    /// The generation of the resource that this status describes.
    pub observed_generation: i64,
    /// Number of proxy pods, ready or not.
    pub replicas: i32,
    /// Number of ready pods.
    pub ready_replicas: i32,
    /// Number of pods that match the current spec.
    pub updated_replicas: i32,
    /// Label selector of the pods, for `kubectl get pods -l`.
    pub selector: String,
    /// Hash of the desired proxy configuration.
    pub configuration: String,
    /// The proxy pods. A long list is truncated; pods with an outdated configuration come first.
    #[schemars(schema_with = "super::schema::pods")]
    pub pods: Vec<PodState>,
    /// The injected sidecars.
    pub injected: InjectedStatus,
    /// Ready, Progressing and Degraded.
    #[schemars(schema_with = "super::schema::conditions")]
    pub conditions: Vec<Condition>,
}

/// The injected sidecars.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct InjectedStatus {
    /// Number of running pods with a sidecar.
    pub count: i32,
    /// Number of sidecars observed with the desired configuration.
    pub applied: i32,
    /// Hash of the desired sidecar configuration.
    pub configuration: String,
    /// The pods, as `namespace/name`. A long list is truncated; pods with an outdated configuration
    /// come first.
    #[schemars(schema_with = "super::schema::pods")]
    pub pods: Vec<PodState>,
    /// Number of pods that requested a sidecar but have none.
    pub missed: i32,
    /// The first few pods that lack their sidecar, as `namespace/name`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missed_pods: Vec<String>,
}

fn replicas() -> i32 {
    2
}

fn min_replicas() -> i32 {
    2
}

fn cpu_percent() -> i32 {
    70
}

fn grace_seconds() -> i64 {
    10
}

fn notice_seconds() -> i64 {
    5
}

fn yes() -> bool {
    true
}

fn port() -> i32 {
    8081
}

fn admin_port() -> i32 {
    8082
}

fn release() -> ShutdownPolicy {
    ShutdownPolicy::Release
}

impl Default for Shutdown {
    fn default() -> Self {
        Self {
            policy: ShutdownPolicy::default(),
            grace_seconds: grace_seconds(),
            notice_seconds: notice_seconds(),
        }
    }
}

impl Default for Injection {
    fn default() -> Self {
        Self {
            enabled: yes(),
            namespaces: Vec::new(),
            share_users: false,
            port: port(),
            admin_port: admin_port(),
            shutdown_policy: release(),
            resources: Resources::default(),
        }
    }
}

impl Injection {
    /// Whether pods of `namespace` may have a sidecar of a Proxy in `home`.
    #[must_use]
    pub fn allows(&self, home: &str, namespace: &str) -> bool {
        self.enabled
            && (home == namespace
                || self.namespaces.iter().any(|allowed| allowed == "*" || allowed == namespace))
    }
}

impl HasConditions for Proxy {
    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }
}
