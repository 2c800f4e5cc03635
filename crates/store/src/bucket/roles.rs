//! Exchanges a pod's OIDC token for the temporary keys of a role, at Alibaba (RRSA) or Tencent.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use object_store::client::{HttpRequest, HttpService};
use reqwest::Method;
use reqwest::header::HeaderValue;
use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio::sync::Mutex;
use tokio::time::Instant;
use waybill_ops::clock::now_ms;
use waybill_ops::config::Invalid;
use waybill_ops::key_files::read_text;

use super::credentials::is_word;
use super::dialect::Dialect;
use super::errors::generic;
use super::http::{Transport, body_start};
use super::identity::RENEWAL_MARGIN;
use super::options::is_name;

/// The shortest maximum that a role can have.
const LIFETIME: Duration = Duration::from_secs(3600);
const SESSION_NAME: &str = "waybill";

/// A role that a pod may assume.
pub(super) struct Role {
    dialect: Dialect,
    transport: Transport,
    endpoint: String,
    role: String,
    provider: String,
    token_file: PathBuf,
    /// Only Tencent needs one.
    region: String,
    /// The keys, and the time to renew them.
    keys: Mutex<Option<(Arc<AwsCredential>, Instant)>>,
}

impl Role {
    /// Reads the variables that the cloud's webhook gives a pod.
    pub(super) fn new(
        dialect: Dialect,
        transport: Transport,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, Invalid> {
        let require = |name: &str| {
            variable(name).ok_or_else(|| {
                let remedy = dialect.identity_remedy();
                let reason = format!("needs the pod's identity, but {name} is not set; {remedy}");
                Invalid::new("objectStoreCredentials", reason)
            })
        };
        let (role, provider, token_file, region, endpoint) = if dialect == Dialect::Oss {
            (
                require("ALIBABA_CLOUD_ROLE_ARN")?,
                require("ALIBABA_CLOUD_OIDC_PROVIDER_ARN")?,
                require("ALIBABA_CLOUD_OIDC_TOKEN_FILE")?,
                String::new(),
                variable("ALIBABA_CLOUD_STS_ENDPOINT").unwrap_or("sts.aliyuncs.com".into()),
            )
        } else {
            (
                require("TKE_ROLE_ARN")?,
                require("TKE_PROVIDER_ID")?,
                require("TKE_WEB_IDENTITY_TOKEN_FILE")?,
                require("TKE_REGION")?,
                variable("TENCENTCLOUD_STS_ENDPOINT").unwrap_or("sts.tencentcloudapi.com".into()),
            )
        };
        let scheme = if endpoint.contains("://") { "" } else { "https://" };
        let endpoint = format!("{scheme}{}/", endpoint.trim_end_matches('/'));
        let (token_file, keys) = (token_file.into(), Mutex::new(None));
        Ok(Self { dialect, transport, endpoint, role, provider, token_file, region, keys })
    }

    async fn assume(&self) -> object_store::Result<AwsCredential> {
        let token = read_text(&self.token_file).map_err(generic)?;
        let (request, names) = if self.dialect == Dialect::Oss {
            (self.alibaba_request(&token)?, ["AccessKeyId", "AccessKeySecret", "SecurityToken"])
        } else {
            (self.tencent_request(&token)?, ["TmpSecretId", "TmpSecretKey", "Token"])
        };
        let body = body_start(self.transport.call(request).await.map_err(generic)?).await;
        let answer: Value = serde_json::from_str(&body).unwrap_or_default();
        let answer = answer.get("Response").unwrap_or(&answer);
        let text = |path: &str| answer.pointer(path).and_then(Value::as_str);
        let field = |name| text(&format!("/Credentials/{name}")).filter(|value| is_word(value));
        let [Some(id), Some(secret), Some(token)] = names.map(field) else {
            // Tencent reports errors with status 200.
            let code = text("/Error/Code").filter(|code| is_name(code)).unwrap_or("no keys");
            return Err(generic(format!("the token service answered {code}")));
        };
        Ok(AwsCredential {
            key_id: id.into(),
            secret_key: secret.into(),
            token: Some(token.into()),
        })
    }

    fn alibaba_request(&self, token: &str) -> object_store::Result<HttpRequest> {
        let now = OffsetDateTime::from_unix_timestamp(now_ms() / 1000)
            .map_err(|error| generic(error.to_string()))?;
        let ((year, month, day), (hour, minute, second)) = (now.to_calendar_date(), now.to_hms());
        let month = u8::from(month);
        let query = format!(
            "?Action=AssumeRoleWithOIDC&Format=JSON&Version=2015-04-01\
             &Timestamp={year}-{month:02}-{day:02}T{hour:02}%3A{minute:02}%3A{second:02}Z"
        );
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("RoleArn", &self.role)
            .append_pair("OIDCProviderArn", &self.provider)
            .append_pair("OIDCToken", token)
            .append_pair("RoleSessionName", SESSION_NAME)
            .append_pair("DurationSeconds", &LIFETIME.as_secs().to_string())
            .finish();
        self.post(&query, &[("content-type", "application/x-www-form-urlencoded")], form)
    }

    fn tencent_request(&self, token: &str) -> object_store::Result<HttpRequest> {
        let now = (now_ms() / 1000).to_string();
        let headers = [
            ("content-type", "application/json"),
            ("authorization", "SKIP"),
            ("x-tc-action", "AssumeRoleWithWebIdentity"),
            ("x-tc-version", "2018-08-13"),
            ("x-tc-region", self.region.as_str()),
            ("x-tc-timestamp", now.as_str()),
        ];
        let body = json!({
            "RoleArn": self.role,
            "ProviderId": self.provider,
            "WebIdentityToken": token,
            "RoleSessionName": SESSION_NAME,
            "DurationSeconds": LIFETIME.as_secs(),
        });
        self.post("", &headers, body.to_string())
    }

    fn post(
        &self,
        query: &str,
        headers: &[(&'static str, &str)],
        body: String,
    ) -> object_store::Result<HttpRequest> {
        let mut request = HttpRequest::new(body.into());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = format!("{}{query}", self.endpoint).parse().map_err(generic)?;
        for (name, value) in headers {
            request.headers_mut().insert(*name, HeaderValue::from_str(value).map_err(generic)?);
        }
        Ok(request)
    }
}

#[async_trait]
impl CredentialProvider for Role {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let (mut keys, now) = (self.keys.lock().await, Instant::now());
        if let Some((credential, _)) = keys.as_ref().filter(|(_, renewal)| now < *renewal) {
            return Ok(credential.clone());
        }
        let credential = Arc::new(self.assume().await?);
        *keys = Some((credential.clone(), now + LIFETIME.saturating_sub(RENEWAL_MARGIN)));
        Ok(credential)
    }
}

// Derived output would contain the keys.
impl fmt::Debug for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.role)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::TcpListener;

