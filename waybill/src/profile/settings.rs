//! Address, keys and TLS, as a context, the environment or the options give them.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use waybill_net::tls::Trust;

use crate::address;
use crate::credentials::{ACCESS_KEY, SECRET_KEY};
use crate::failure::Failure;

pub(super) const CLUSTER: &str = "WAYBILL_CLUSTER";
pub(super) const ENDPOINT: &str = "WAYBILL_ENDPOINT";
pub(super) const TLS: &str = "WAYBILL_TLS";
pub(super) const TLS_CA: &str = "WAYBILL_TLS_CA";

/// The settings of one source. It has a secret, so it cannot be debug-printed.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub(crate) struct Settings {
    /// Addresses of brokers or name servers; see [`parse_cluster`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) endpoint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tls: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tls_ca: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) access_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) secret_key: Option<String>,
}

/// Returns a variable of the environment, unless it is empty.
pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Validates one or more addresses, separated by `,` or `;`, and returns them unchanged.
pub(crate) fn parse_cluster(text: &str) -> Result<String, String> {
    split(text).map(|_| text.to_owned())
}

fn split(text: &str) -> Result<Vec<String>, String> {
    let list = text.trim().trim_end_matches([',', ';']);
    list.split([',', ';']).map(|one| address::parse(one.trim())).collect()
}

impl Settings {
    pub(super) fn from_environment() -> Result<Self, Failure> {
        let tls = match variable(TLS).map(|value| value.to_lowercase()).as_deref() {
            None => None,
            Some("true" | "1") => Some(true),
            Some("false" | "0") => Some(false),
            Some(other) => {
                return Err(Failure::usage(format!("{TLS} is \"{other}\"; use true or false")));
            }
        };
        Ok(Self {
            cluster: variable(CLUSTER),
            endpoint: variable(ENDPOINT),
            tls,
            tls_ca: variable(TLS_CA).map(PathBuf::from),
            access_key: std::env::var(ACCESS_KEY).ok(),
            secret_key: std::env::var(SECRET_KEY).ok(),
        })
    }

    pub(crate) fn has_address(&self) -> bool {
        self.cluster.is_some() || self.endpoint.is_some()
    }

    /// Turns an endpoint that is a URL into an address. With `https`, its certificate is verified.
    pub(super) fn without_url(mut self) -> Result<Self, Failure> {
        let Some(url) = &self.endpoint else { return Ok(self) };
        // Only the commands that use an invalid endpoint report it.
        let Ok(address) = address::parse_endpoint(url) else { return Ok(self) };
        if url.starts_with("https://") && self.tls_ca.is_none() {
            let missing =
                || Failure::usage("the system has no certificate authorities").hint(TLS_CA);
            self.tls_ca = Some(waybill_ops::key_files::system_bundle().ok_or_else(missing)?);
        }
        self.endpoint = Some(address);
        Ok(self)
    }

    pub(super) fn keys_only(self) -> Self {
        Self { access_key: self.access_key, secret_key: self.secret_key, ..Self::default() }
    }

    /// Fills the gaps from `below`. Keys come as a pair, and an endpoint stays with its cluster.
    pub(crate) fn over(self, below: Self) -> Self {
        let keys = [(self.access_key, self.secret_key), (below.access_key, below.secret_key)];
        let keys = keys.into_iter().filter_map(|(access, secret)| access.zip(secret));
        let (access_key, secret_key) = keys.min_by_key(|(access, _)| access.is_empty()).unzip();
        Self {
            endpoint: self.endpoint.or(below.endpoint.filter(|_| self.cluster.is_none())),
            cluster: self.cluster.or(below.cluster),
            tls: self.tls.or(below.tls),
            tls_ca: self.tls_ca.or(below.tls_ca),
            access_key,
            secret_key,
        }
    }

    /// Returns the certificates to accept, or `None` for plain text.
    pub(crate) fn trust(&self) -> Option<Trust> {
        let any = (self.tls == Some(true)).then_some(Trust::AnyCertificate);
        self.tls_ca.clone().map(Trust::File).or(any)
    }

    /// Returns the cluster's addresses and the endpoint. Only a variable can be invalid here.
    pub(super) fn addresses(&self) -> Result<(Vec<String>, Option<String>), Failure> {
        let invalid = |name, wrong| Failure::usage(format!("{name} is invalid: {wrong}"));
        let seeds = self.cluster.as_deref().map(split).transpose();
        let endpoint = self.endpoint.as_deref().map(address::parse).transpose();
        Ok((
            seeds.map_err(|wrong| invalid(CLUSTER, wrong))?.unwrap_or_default(),
            endpoint.map_err(|wrong| invalid(ENDPOINT, wrong))?,
        ))
    }
}
