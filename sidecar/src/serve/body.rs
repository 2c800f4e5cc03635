//! The body of a response.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes, buf::Chain};
use futures::stream::BoxStream;
use hyper::body::{Body, Frame, SizeHint};
use tonic::Status;

/// Two pieces that share a frame and a system call, so that a large second one is not copied.
pub type Chunk = Chain<Bytes, Bytes>;

/// What follows the headers of a response.
pub enum ResponseBody {
    /// A body whose frames have one piece each.
    Plain(tonic::body::Body),
    /// A body of unknown length.
    Chunks(BoxStream<'static, Frame<Chunk>>),
}

/// Returns a chunk of one piece.
pub fn whole(bytes: Bytes) -> Chunk {
    bytes.chain(Bytes::new())
}

impl Default for ResponseBody {
    fn default() -> Self {
        Self::Plain(tonic::body::Body::empty())
    }
}

impl Body for ResponseBody {
    type Data = Chunk;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, Status>>> {
        match self.get_mut() {
            Self::Plain(body) => Pin::new(body).poll_frame(context).map_ok(|it| it.map_data(whole)),
            Self::Chunks(frames) => frames.as_mut().poll_next(context).map(|frame| frame.map(Ok)),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Plain(body) if body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Plain(body) => body.size_hint(),
            Self::Chunks(_) => SizeHint::default(),
        }
    }
}