    use super::*;

    /// Asks a service on loopback that answers once. Returns the result and the request.
    async fn exchange(dialect: Dialect, status: u16, answer: Value) -> (String, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let service = std::thread::spawn(move || {
            let (mut stream, mut head) =
                (BufReader::new(listener.accept().unwrap().0), String::new());
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).unwrap() > 0 {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let mut body = vec![0; length.unwrap().parse().unwrap()];
            stream.read_exact(&mut body).unwrap();
            let answer = answer.to_string();
            let length = answer.len();
            write!(
                stream.get_mut(),
                "HTTP/1.1 {status} -\r\ncontent-length: {length}\r\n\r\n{answer}"
            )
            .unwrap();
            head + &String::from_utf8(body).unwrap()
        });
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "pod.token\n").unwrap();
        let variable = |name: &str| {
            Some(match name.rsplit('_').next() {
                Some("ENDPOINT") => endpoint.clone(),
                Some("FILE") => file.path().display().to_string(),
                _ => name.to_owned(),
            })
        };
        let role = Role::new(dialect, Transport::new(None, None).unwrap(), variable).unwrap();
        assert!(role.endpoint.starts_with(&endpoint));
        let result = match role.get_credential().await {
            Ok(keys) => {
                assert_eq!(role.get_credential().await.unwrap(), keys, "asked twice");
                format!("{} {} {:?}", keys.key_id, keys.secret_key, keys.token)
            }
            Err(error) => crate::bucket::errors::root_cause(&error),
        };
        (result, service.join().unwrap())
    }

    #[tokio::test]
    async fn alibaba_exchanges_a_token() {
        let keys = json!({ "AccessKeyId": "i", "AccessKeySecret": "s", "SecurityToken": "t" });
        let (result, request) = exchange(Dialect::Oss, 200, json!({ "Credentials": keys })).await;
        assert_eq!(result, r#"i s Some("t")"#);
        for part in ["POST /?Action=AssumeRoleWithOIDC&", "&OIDCToken=pod.token&", "_ROLE_ARN&"] {
            assert!(request.contains(part), "{request}");
        }
        let refusal = json!({ "Code": "AuthenticationFail.NoPermission", "Message": "pod.token" });
        let (result, _) = exchange(Dialect::Oss, 403, refusal).await;
        assert_eq!(result, "403 Forbidden (AuthenticationFail.NoPermission)");
    }

    #[tokio::test]
    async fn tencent_exchanges_a_token() {
        let keys = json!({ "TmpSecretId": "i", "TmpSecretKey": "s", "Token": "t" });
        let answer = json!({ "Response": { "Credentials": keys } });
        let (result, request) = exchange(Dialect::Cos, 200, answer).await;
        assert_eq!(result, r#"i s Some("t")"#);
        for part in ["x-tc-action: AssumeRoleWithWebIdentity", r#""WebIdentityToken":"pod.token""#]
        {
            assert!(request.contains(part), "{request}");
        }
        let refusal = json!({ "Response": { "Error": { "Code": "UnauthorizedOperation" } } });
        let (result, _) = exchange(Dialect::Cos, 200, refusal).await;
        assert_eq!(result, "the token service answered UnauthorizedOperation");
    }

    #[test]
    fn a_pod_without_a_role_is_told_what_it_lacks() {
        let role = Role::new(Dialect::Oss, Transport::new(None, None).unwrap(), |_| None);
        assert!(
            role.unwrap_err().reason.contains("ALIBABA_CLOUD_ROLE_ARN is not set; set up RRSA")
        );
    }
}
