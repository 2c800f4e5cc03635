//! The configuration of a bucket, and its checks.

use std::path::PathBuf;

use reqwest::Url;
use waybill_ops::config::Invalid;
use waybill_ops::config::broker::PostgresUrl;
use waybill_ops::key_files::read_text;

use super::credentials::Secret;
use super::dialect::Dialect;

pub(super) const URL_KEY: &str = "objectStoreUrl";
pub(super) const CA_KEY: &str = "objectStoreCaPath";
pub(super) const CREDENTIALS_KEY: &str = "objectStoreCredentialsPath";
const ENDPOINT_KEY: &str = "objectStoreEndpoint";
const REGION_KEY: &str = "objectStoreRegion";
/// Marks an endpoint that is bound to one bucket, and so needs no bucket's name before it.
pub(super) const CUSTOM_DOMAIN: &str = "cname+";
const VIRTUAL_KEY: &str = "objectStoreVirtualHosted";
const DEFAULT_REGION: &str = "us-east-1";
const URL_FORMS: &str = "must be s3://bucket, gs://bucket, az://account/container, oss://bucket \
                         or cos://bucket-appid, and may end with /prefix, or be \
                         postgres://user@host/database";

/// The source of the credentials that authorise requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BucketCredentials {
    /// A mounted Secret or a single file, which is reloaded on change. Empty for a database that
    /// needs no password.
    Path(PathBuf),
    /// The identity of the pod or machine. Nothing else contacts a metadata or token service.
    Instance,
}

/// The protection that the commits of a database have against the loss of its server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Replication {
    /// A synchronous standby. A server without one is refused.
    #[default]
    Standby,
    /// The user vouches that the disk below the server is replicated.
    Storage,
    /// None: one machine, without failover.
    None,
}

impl Replication {
    /// Reads a value of `objectStoreReplication`. Any other text gets the strictest meaning.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        match name {
            "storage" => Self::Storage,
            "none" => Self::None,
            _ => Self::Standby,
        }
    }
}

/// The share of a database that a process may use.
#[derive(Debug, Clone, Copy)]
pub struct DatabaseLimits {
    /// The most connections, from 3. Default: 6.
    pub connections: usize,
    /// The size of the table above which logs reject new messages. Default: 0, for no limit.
    pub bytes_max: u64,
    /// Whether a table without data is refused. Default: false.
    pub needs_data: bool,
}

impl Default for DatabaseLimits {
    fn default() -> Self {
        Self { connections: 6, bytes_max: 0, needs_data: false }
    }
}

/// The location of a bucket and the means to access it.
#[derive(Debug, Clone)]
pub struct BucketOptions {
    /// `s3://bucket`, `gs://bucket`, `az://account/container`, `oss://bucket` or
    /// `cos://bucket-appid`, with an optional `/prefix`; or `postgres://user@host/database`.
    pub url: String,
    /// `http(s)://host[:port]`, or empty for the public address of the URL's cloud.
    pub endpoint: String,
    /// Empty means `us-east-1`. Google and Azure have no use for one.
    pub region: String,
    /// Whether the bucket's name goes before the endpoint's host. OSS and COS always have it there.
    pub virtual_hosted: bool,
    /// The source of the credentials.
    pub credentials: BucketCredentials,
    /// A PEM file, which is reloaded on change. `None` uses the system's authorities, if any.
    pub ca_path: Option<PathBuf>,
    /// Only a database takes another value than the default.
    pub replication: Replication,
    /// A bucket ignores them.
    pub limits: DatabaseLimits,
}

/// The checked location of a bucket.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) dialect: Dialect,
    /// Azure's storage account, or empty.
    pub(super) account: String,
    pub(super) bucket: String,
    /// Empty, or ends with a slash.
    pub(super) prefix: String,
    pub(super) region: String,
    /// The address without a final slash. `None` leaves it to `object_store`.
    pub(super) address: Option<String>,
    /// Whether `address` includes the bucket.
    pub(super) virtual_hosted: bool,
}

/// The contents of the files that the options name.
#[derive(PartialEq, Eq)]
pub(super) struct MountedFiles {
    /// `None` only with [`BucketCredentials::Instance`].
    pub(super) secret: Option<Secret>,
    pub(super) authorities: Option<String>,
}

impl BucketOptions {
    /// Returns whether the text begins with the scheme of a supported object store.
    #[must_use]
    pub fn has_scheme(text: &str) -> bool {
        Dialect::ALL.iter().any(|dialect| text.starts_with(dialect.scheme()))
            || PostgresUrl::has_scheme(text)
    }

