//! The requests and the response of one gRPC call.
//!
//! tonic's generated server would copy each request into a buffer of its own and keep that for the
//! life of the call.

use std::convert::Infallible;

use futures::{FutureExt as _, Stream, StreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Response,
    body::{Frame, Incoming},
    header::{CONTENT_TYPE, HeaderName, HeaderValue},
};
use prost::Message;
use tonic::{Status, body::Body, codec::Codec as _, codec::EncodeBody, metadata::MetadataValue};
use waybill_ops::budget::SMALL_BYTES;
use waybill_protocol::grpc::Codec;

use super::framing::{self, Decoder};
use crate::serve::{Chunk, ResponseBody, ResponseFuture, whole};

const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// A response, or the gRPC error that replaces it.
pub type Reply = Result<Response<ResponseBody>, Status>;

/// The messages that a client sends in one call.
#[derive(Debug)]
pub struct Requests {
    body: Incoming,
    decoder: Decoder,
}

impl Requests {
    /// Starts to read messages of at most `max_bytes`.
    ///
    /// # Errors
    /// The headers announce compression.
    pub fn new(headers: &HeaderMap, body: Incoming, max_bytes: usize) -> Result<Self, Status> {
        if let Some(encoding) = headers.get(ENCODING).filter(|encoding| *encoding != "identity") {
            let mut status = Status::unimplemented(format!(
                "the compression {encoding:?} is not supported; compress message bodies instead"
            ));
            let identity = MetadataValue::from_static("identity");
            status.metadata_mut().insert("grpc-accept-encoding", identity);
            return Err(status);
        }
        Ok(Self { body, decoder: Decoder::new(max_bytes) })
    }

    /// Returns the next message, or `None` at the end. Cancelling this loses nothing.
    ///
    /// # Errors
    /// The message is too large or malformed, or the stream broke off.
    pub async fn message<Q: Message + Default>(&mut self) -> Result<Option<Q>, Status> {
        loop {
            if let Some(message) = self.decoder.message()? {
                return Ok(Some(message));
            }
            let Some(frame) = self.body.frame().await else {
                return self.decoder.finish().map(|()| None);
            };
            if let Ok(chunk) = frame.map_err(|error| Status::from_error(error.into()))?.into_data()
            {
                self.decoder.push(chunk);
            }
        }
    }

    /// Reads to the end and returns the first message.
    ///
    /// # Errors
    /// There is no message, or as for [`Self::message`].
    pub async fn single<Q: Message + Default>(self) -> Result<Q, Status> {
        Ok(self.single_if(|_| std::future::ready(Ok::<(), Infallible>(()))).await?.0)
    }

    /// Like [`Self::single`], but asks `admit` about the size of a large message before reading it.
    /// Also returns the answer. A rejected message is skipped, and returned empty.
    pub(super) async fn single_if<Q: Message + Default, T, E, F: Future<Output = Result<T, E>>>(
        mut self,
        admit: impl Fn(usize) -> F,
    ) -> Result<(Q, Result<Option<T>, Box<E>>), Status> {
        let (mut first, mut admitted, mut permit) = (None, SMALL_BYTES, None);
        // Responding before the end would reset the stream.
        while let Some(frame) = self.body.frame().await {
            let frame = frame.map_err(|error| Status::from_error(error.into()))?;
            let Ok(chunk) = frame.into_data() else { continue };
            self.decoder.push(chunk);
            if first.is_none() {
                first = self.decoder.message()?;
            }
            while first.is_some() && self.decoder.message::<()>()?.is_some() {}
            if self.decoder.announced() > admitted {
                admitted = self.decoder.announced();
                match Box::pin(admit(admitted)).await.map_err(Box::new) {
                    Ok(granted) => permit = Some(granted),
                    Err(rejection) => {
                        drop(self.decoder);
                        while let Some(Ok(_skipped)) = self.body.frame().await {}
                        return Ok((Q::default(), Err(rejection)));
                    }
                }
            }
        }
        self.decoder.finish()?;
        let first = first.ok_or_else(|| Status::internal("the call has no request message"))?;
        Ok((first, Ok(permit)))
    }
}

/// Builds a response with one message.
///
/// # Errors
/// The message has 4 GiB or more.
pub fn unary(message: &impl Message) -> Reply {
    Ok(framed(stream::iter([whole(framing::encode(message)?)])))
}

/// Builds a response whose headers go at once and whose messages follow as they come.
pub fn streaming<A: Message + Send + 'static>(
    messages: impl Stream<Item = Result<A, Status>> + Send + 'static,
) -> Response<ResponseBody> {
    let encoder = Codec::<A, ()>::default().encoder();
    // The size of a pop already bounds responses, so no further limit is needed.
    let limit = Some(usize::MAX);
    let body = EncodeBody::new_server(encoder, messages, None, Default::default(), limit);
    response(ResponseBody::Plain(Body::new(body)))
}

/// Like [`streaming`], for messages that are already framed.
pub fn framed(chunks: impl Stream<Item = Chunk> + Send + 'static) -> Response<ResponseBody> {
    let frames = chunks.map(Frame::data).chain(stream::once(async { success() }));
    response(ResponseBody::Chunks(frames.boxed()))
}

/// Turns the work of a call into what [`Http2Server`](crate::serve::Http2Server) runs.
///
/// The future has kilobytes that most calls never touch. Creating it after its box spares copies.
pub fn respond<F>(work: impl FnOnce() -> F) -> ResponseFuture
where
    F: Future<Output = Reply> + Send + 'static,
{
    let to_response = |reply: Reply| Ok::<_, Infallible>(reply.unwrap_or_else(Status::into_http));
    let future: Box<_> = Box::write(Box::new_uninit(), work().map(to_response));
    Box::into_pin(future)
}

fn success() -> Frame<Chunk> {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(STATUS, HeaderValue::from_static("0"));
    Frame::trailers(trailers)
}

fn response(body: ResponseBody) -> Response<ResponseBody> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
