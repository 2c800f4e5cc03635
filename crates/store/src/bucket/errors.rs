//! The cause of a failed request, and its remedy in the words of the object store.
//!
//! The body of an error is searched but never quoted: it may repeat the key id and the token.

use std::error::Error;

use reqwest::StatusCode;
use reqwest::header::HeaderMap;

use super::dialect::{Dialect, Verb};
use super::interface::ObjectError;
use super::options::{CUSTOM_DOMAIN, is_name};

/// What a response says is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The failure may end by itself, or is unknown.
    Passing,
    NoBucket,
    Credentials,
    Clock,
    Region,
    AddressStyle,
    PublicEndpoint,
    SharedKey,
    Right,
    Network,
    Kms,
    Quota,
    Account,
    TooLarge,
    Checksum,
    Retention,
    Archived,
    NoConditions,
    WrongServer,
}

/// The error codes of all dialects, which do not contradict each other.
const CODES: &[(Cause, &[&str])] = &[
    (Cause::NoBucket, &["NoSuchBucket", "InvalidBucketName", "ContainerNotFound"]),
    (Cause::NoBucket, &["ContainerBeingDeleted", "InvalidResourceName", "ResourceNotFound"]),
    (Cause::Credentials, &["InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken"]),
    (Cause::Credentials, &["InvalidToken", "InvalidSecurityToken", "SecurityTokenExpired"]),
    (Cause::Credentials, &["InvalidSecurity", "AuthenticationFailed", "InvalidTokenId"]),
    (Cause::Clock, &["RequestTimeTooSkewed"]),
    (Cause::Region, &["AuthorizationHeaderMalformed", "InvalidRegion", "InvalidRegionName"]),
    (Cause::AddressStyle, &["SecondLevelDomainForbidden", "PathStyleDomainForbidden"]),
    (Cause::AddressStyle, &["VirtualHostDomainRequired", "PathStyleRequestNotAllowed"]),
    (Cause::PublicEndpoint, &["PublicEndpointForbidden"]),
    (Cause::SharedKey, &["KeyBasedAuthenticationNotPermitted"]),
    (Cause::Network, &["AuthorizationFailure", "AuthorizationSourceIPMismatch"]),
    (Cause::Quota, &["InsufficientCapacity", "XMinioStorageFull"]),
    (Cause::Account, &["AccountProblem", "UserProjectAccountProblem", "AccountIsDisabled"]),
    (Cause::Account, &["UserDisable", "AllAccessDisabled", "UnavailableForLegalReasons"]),
    (Cause::TooLarge, &["EntityTooLarge", "RequestBodyTooLarge"]),
    (Cause::Checksum, &["MissingContentMD5"]),
    (Cause::Retention, &["RetentionPolicyNotMet", "ObjectUnderActiveHold", "FileImmutable"]),
    (Cause::Retention, &["BlobImmutableDueToPolicy", "BlobImmutableDueToLegalHold"]),
    (Cause::Retention, &["ObjectLocked"]),
    (Cause::Archived, &["InvalidObjectState", "BlobArchived"]),
    (Cause::Passing, &["RequestTimeout", "IncompleteBody", "XAmzContentSHA256Mismatch"]),
];

/// The words, in lower case, that tell the causes behind a general code such as `AccessDenied`.
const PHRASES: &[(Cause, &[&str])] = &[
    (Cause::Kms, &["kms:", "kms key", "keyvault", "key vault"]),
    (Cause::Quota, &["quota"]),
    (Cause::Region, &["using the specified endpoint"]),
    (Cause::AddressStyle, &["virtual hosted", "virtual-hosted", "virtual-styled"]),
    (Cause::Checksum, &["object lock parameters"]),
    (Cause::Retention, &["object lock", "worm protected"]),
];

/// The codes with which the clouds other than Amazon reject a put of a name in use.
const NAME_IN_USE: [&str; 4] =
    ["PreconditionFailed", "ConditionNotMet", "BlobAlreadyExists", "FileAlreadyExists"];

/// The failure to get the token of a pod or machine.
#[derive(Debug, thiserror::Error)]
#[error("cannot get the machine's identity: {0}")]
pub(super) struct IdentityError(pub(super) String);

/// A response other than success.
#[derive(Debug, thiserror::Error)]
#[error("{status} ({code})")]
pub(super) struct ErrorResponse {
    status: StatusCode,
    /// The store's name for the error.
    code: String,
    cause: Cause,
    /// The region or endpoint of the bucket, if the response names it.
    home: Option<String>,
}

/// The circumstances of a request, on which the remedy depends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt {
    pub(super) dialect: Dialect,
    pub(super) verb: Verb,
    pub(super) has_identity: bool,
    pub(super) is_express: bool,
}