    /// Returns a key that is set, and that only buckets have.
    pub(super) fn key_of_buckets(&self) -> Option<&'static str> {
        let keys = [
            (ENDPOINT_KEY, !self.endpoint.is_empty()),
            (REGION_KEY, !matches!(self.region.as_str(), "" | DEFAULT_REGION)),
            (VIRTUAL_KEY, self.virtual_hosted),
            ("objectStoreCredentials", self.credentials == BucketCredentials::Instance),
        ];
        keys.into_iter().find_map(|(key, is_set)| is_set.then_some(key))
    }

    pub(super) fn target(&self) -> Result<Target, Invalid> {
        let mut target = self.parse_url()?;
        target.region = self.checked_region(target.dialect)?;
        target.virtual_hosted = self.virtual_hosted || target.dialect.forbid_header().is_some();
        if self.virtual_hosted && matches!(target.dialect, Dialect::Google | Dialect::Azure) {
            let reason = format!("has no meaning for {}; remove it", target.dialect.scheme());
            return Err(Invalid::new(VIRTUAL_KEY, reason));
        }
        target.address = match (self.parse_endpoint()?, self.endpoint.starts_with(CUSTOM_DOMAIN)) {
            (Some(url), true) if target.dialect.forbid_header().is_some() => {
                Some(url.as_str().trim_end_matches('/').to_owned())
            }
            (_, true) => {
                let reason = format!("may begin with {CUSTOM_DOMAIN} only for oss:// and cos://");
                return Err(Invalid::new(ENDPOINT_KEY, reason));
            }
            (endpoint, false) => target.address_at(endpoint)?,
        };
        Ok(target)
    }

    pub(super) fn read_files(&self, dialect: Dialect) -> Result<MountedFiles, Invalid> {
        let secret = match &self.credentials {
            BucketCredentials::Path(path) => Some(
                Secret::read(dialect, path).map_err(|why| Invalid::new(CREDENTIALS_KEY, why))?,
            ),
            BucketCredentials::Instance => None,
        };
        let authorities = self.ca_path.as_deref().map(read_text).transpose();
        Ok(MountedFiles {
            secret,
            authorities: authorities.map_err(|why| Invalid::new(CA_KEY, why))?,
        })
    }

    fn parse_url(&self) -> Result<Target, Invalid> {
        let invalid = || Invalid::new(URL_KEY, URL_FORMS);
        let split = |dialect: Dialect| Some((dialect, self.url.strip_prefix(dialect.scheme())?));
        let (dialect, rest) = Dialect::ALL.into_iter().find_map(split).ok_or_else(invalid)?;
        let (account, rest) = match dialect {
            Dialect::Azure => {
                let is_account = |name: &str| is_name(name) && !name.contains('.');
                rest.split_once('/').filter(|(name, _)| is_account(name)).ok_or_else(invalid)?
            }
            _ => ("", rest),
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let prefix = object_store::path::Path::parse(prefix).ok().filter(|_| is_name(bucket));
        let prefix = prefix.ok_or_else(invalid)?.to_string();
        // Azure reads it as a slash in some requests, and not in others.
        if prefix.contains('\\') && dialect == Dialect::Azure {
            return Err(Invalid::new(URL_KEY, "has a backslash in its prefix; use a slash"));
        }
        if prefix.len() > 512 {
            return Err(Invalid::new(URL_KEY, "has a prefix of more than 512 bytes"));
        }
        Ok(Target {
            dialect,
            account: account.to_owned(),
            bucket: bucket.to_owned(),
            prefix: if prefix.is_empty() { prefix } else { prefix + "/" },
            region: String::new(),
            address: None,
            virtual_hosted: false,
        })
    }

    fn checked_region(&self, dialect: Dialect) -> Result<String, Invalid> {
        let region = if self.region.is_empty() { DEFAULT_REGION } else { &self.region };
        let is_default = region == DEFAULT_REGION;
        let reason = match dialect {
            _ if !is_name(region) => "must be a name such as eu-west-1".to_owned(),
            Dialect::Google | Dialect::Azure if !is_default => {
                format!("has no meaning for {}; remove it", dialect.scheme())
            }
            Dialect::Cos if is_default && self.endpoint.is_empty() => {
                "must be the region of the bucket, such as ap-guangzhou".to_owned()
            }
            // Alibaba writes regions both ways.
            Dialect::Oss => return Ok(region.trim_start_matches("oss-").to_owned()),
            _ => return Ok(region.to_owned()),
        };
        Err(Invalid::new(REGION_KEY, reason))
    }

    /// Checks the endpoint strictly, because the crate panics on a request with an invalid URL.
    fn parse_endpoint(&self) -> Result<Option<Url>, Invalid> {
        let is_valid = |url: &Url| {
            matches!(url.scheme(), "http" | "https")
                && url.domain().is_none_or(is_name)
                && url.path().split('/').all(|part| part.is_empty() || is_name(part))
                && !self.endpoint.contains(['@', '?', '#'])
        };
        let endpoint = self.endpoint.strip_prefix(CUSTOM_DOMAIN).unwrap_or(&self.endpoint);
        match Url::parse(endpoint).ok().filter(is_valid) {
            None if !self.endpoint.is_empty() => Err(Invalid::new(
                ENDPOINT_KEY,
                "must be http://host:port or https://host:port, or empty for the cloud's own",
            )),
            url => Ok(url),
        }
    }
}

