//! Joins the calls that wait for a connection into one statement.
//!
//! A takeover reads thousands of chunks, and a checkpoint removes as many. Each would otherwise be
//! a replicated commit of its own.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_postgres::Row;

use super::errors::unavailable;
use super::pool::{Lane, Pool};
use super::statements::{Call, column};
use crate::bucket::interface::ObjectError;

/// The contents of an object, if the statement returned any.
type Response = Result<Option<Bytes>, ObjectError>;

struct Request {
    path: String,
    caller: oneshot::Sender<Response>,
}

pub(super) struct Combiner {
    lane: Lane,
    statement: fn(Vec<String>) -> Call,
    /// Unless this is empty, one task is waiting for a connection.
    waiting: Mutex<Vec<Request>>,
}

impl Combiner {
    pub(super) fn new(lane: Lane, statement: fn(Vec<String>) -> Call) -> Arc<Self> {
        Arc::new(Self { lane, statement, waiting: Mutex::default() })
    }

    pub(super) async fn call(self: &Arc<Self>, pool: &Arc<Pool>, path: String) -> Response {
        let (caller, response) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            if waiting.is_empty() {
                pool.runtime.spawn(self.clone().run(pool.clone()));
            }
            // The repeats of a long outage must not pile up.
            if waiting.len() == waiting.capacity() {
                waiting.retain(|request| !request.caller.is_closed());
            }
            waiting.push(Request { path, caller });
        }
        response.await.map_err(|_| unavailable("no response"))?
    }

    async fn run(self: Arc<Self>, pool: Arc<Pool>) {
        let reservation = pool.reserve(self.lane).await;
        let mut requests = std::mem::take(&mut *self.waiting.lock());
        requests.retain(|request| !request.caller.is_closed());
        let call = (self.statement)(requests.iter().map(|it| it.path.clone()).collect());
        let found = async { by_path(pool.run(reservation?, &call).await?) }.await;
        for Request { path, caller } in requests {
            let response = found.as_ref().map(|found| found.get(&path).cloned());
            // The caller may have left meanwhile.
            let _ = caller.send(response.map_err(Clone::clone));
        }
    }
}

fn by_path(rows: Vec<Row>) -> Result<HashMap<String, Bytes>, ObjectError> {
    let mut found = HashMap::new();
    for row in rows {
        if let Some(path) = column::<Option<String>>(&row, "name")? {
            found.insert(path, Bytes::copy_from_slice(column(&row, "bytes")?));
        }
    }
    Ok(found)
}