impl ErrorResponse {
    pub(super) fn new(status: StatusCode, headers: &HeaderMap, body: &str) -> Self {
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let between = |start: &str, end: &str| Some(body.split_once(start)?.1.split_once(end)?.0);
        let code = between("<Code>", "</Code>")
            .or_else(|| header("x-ms-error-code"))
            // Token services answer in JSON.
            .or_else(|| between("\"Code\":\"", "\""))
            .or_else(|| between("\"error\":\"", "\""))
            .unwrap_or("no S3 error code");
        let code: String = code.chars().filter(|one| !one.is_control()).take(64).collect();
        let home = header("x-amz-bucket-region")
            .or_else(|| between("<Region>", "</Region>"))
            .or_else(|| between("<Endpoint>", "</Endpoint>"));
        // Other elements repeat names that users chose.
        let prose = ["Message", "Details", "AuthenticationErrorDetail"]
            .map(|tag| between(&format!("<{tag}>"), &format!("</{tag}>")).unwrap_or_default());
        let cause = cause(status.as_u16(), &code, &prose.join(" ").to_ascii_lowercase());
        Self { status, code, cause, home: home.filter(|it| is_name(it)).map(str::to_owned) }
    }

    /// Returns the response that caused an error, if there was one.
    pub(super) fn of(error: &object_store::Error) -> Option<&Self> {
        causes(error).find_map(|cause| cause.downcast_ref())
    }

    /// Returns whether a put met an object or, with 409 from S3, another put that may still fail.
    pub(super) fn is_conflict(&self, dialect: Dialect) -> bool {
        matches!(self.status.as_u16(), 304 | 409 | 412)
            && match dialect {
                Dialect::S3 => self.cause == Cause::Passing,
                _ => NAME_IN_USE.contains(&self.code.as_str()),
            }
    }

    /// Returns whether a put met another one of its name, which may still fail.
    pub(super) fn is_race(&self) -> bool {
        self.code == "ConditionalRequestConflict"
    }

    /// Returns whether the object does not exist. A gateway without a route responds 404 too.
    pub(super) fn is_missing(&self) -> bool {
        self.status == StatusCode::NOT_FOUND
            && matches!(self.code.as_str(), "NoSuchKey" | "BlobNotFound")
    }

    /// Returns whether a put may succeed with a checksum, which Object Lock demands.
    pub(super) fn may_need_checksum(&self) -> bool {
        self.cause == Cause::Checksum || self.code == "InvalidRequest"
    }

    /// Returns whether the store does not know conditional puts.
    pub(super) fn rejects_conditions(&self) -> bool {
        self.cause == Cause::NoConditions
    }

    fn remedy(&self, attempt: Attempt) -> Option<String> {
        let Attempt { dialect, verb, has_identity, is_express } = attempt;
        let bucket = dialect.bucket_word();
        Some(match self.cause {
            Cause::Passing => return None,
            Cause::NoBucket => format!(
                "create the {bucket} or correct objectStoreUrl; if it exists, check \
                 objectStoreEndpoint and objectStoreVirtualHosted"
            ),
            Cause::Credentials if has_identity => {
                format!("the machine's identity is not accepted: {}", dialect.identity_remedy())
            }
            Cause::Credentials => {
                // Google does not tell a token from the future from a wrong one.
                let clock = if dialect == Dialect::Google { ", and check the clock" } else { "" };
                let is_token = self.code.contains("Token");
                let token = if is_token { ", with a current session token or none" } else { "" };
                format!("put {} into objectStoreCredentialsPath{token}{clock}", dialect.keys())
            }
            Cause::Region => {
                let home = self.home.as_ref().map(|home| format!(", at {home}"));
                format!(
                    "the bucket is in another region{}; set objectStoreRegion to that one, and \
                     check that any objectStoreEndpoint belongs to it",
                    home.unwrap_or_default()
                )
            }
            Cause::Right if is_express => {
                "grant the broker s3express:CreateSession on the bucket".to_owned()
            }
            Cause::Right => format!("grant the broker {} on the {bucket}", dialect.right(verb)),
            Cause::Network => format!(
                "check the account key or SAS token in objectStoreCredentialsPath, and allow this \
                 machine in the network rules of the {bucket}'s account"
            ),
            Cause::Kms => dialect.kms_remedy().to_owned(),
            Cause::Retention => format!(
                "a retention rule of the {bucket} forbids removing objects; use a {bucket} \
                 without one, or one that locks versions"
            ),
            Cause::WrongServer => {
                let api = match dialect {
                    Dialect::Google => "Cloud Storage's XML API",
                    Dialect::Azure => "the Blob service",
                    _ => "an S3 API",
                };
                format!(
                    "check that objectStoreEndpoint has the scheme and port of {api}, and not the {bucket}"
                )
            }
            Cause::AddressStyle => "the store needs virtual-hosted style: use oss:// for Alibaba \
                                    and cos:// for Tencent, otherwise set objectStoreVirtualHosted"
                .into(),
            Cause::PublicEndpoint => format!(
                "the account may not use the public endpoint; set objectStoreEndpoint to the \
                 region's internal one, such as https://oss-cn-hangzhou-internal.aliyuncs.com, or \
                 to a domain that is bound to the bucket, as \
                 {CUSTOM_DOMAIN}https://files.example.com"
            ),
            Cause::SharedKey => format!(
                "the account forbids shared key access, which covers its keys and their SAS \
                 tokens; use the identity of the pod or machine ({}, and choose that with \
                 objectStoreCredentials), or a user delegation SAS",
                dialect.identity_remedy()
            ),
            Cause::NoConditions => "use an object store that supports If-None-Match on puts, or \
                                    oss:// for Alibaba and cos:// for Tencent"
                .into(),
            Cause::Clock => "set this machine's clock".into(),
            Cause::Quota => {
                "the store is full or at its quota; raise the quota or free space".into()
            }
            Cause::Account => "the cloud account is disabled; check its billing".into(),
            Cause::TooLarge => "the body is too large for the store or a proxy before it; raise \
                                that limit, such as nginx's client_max_body_size"
                .into(),
            Cause::Checksum => "Object Lock demands a checksum; use a store that accepts \
                                x-amz-checksum-sha256, or a bucket without Object Lock"
                .into(),
            Cause::Archived => "the object is archived; restore it, and remove the lifecycle rule \
                                that moved it"
                .into(),
        })
    }
}