impl Target {
    /// Returns the URL without its prefix.
    pub(super) fn root(&self) -> String {
        let account = if self.account.is_empty() { "" } else { "/" };
        format!("{}{}{account}{}", self.dialect.scheme(), self.account, self.bucket)
    }

    fn address_at(&self, endpoint: Option<Url>) -> Result<Option<String>, Invalid> {
        let Self { account, bucket, region, .. } = self;
        let address = match (self.dialect, endpoint) {
            (Dialect::S3 | Dialect::Google, None) => return Ok(None),
            (Dialect::Azure, None) => format!("https://{account}.blob.core.windows.net"),
            (Dialect::Oss, None) => format!("https://{bucket}.oss-{region}.aliyuncs.com"),
            (Dialect::Cos, None) => format!("https://{bucket}.cos.{region}.myqcloud.com"),
            // Azure has the account in the host, and its emulator has it in the path.
            (Dialect::Azure, Some(url)) if url.path() == "/" && !is_host_of(&url, account) => {
                format!("{url}{account}")
            }
            // The consoles of these clouds show endpoints with and without the bucket.
            (Dialect::Oss | Dialect::Cos, Some(url)) if is_host_of(&url, bucket) => url.into(),
            (_, Some(url)) if self.virtual_hosted && url.domain().is_none() => {
                let reason = "needs a host name, not an IP address, because the bucket's name \
                              goes before it (virtual-hosted style)";
                return Err(Invalid::new(ENDPOINT_KEY, reason));
            }
            (_, Some(url)) if self.virtual_hosted => {
                url.as_str().replacen("://", &format!("://{bucket}."), 1)
            }
            (_, Some(url)) => url.into(),
        };
        let address = Url::parse(&address)
            .map_err(|_| Invalid::new(URL_KEY, "has a name that cannot be part of a host name"))?;
        Ok(Some(address.as_str().trim_end_matches('/').to_owned()))
    }
}

fn is_host_of(url: &Url, name: &str) -> bool {
    url.domain().and_then(|host| host.split_once('.')).is_some_and(|(first, _)| first == name)
}

/// Returns whether the text is safe in a host name, a path and a message.
pub(super) fn is_name(text: &str) -> bool {
    text.len() <= 255
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(url: &str, region: &str, endpoint: &str) -> Result<Target, Invalid> {
        let (url, region, endpoint) = (url.to_owned(), region.to_owned(), endpoint.to_owned());
        let credentials = BucketCredentials::Path(PathBuf::new());
        BucketOptions {
            url,
            endpoint,
            region,
            virtual_hosted: false,
            credentials,
            ca_path: None,
            replication: Replication::Standby,
            limits: DatabaseLimits::default(),
        }
        .target()
    }

    #[test]
    fn each_cloud_gets_its_own_address() {
        let inner = "https://oss-cn-beijing-internal.aliyuncs.com";
        let inner_bucket = "https://b.oss-cn-beijing-internal.aliyuncs.com";
        let china = "https://a.blob.core.chinacloudapi.cn";
        for (url, region, endpoint, address) in [
            ("s3://b/p", "", "http://b.example:9000/", "http://b.example:9000"),
            ("oss://b/p", "cn-beijing", "", "https://b.oss-cn-beijing.aliyuncs.com"),
            ("oss://b/p", "oss-cn-beijing", "", "https://b.oss-cn-beijing.aliyuncs.com"),
            ("oss://b/p", "", inner, inner_bucket),
            ("oss://b/p", "", inner_bucket, inner_bucket),
            ("cos://b-125/p", "ap-beijing", "", "https://b-125.cos.ap-beijing.myqcloud.com"),
            ("az://a/c/p", "us-east-1", "", "https://a.blob.core.windows.net"),
            ("az://a/c/p/", "", china, china),
            ("az://a/c/p", "", "http://127.0.0.1:1", "http://127.0.0.1:1/a"),
        ] {
            let target = target(url, region, endpoint).unwrap();
            assert_eq!(target.address.as_deref(), Some(address));
            assert_eq!(format!("{}/p", target.root()), url.trim_end_matches('/'));
            assert_eq!(target.prefix, "p/");
        }
    }

    #[test]
    fn a_setting_that_cannot_be_honoured_is_named() {
        for (url, region, endpoint, key) in [
            ("az://container", "", "", URL_KEY),
            ("az://a.blob.core.windows.net/c", "", "", URL_KEY),
            ("gcs://b", "", "", URL_KEY),
            ("gs://b", "europe-west1", "", REGION_KEY),
            ("cos://b-125", "", "", REGION_KEY),
            ("oss://b", "", "http://127.0.0.1:1", ENDPOINT_KEY),
        ] {
            assert_eq!(target(url, region, endpoint).unwrap_err().key, key, "{url}");
        }
    }
}
