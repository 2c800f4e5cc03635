//! The options for reaching a bucket, which `backup` and `store probe` share.

use std::path::PathBuf;
use std::sync::Arc;

use waybill_ops::config::broker::PostgresUrl;
use waybill_store::{BucketCredentials, BucketOptions, ObjectFolder, Replication, open_objects};

use crate::failure::Failure;

/// The forms of a bucket's URL, for hints.
pub(crate) const URL_FORMS: &str = "s3://bucket, gs://bucket, az://account/container, \
    oss://bucket, cos://bucket-appid or postgres://user@host/database";

/// The client names the broker's keys in its errors. Longer keys come first.
const OPTIONS: [(&str, &str); 7] = [
    ("objectStoreCredentialsPath", "credentials"),
    ("objectStoreCredentials: file", "credentials"),
    ("objectStoreCredentials", "instance-identity"),
    ("objectStoreEndpoint", "endpoint"),
    ("objectStoreRegion", "region"),
    ("objectStoreVirtualHosted", "virtual-hosted"),
    ("objectStoreCaPath", "ca"),
];

/// Options for reaching a bucket.
#[derive(Debug, clap::Args)]
pub(crate) struct BucketArgs {
    /// Credentials of the bucket: a file like ~/.aws/credentials or Google's JSON key, or a
    /// directory with a file for each variable, such as AWS_ACCESS_KEY_ID. For PostgreSQL, a file
    /// with the password
    #[arg(long, visible_alias = "s3-credentials", value_name = "PATH")]
    bucket_credentials: Option<PathBuf>,
    /// Ask the cloud for the identity of this pod or machine, instead of reading credentials
    #[arg(long, visible_alias = "s3-instance-identity", conflicts_with = "bucket_credentials")]
    bucket_instance_identity: bool,
    /// The server, as https://host:port; by default, the public one of the URL's cloud
    #[arg(long, visible_alias = "s3-endpoint", value_name = "URL")]
    bucket_endpoint: Option<String>,
    /// Region of a bucket at Amazon, Alibaba or Tencent; by default, us-east-1
    #[arg(long, visible_alias = "s3-region", value_name = "REGION")]
    bucket_region: Option<String>,
    /// Put the bucket's name before the endpoint's host, as some S3 servers demand
    #[arg(long, visible_alias = "s3-virtual-hosted")]
    bucket_virtual_hosted: bool,
    /// PEM file with the authorities of the server's certificate; by default, the system's
    #[arg(long, visible_alias = "s3-ca", value_name = "FILE")]
    bucket_ca: Option<PathBuf>,
    /// What protects a commit of PostgreSQL: a synchronous standby (the default), replicated
    /// storage below it, or nothing
    #[arg(long, value_name = "KIND", value_parser = ["standby", "storage", "none"])]
    bucket_replication: Option<String>,
}

impl BucketArgs {
    /// Returns whether the options show that the user means a bucket.
    pub(crate) fn are_given(&self) -> bool {
        self.credentials().is_some()
            || self.bucket_endpoint.is_some()
            || self.bucket_virtual_hosted
            || self.bucket_replication.is_some()
    }

    /// Checks the options, without sending a request.
    pub(crate) fn open(&self, url: &str) -> Result<Arc<dyn ObjectFolder>, Failure> {
        if !BucketOptions::has_scheme(url) {
            return Err(unknown_url(url).hint(URL_FORMS));
        }
        let no_password =
            PostgresUrl::has_scheme(url).then(|| BucketCredentials::Path(PathBuf::new()));
        let Some(credentials) = self.credentials().or(no_password) else {
            let hint = with_options(url, "objectStoreCredentialsPath or objectStoreCredentials");
            return Err(Failure::usage(format!("{} needs credentials", shown(url))).hint(hint));
        };
        let options = BucketOptions {
            url: url.to_owned(),
            endpoint: self.bucket_endpoint.clone().unwrap_or_default(),
            region: self.bucket_region.clone().unwrap_or_default(),
            virtual_hosted: self.bucket_virtual_hosted,
            credentials,
            ca_path: self.bucket_ca.clone(),
            replication: Replication::from_name(self.bucket_replication.as_deref().unwrap_or("")),
            limits: Default::default(),
        };
        open_objects(&options).map_err(|invalid| {
            Failure::usage(with_options(url, &format!("{}: {}", invalid.key, invalid.reason)))
        })
    }

    fn credentials(&self) -> Option<BucketCredentials> {
        match &self.bucket_credentials {
            Some(path) => Some(BucketCredentials::Path(path.clone())),
            None => self.bucket_instance_identity.then_some(BucketCredentials::Instance),
        }
    }
}

/// Refuses a location without a known scheme.
pub(crate) fn unknown_url(text: &str) -> Failure {
    Failure::usage(format!("\"{}\" is not the URL of a bucket or a database", shown(text)))
}

/// Cuts an unchecked location before anything that could be a password.
fn shown(text: &str) -> String {
    match text.split_once([':', '=', '@']) {
        Some((start, _)) if text.contains(['=', '@']) => format!("{start}…"),
        _ => text.to_owned(),
    }
}

/// Replaces the broker's keys in a message about the bucket at `url` with the command's options.
pub(crate) fn with_options(url: &str, message: &str) -> String {
    reword(if url.starts_with("s3://") { "--s3" } else { "--bucket" }, message)
}

/// Rewords a message of the broker for a command whose options begin with `start`.
pub(crate) fn reword(start: &str, message: &str) -> String {
    // This option has no second name.
    let message = message.replace("objectStoreReplication", "--bucket-replication");
    let message = message.replace("grant the broker", "grant these credentials");
    OPTIONS.iter().fold(message.replace("objectStoreUrl", "the URL"), |message, (key, option)| {
        message.replace(key, &format!("{start}-{option}"))
    })
}