fn cause(status: u16, code: &str, prose: &str) -> Cause {
    let by_code = CODES.iter().find(|(_, codes)| codes.contains(&code));
    let by_phrase = PHRASES.iter().find(|(_, phrases)| phrases.iter().any(|it| prose.contains(it)));
    let lower = code.to_ascii_lowercase();
    match (by_code, by_phrase, status) {
        // Azure has one code for a wrong key and a wrong clock.
        _ if prose.contains("date header too") => Cause::Clock,
        (Some((cause, _)), ..) => *cause,
        // A throttled key or a quota on the rate of requests passes.
        (.., 429 | 503) => Cause::Passing,
        _ if lower.contains("throttl") => Cause::Passing,
        _ if lower.contains("kms") || lower.contains("keyvault") => Cause::Kms,
        _ if lower.contains("quota") => Cause::Quota,
        (_, Some((cause, _)), 400 | 403) => *cause,
        (.., 301 | 302 | 303 | 308) => Cause::Region,
        (.., 401) => Cause::Credentials,
        (.., 403) => Cause::Right,
        (.., 413) => Cause::TooLarge,
        (.., 501) => Cause::NoConditions,
        (.., 507) => Cause::Quota,
        (.., 400 | 404 | 405) => Cause::WrongServer,
        _ => Cause::Passing,
    }
}

/// Describes the failure of a request.
pub(super) fn explain(error: &object_store::Error, attempt: Attempt) -> ObjectError {
    if let Some(response) = ErrorResponse::of(error) {
        return match response.remedy(attempt) {
            // A server that is out of disk space or cannot reach its keys may recover by itself.
            Some(remedy) if response.status.is_server_error() && !response.rejects_conditions() => {
                ObjectError::Unavailable(format!("{response}; {remedy}"))
            }
            Some(remedy) => ObjectError::Rejected(format!("{response}; {remedy}")),
            None => ObjectError::Unavailable(response.to_string()),
        };
    }
    let cause = root_cause(error);
    if causes(error).any(|cause| cause.is::<IdentityError>()) {
        let remedy = attempt.dialect.identity_remedy();
        ObjectError::Unavailable(format!("{cause}; {remedy}, or use objectStoreCredentials: file"))
    } else if cause.contains("CaUsedAsEndEntity") {
        let reason = "the server's own certificate is marked as a CA; issue it again with \
                      basicConstraints=CA:FALSE";
        ObjectError::Rejected(reason.to_owned())
    } else if cause.contains("InvalidContentType") {
        let reason = "the server does not speak TLS; check the scheme of objectStoreEndpoint";
        ObjectError::Unavailable(reason.to_owned())
    } else if cause.contains("certificate") {
        let remedy = "check objectStoreCaPath and the host name in objectStoreEndpoint";
        ObjectError::Rejected(format!("{cause}; {remedy}"))
    } else {
        // These parts of the configuration make up the host name.
        let also = match attempt.dialect {
            Dialect::Azure => " and the account in objectStoreUrl",
            Dialect::Oss | Dialect::Cos => " and objectStoreRegion",
            Dialect::S3 | Dialect::Google => "",
        };
        ObjectError::Unavailable(format!("{cause}; if this lasts, check objectStoreEndpoint{also}"))
    }
}

/// Wraps an error of our own for the crate.
pub(super) fn generic(source: impl Into<Box<dyn Error + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic { store: "bucket", source: source.into() }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

pub(super) fn root_cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}
