//! The web console of a Broker.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{PodOverrides, ProxyRef, Resources};

/// One pod that runs `waybill console`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Console {
    /// A Proxy with authentication, whose Users may sign in through the console's Service. If
    /// absent, the console asks for no credentials, and only `kubectl port-forward` reaches it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_ref: Option<ProxyRef>,
    /// A Secret in this namespace with `tls.crt` and `tls.key`. If absent, the console serves HTTP.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub tls_secret_name: Option<String>,
    /// Image of the `waybill` command. Defaults to the operator's --console-image.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub image: Option<String>,
    /// Resource requests and limits of the console container.
    pub resources: Resources,
    /// Additional pod settings. The console has no disruption budget.
    pub pod: PodOverrides,
}
