//! JSON calls over HTTP/1.1, as the libraries make them.

use std::error::Error;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, StatusCode, Version, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;

use super::jobs::read_error;
use super::{CALL_TIMEOUT, CallError, identity, socket};

/// Larger than any response of a sidecar.
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;

pub(crate) type TransportError = Box<dyn Error + Send + Sync>;

/// A connection that makes one call at a time. A call opens it if necessary.
pub(crate) struct Http1Client {
    endpoint: String,
    headers: HeaderMap,
    sender: Option<SendRequest<Full<Bytes>>>,
}

impl Http1Client {
    pub(crate) fn new(endpoint: &str) -> Self {
        Self { endpoint: endpoint.to_owned(), headers: identity::credentials(), sender: None }
    }

    /// Returns the body of a successful response.
    pub(crate) async fn post(&mut self, path: &str, body: String) -> Result<Bytes, CallError> {
        match self.respond(path, body).await? {
            (StatusCode::OK, body) => Ok(body),
            (status, body) => Err(read_error(status, &body)),
        }
    }

    /// Makes a POST, and returns any response.
    pub(crate) async fn respond(
        &mut self,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), CallError> {
        let response = timeout(CALL_TIMEOUT, self.exchange(Method::POST, path, body)).await;
        response.map_err(|_| CallError::late())?.map_err(CallError::unavailable)
    }

    /// Asks whether a topic exists and is a job queue, and returns any response.
    pub(crate) async fn find_topic(
        &mut self,
        topic: &str,
    ) -> Result<(StatusCode, Bytes), CallError> {
        let path = format!("/v1/topics/{}", super::segment(topic));
        let response =
            timeout(CALL_TIMEOUT, self.exchange(Method::GET, &path, String::new())).await;
        response.map_err(|_| CallError::late())?.map_err(CallError::unavailable)
    }

    /// Makes any call. The caller adds a timeout.
    pub(crate) async fn exchange(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), TransportError> {
        // A call that fails or is cancelled drops the connection.
        let mut sender = match self.sender.take().filter(|sender| !sender.is_closed()) {
            Some(sender) => sender,
            None => connect(&self.endpoint).await?,
        };
        let head = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, self.endpoint.as_str());
        let mut request = head.body(Full::new(Bytes::from(body)))?;
        request.headers_mut().extend(self.headers.clone());
        sender.ready().await?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes();
        self.sender = Some(sender);
        Ok((head.status, body))
    }
}

async fn connect(endpoint: &str) -> Result<SendRequest<Full<Bytes>>, TransportError> {
    let stream = socket::open(endpoint, Version::HTTP_11).await?;
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    // It ends with its sender, which also reports its errors.
    tokio::spawn(connection);
    Ok(sender)
}
