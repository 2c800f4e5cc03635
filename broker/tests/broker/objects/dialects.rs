//! What the client sends to each cloud, and how it explains that cloud's errors.
//!
//! `tests/conformance/objects` runs whole logs and backups against emulators and models.

use std::collections::VecDeque;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;
use tempfile::TempDir;
use waybill_store::{Bucket, BucketCredentials, BucketOptions, Creation, ObjectError, Objects};

const KEYS: &str = "accessKey: id\nsecretKey: hush\nAZURE_STORAGE_KEY: aHVzaA==";
const AZURE: &str = "az://account/bucket";

/// Answers with the queued responses, then with success, and records the heads of requests.
#[derive(Default)]
struct Script {
    responses: Mutex<VecDeque<(u16, String, String)>>,
    requests: Mutex<Vec<String>>,
}

struct Site {
    script: Arc<Script>,
    dir: TempDir,
    port: u16,
}

impl Script {
    fn serve(&self, stream: TcpStream) -> io::Result<()> {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? > 0 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        stream.read_exact(&mut vec![0; length.map_or(0, |length| length.parse().unwrap())])?;
        self.requests.lock().push(head);
        let success = (200, String::new(), String::new());
        let (status, headers, body) = self.responses.lock().pop_front().unwrap_or(success);
        let head = format!("HTTP/1.1 {status} -\r\netag: 1\r\nconnection: close\r\n{headers}");
        write!(stream.get_mut(), "{head}content-length: {}\r\n\r\n{body}", body.len())
    }
}

impl Site {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (port, script) = (listener.local_addr().unwrap().port(), Arc::<Script>::default());
        let shared = script.clone();
        std::thread::spawn(move || {
            listener.incoming().flatten().try_for_each(|it| shared.serve(it))
        });
        Self { script, dir: tempfile::tempdir().unwrap(), port }
    }

    /// Returns options whose credentials are a directory with this one file.
    fn options(&self, url: &str, file: &str, text: &str) -> BucketOptions {
        let dir = tempfile::tempdir_in(&self.dir).unwrap().keep();
        fs::write(dir.join(file), text).unwrap();
        let is_virtual = url.starts_with("oss") || url.starts_with("cos");
        let host = if is_virtual { "localhost" } else { "127.0.0.1" };
        BucketOptions {
            url: url.into(),
            endpoint: format!("http://{host}:{}", self.port),
            region: String::new(),
            virtual_hosted: false,
            credentials: BucketCredentials::Path(dir),
            ca_path: None,
            replication: Default::default(),
            limits: Default::default(),
        }
    }

    fn bucket(&self, url: &str) -> Bucket {
        Bucket::new(&self.options(url, "credentials", KEYS)).unwrap()
    }

    fn fail(&self, status: u16, code: &str, message: &str) {
        let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
        self.script.responses.lock().push_back((status, String::new(), body));
    }

    fn requests(&self) -> Vec<String> {
        std::mem::take(&mut self.script.requests.lock())
    }
}

async fn put(bucket: &Bucket) -> Result<Creation, ObjectError> {
    bucket.create("x/1", "one".into()).await
}

#[tokio::test]
async fn each_cloud_gets_its_own_condition_and_its_conflict_is_understood() {
    let site = Site::new();
    for (url, start, condition, status, code) in [
        ("s3://bucket", "PUT /bucket/x/1 ", "if-none-match: *", 412, "PreconditionFailed"),
        (AZURE, "PUT /account/bucket/x/1 ", "if-none-match: *", 409, "BlobAlreadyExists"),
        ("oss://bucket", "PUT /x/1 ", "x-oss-forbid-overwrite: true", 409, "FileAlreadyExists"),
        ("cos://bucket", "PUT /x/1 ", "x-cos-forbid-overwrite: true", 409, "FileAlreadyExists"),
    ] {
        let bucket = site.bucket(url);
        site.fail(status, code, "");
        assert_eq!(put(&bucket).await, Ok(Creation::Exists), "{url}");
        let request = site.requests().concat();
        assert!(request.starts_with(start) && request.contains(condition), "{request}");
        assert!(request.contains("if-none-match") != request.contains("forbid-overwrite"));
        assert!(!request.contains("checksum"), "{request}");
    }
    site.fail(409, "ContainerBeingDeleted", "");
    put(&site.bucket(AZURE)).await.unwrap_err();
}

#[tokio::test]
async fn an_s3_server_can_be_addressed_in_virtual_hosted_style() {
    let site = Site::new();
    let options = site.options("s3://bucket", "credentials", KEYS);
    let endpoint = format!("http://s3.localhost:{}", site.port);
    put(&Bucket::new(&BucketOptions { endpoint, virtual_hosted: true, ..options }).unwrap())
        .await
        .unwrap();
    let request = site.requests().concat();
    assert!(request.starts_with("PUT /x/1 ") && request.contains("host: bucket.s3.localhost:"));
}

