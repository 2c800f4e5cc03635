//! Watches for nodes that are cordoned, lost or about to be removed.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use k8s_openapi::api::core::v1::{Node, NodeSpec};
use kube::core::{ApiResource, NotUsed, Object};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tracing::warn;

use crate::reconcile::Context;

/// The taints that announce a node's removal, with the milliseconds that it then has, if known.
const TAINTS: [(&str, Option<i64>); 4] = [
    ("ToBeDeletedByClusterAutoscaler", None),
    ("karpenter.sh/disrupted", None),
    ("aws-node-termination-handler/spot-itn", Some(120_000)),
    ("cloud.google.com/impending-node-termination", Some(30_000)),
];
/// The taints of a node that has stopped reporting, or cannot run its pods.
const FAILURES: [&str; 2] = ["node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready"];
/// The time that a job has to move after a taint that its group names, or a preemption. Workers
/// stop a job 15 s before the end that they are told.
pub(super) const MOVE_MS: i64 = 17_000;
/// Page size of the list that starts the watch.
const PAGE: u32 = 50;

/// A node without its status, which is most of it.
type BareNode = Object<NodeSpec, NotUsed>;

/// The nodes that are leaving, by name, each with the time of its end if that is known.
pub(super) type LeavingNodes = BTreeMap<String, Option<i64>>;

/// A node that is cordoned or tainted.
#[derive(Debug, Clone)]
struct MarkedNode {
    is_cordoned: bool,
    taints: BTreeMap<String, TaintTimes>,
}

#[derive(Debug, Clone, Copy)]
struct TaintTimes {
    /// The time that the taint states, or else `seen_ms`.
    added_ms: i64,
    seen_ms: i64,
}

type MarkedNodes = BTreeMap<String, MarkedNode>;

/// The result of the watch so far.
#[derive(Debug, Clone, Default)]
pub(super) struct Nodes {
    marked: Arc<MarkedNodes>,
    /// Whether the first list has neither ended nor failed.
    pub(super) is_loading: bool,
    pub(super) is_forbidden: bool,
}

impl Nodes {
    /// Returns the nodes with a taint in `move_on`, and if `is_protected` all others that leave.
    pub(super) fn leaving(&self, is_protected: bool, move_on: &[&String]) -> LeavingNodes {
        let mut leaving = LeavingNodes::new();
        for (name, node) in &*self.marked {
            let named = move_on.iter().filter_map(|key| node.taints.get(*key));
            let mut ends: Vec<_> = named.map(|taint| Some(taint.seen_ms + MOVE_MS)).collect();
            if is_protected {
                ends.extend(node.is_cordoned.then_some(None));
                for (key, notice_ms) in TAINTS {
                    let end = |taint: &TaintTimes| Some(taint.added_ms.saturating_add(notice_ms?));
                    ends.extend(node.taints.get(key).map(end));
                }
            }
            if !ends.is_empty() {
                leaving.insert(name.clone(), ends.into_iter().flatten().min());
            }
        }
        leaving
    }

    /// Returns whether Kubernetes regards a node as failed. Its pods may still be working.
    pub(super) fn has_failed(&self, name: &str) -> bool {
        let node = self.marked.get(name);
        node.is_some_and(|node| FAILURES.iter().any(|key| node.taints.contains_key(*key)))
    }
}

/// A watch that ends when it is dropped.
pub(super) struct NodeWatch {
    nodes: Arc<Mutex<Nodes>>,
    _task: JoinSet<()>,
}

impl NodeWatch {
    pub(super) fn start(context: &Context) -> Self {
        let nodes = Arc::new(Mutex::new(Nodes { is_loading: true, ..Nodes::default() }));
        let mut task = JoinSet::new();
        task.spawn(watch(context.clone(), nodes.clone()));
        Self { nodes, _task: task }
    }

    pub(super) fn nodes(&self) -> Nodes {
        self.nodes.lock().clone()
    }
}

async fn watch(context: Context, nodes: Arc<Mutex<Nodes>>) {
    let api = Api::<BareNode>::all_with(context.client, &ApiResource::erase::<Node>(&()));
    let config = watcher::Config::default().page_size(PAGE);
    // `Init` precedes every failed list, and would reset the backoff.
    let listed = Mutex::new(MarkedNodes::new());
    let without_init = watcher(api, config).filter(|event| {
        let is_init = matches!(event, Ok(watcher::Event::Init));
        if is_init {
            listed.lock().clear();
        }
        std::future::ready(!is_init)
    });
    let mut events = without_init.default_backoff().boxed();
    while let Some(event) = events.next().await {
        let (mut nodes, now_ms) = (nodes.lock(), context.clock.now_ms());
        nodes.is_forbidden = event.as_ref().is_err_and(is_forbidden);
        match event {
            Ok(watcher::Event::Init) => {}
            Ok(watcher::Event::InitApply(node)) => {
                let mut listed = listed.lock();
                let known = nodes.marked.get(&node.name_any());
                listed.extend(known.map(|it| (node.name_any(), it.clone())));
                record(&mut listed, &node, now_ms);
            }
            Ok(watcher::Event::InitDone) => {
                nodes.marked = Arc::new(std::mem::take(&mut *listed.lock()));
                nodes.is_loading = false;
            }
            Ok(watcher::Event::Apply(node)) => {
                record(Arc::make_mut(&mut nodes.marked), &node, now_ms)
            }
            Ok(watcher::Event::Delete(node)) => {
                Arc::make_mut(&mut nodes.marked).remove(&node.name_any());
            }
            Err(error) => {
                warn!(%error, "cannot watch the nodes, retrying");
                nodes.is_loading = false;
                if nodes.is_forbidden {
                    // The end of a cordon would go unnoticed.
                    nodes.marked = Arc::default();
                }
            }
        }
    }
}

fn is_forbidden(error: &watcher::Error) -> bool {
    use watcher::Error::{InitialListFailed, WatchError, WatchFailed, WatchStartFailed};
    match error {
        InitialListFailed(kube::Error::Api(status))
        | WatchStartFailed(kube::Error::Api(status))
        | WatchFailed(kube::Error::Api(status))
        | WatchError(status) => status.code == 403,
        _ => false,
    }
}

/// Updates a node's entry. A notice counts from the time at which it was first seen.
fn record(marked: &mut MarkedNodes, node: &BareNode, now_ms: i64) {
    let known = marked.remove(&node.name_any()).map(|it| it.taints).unwrap_or_default();
    let mut taints = BTreeMap::new();
    for taint in node.spec.taints.iter().flatten() {
        let added_ms = taint.time_added.as_ref().map_or(now_ms, |it| it.0.as_millisecond());
        let new = TaintTimes { added_ms, seen_ms: now_ms };
        taints.insert(taint.key.clone(), known.get(&taint.key).copied().unwrap_or(new));
    }
    let is_cordoned = node.spec.unschedulable == Some(true);
    if is_cordoned || !taints.is_empty() {
        marked.insert(node.name_any(), MarkedNode { is_cordoned, taints });
    }
}