#[tokio::test]
async fn a_domain_that_is_bound_to_a_bucket_is_used_as_it_is() {
    let site = Site::new();
    let endpoint = format!("cname+http://files.localhost:{}", site.port);
    let at_domain = |url| {
        let options = site.options(url, "credentials", KEYS);
        Bucket::new(&BucketOptions { endpoint: endpoint.clone(), ..options })
    };
    put(&at_domain("oss://bucket").unwrap()).await.unwrap();
    let request = site.requests().concat();
    assert!(request.starts_with("PUT /x/1 ") && request.contains("host: files.localhost:"));
    assert_eq!(at_domain("s3://bucket").unwrap_err().key, "objectStoreEndpoint");
}

#[tokio::test]
async fn each_error_names_its_own_cause_in_the_words_of_its_cloud() {
    let site = Site::new();
    let (s3, oss, cos) = ("s3://bucket", "oss://bucket", "cos://bucket");
    let elsewhere = "must be addressed using the specified endpoint</Message><Endpoint>oss-x.test\
                     </Endpoint><Message>";
    for (url, status, code, message, remedy) in [
        (s3, 403, "SecondLevelDomainForbidden", "", "virtual-hosted style: use oss://"),
        (s3, 403, "PathStyleDomainForbidden", "", "objectStoreVirtualHosted"),
        (s3, 403, "QuotaExceeded", "", "raise the quota"),
        (s3, 400, "XMinioAdminBucketQuotaExceeded", "", "raise the quota"),
        (s3, 507, "XMinioStorageFull", "", "free space"),
        (s3, 403, "AccessDenied", "hush may not perform: kms:GenerateDataKey", "kms:Decrypt"),
        (s3, 400, "KMS.DisabledException", "", "enable the bucket's KMS key"),
        (s3, 413, "", "", "client_max_body_size"),
        (s3, 400, "AuthorizationHeaderMalformed", "<Region>eu-west-1</Region>", "at eu-west-1"),
        (s3, 403, "RequestTimeTooSkewed", "", "clock"),
        (s3, 403, "AccessDenied", "", "s3:PutObject"),
        ("s3://bucket--az--x-s3", 403, "AccessDenied", "", "s3express:CreateSession"),
        (oss, 403, "AccessDenied", "", "oss:PutObject"),
        (oss, 403, "AccessDenied", elsewhere, "another region, at oss-x.test"),
        (oss, 403, "InvalidAccessKeyId", "", "AccessKey pair"),
        (oss, 409, "FileImmutable", "", "retention rule"),
        (oss, 400, "PublicEndpointForbidden", "", "internal.aliyuncs.com, or to a domain"),
        (AZURE, 403, "KeyBasedAuthenticationNotPermitted", "", "Workload ID or a managed identity"),
        (cos, 403, "AccessDenied", "", "cos:PutObject"),
        (cos, 403, "SignatureDoesNotMatch", "", "SecretId and SecretKey"),
        (AZURE, 403, "AuthorizationPermissionMismatch", "", "Storage Blob Data Contributor"),
        (AZURE, 403, "AuthenticationFailed", "", "account key or SAS token"),
        (AZURE, 403, "AuthenticationFailed", "Request date header too old", "clock"),
        (AZURE, 403, "AuthorizationFailure", "", "network rules"),
        (AZURE, 403, "KeyVaultEncryptionKeyNotFound", "", "Key Vault"),
        (AZURE, 404, "ContainerNotFound", "", "create the container"),
    ] {
        site.fail(status, code, message);
        let error = put(&site.bucket(url)).await.unwrap_err();
        assert_eq!(matches!(error, ObjectError::Rejected(_)), status < 500, "{error}");
        let text = error.to_string();
        assert!(text.contains(code) && text.contains(remedy), "{text}");
        assert!(
            !text.contains("hush") && text.contains("PutObject") == remedy.contains("PutObject")
        );
    }
    for (status, code) in [(400, "KMS.ThrottlingException"), (503, "QuotaExceeded")] {
        site.fail(status, code, "");
        assert!(matches!(put(&site.bucket(s3)).await, Err(ObjectError::Unavailable(_))));
    }
}

#[tokio::test]
async fn a_checksum_is_sent_once_object_lock_has_demanded_it() {
    let site = Site::new();
    let bucket = site.bucket("s3://bucket");
    let checksums = || -> Vec<bool> {
        let requests = site.requests();
        assert!(requests.iter().all(|request| request.contains("if-none-match: *")));
        requests.iter().map(|request| request.contains("x-amz-checksum-sha256: ")).collect()
    };
    for _ in 0..2 {
        site.fail(400, "InvalidRequest", "required for requests with Object Lock parameters");
    }
    assert!(put(&bucket).await.unwrap_err().to_string().contains("Object Lock demands"));
    assert_eq!(checksums(), [false, true]);
    site.fail(400, "InvalidRequest", "");
    for _ in 0..2 {
        assert_eq!(put(&bucket).await, Ok(Creation::Created));
    }
    assert_eq!(checksums(), [false, true, true]);
}

#[tokio::test]
async fn only_a_backup_does_without_the_condition() {
    let site = Site::new();
    let log = site.bucket("s3://bucket");
    site.fail(501, "NotImplemented", "");
    site.fail(404, "NoSuchKey", "");
    assert_eq!(put(&log.without_fence()).await, Ok(Creation::Created));
    assert!(!site.requests()[2].contains("if-none-match"));
    site.fail(501, "NotImplemented", "");
    assert!(put(&log).await.unwrap_err().to_string().contains("oss://"));
    assert_eq!(site.requests().len(), 1);
}

#[tokio::test]
async fn versioning_that_begins_later_ends_the_puts_of_a_log_at_alibaba_and_tencent() {
    let site = Site::new();
    for cloud in ["oss", "cos"] {
        let log = site.bucket(&format!("{cloud}://bucket"));
        let respond = |version: &str| {
            let header = format!("x-{cloud}-version-id: {version}\r\n");
            site.script.responses.lock().push_back((200, header, String::new()));
        };
        respond("null");
        assert_eq!(put(&log).await, Ok(Creation::Created));
        respond("v1");
        for _ in 0..2 {
            assert!(put(&log).await.unwrap_err().to_string().contains("never had versioning"));
        }
        assert_eq!(site.requests().len(), 2, "a put could have overwritten a seal");
        respond("v2");
        assert_eq!(put(&log.without_fence()).await, Ok(Creation::Created));
        site.requests();
    }
}

#[tokio::test]
async fn credentials_are_read_as_each_cloud_hands_them_out() {
    let site = Site::new();
    let string = "DefaultEndpointsProtocol=https;AccountName=account;AccountKey=aHVzaA==;Suffix=x";
    let alibaba = "export ALIBABA_CLOUD_ACCESS_KEY_ID=id\nexport ALIBABA_CLOUD_ACCESS_KEY_SECRET=s";
    let tencent = "TENCENTCLOUD_SECRET_ID=id\nTENCENTCLOUD_SECRET_KEY=s";
    let (shared_key, signed) = ("authorization: SharedKey account:", "Credential=id/");
    for (url, file, text, sign) in [
        (AZURE, "AZURE_STORAGE_KEY", "aHVzaA==\r\n", shared_key),
        (AZURE, "azurestorageaccountkey", "aHVzaA==", shared_key),
        (AZURE, "AZURE_STORAGE_CONNECTION_STRING", string, shared_key),
        (AZURE, "credentials", string, shared_key),
        (AZURE, "AZURE_STORAGE_SAS_TOKEN", "?sv=1&sig=a%2Bb", "/x/1?sv=1&sig=a%2Bb "),
        ("oss://bucket", "credentials", "\u{feff}AccessKey ID,AccessKey Secret\r\nid,s", signed),
        ("oss://bucket", "credentials", alibaba, signed),
        ("cos://bucket", "credentials", "SecretId,SecretKey\nid,s", signed),
        ("cos://bucket", "credentials", tencent, signed),
    ] {
        let bucket = Bucket::new(&site.options(url, file, text)).unwrap();
        bucket.remove("x/1").await.unwrap();
        let request = site.requests().concat();
        assert!(request.starts_with("DELETE ") && request.contains(sign), "{text}: {request}");
    }
    let google = r#"{"private_key": "hush", "private_key_id": "1", "client_email": "a@b"}"#;
    for (url, file, text, expected) in [
        (AZURE, "AWS_ACCESS_KEY_ID", "hush", "AZURE_STORAGE_KEY"),
        (AZURE, "AZURE_STORAGE_KEY", "hush!", "Base64"),
        (AZURE, "AZURE_STORAGE_SAS_TOKEN", "hush", "sig="),
        ("gs://bucket", "credentials", KEYS, "JSON key of a service account"),
        ("gs://bucket", "project-123.json", google, "private_key"),
        ("oss://bucket", "other", "hush", "ALIBABA_CLOUD_ACCESS_KEY_ID"),
        ("cos://bucket", "other", "hush", "TENCENTCLOUD_SECRET_ID"),
    ] {
        let invalid = Bucket::new(&site.options(url, file, text)).unwrap_err();
        assert_eq!(invalid.key, "objectStoreCredentialsPath");
        assert!(
            invalid.reason.contains(expected) && !invalid.reason.contains("hush"),
            "{invalid:?}"
        );
    }
}
