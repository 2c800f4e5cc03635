//! Signatures that cover the tag of a large body in its place.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use parking_lot::Mutex;
use waybill_ops::access::remoting::{BODY_TAG, Credentials};
use waybill_ops::config::Live;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{request::SEND_MESSAGE, response};
use waybill_sidecar::backend::{
    LocalTransport, RemoteTransport, SigningTransport, Transport, remote_options,
};
use waybill_sidecar::config::Config;

use super::managed::{ROOT, guard};
use super::rig::command;
use crate::support::PATIENCE;
use crate::support::broker::BrokerRig;
use crate::support::process::Dir;

fn send(byte: u8) -> Command {
    let ext = command(SEND_MESSAGE, "").ext;
    Command { ext, ..Command::request(SEND_MESSAGE) }.with_body(vec![byte; 1_000])
}

async fn deliver(address: String, request: Command) -> Command {
    let transport = RemoteTransport::new(remote_options(&Config::default()));
    transport.call(&address, request, PATIENCE).await.expect("a response")
}

#[tokio::test]
async fn a_tagged_signature_fits_only_its_own_body_fields_and_key() {
    let dir = Dir::new();
    let rig = BrokerRig::with(guard(&dir)).await;
    let signed = |key: &str| {
        let mut request = send(1);
        request.ext.set(BODY_TAG, "1");
        Credentials::new(ROOT.0, key).sign(&mut request);
        request
    };
    assert_eq!(deliver(rig.address.clone(), signed(ROOT.1)).await.code, response::SUCCESS);
    let (mut other_queue, mut untagged) = (signed(ROOT.1), signed(ROOT.1));
    other_queue.ext.set("queueId", "1");
    untagged.ext = untagged.ext.iter().filter(|(name, _)| *name != BODY_TAG).collect();
    let bodies = [send(2).body, send(1).body.slice(1..), Bytes::new()];
    let other_bodies = bodies.map(|body| signed(ROOT.1).with_body(body));
    for changed in [signed("other"), other_queue, untagged].into_iter().chain(other_bodies) {
        assert_eq!(deliver(rig.address.clone(), changed).await.code, response::NO_PERMISSION);
    }
}

#[tokio::test]
async fn tags_are_used_after_an_offer_and_dropped_for_an_older_broker() {
    let dir = Dir::new();
    let rig = BrokerRig::with(guard(&dir)).await;
    let (address, tagged) = (rig.address.clone(), Arc::new(Mutex::new(Vec::new())));
    let seen = Arc::clone(&tagged);
    // From the third request on, the broker acts like one that knows no tags.
    let network = LocalTransport::new(move |request| {
        let is_tagged = request.ext.get(BODY_TAG).is_some();
        seen.lock().push(is_tagged);
        let (is_old, address) = (seen.lock().len() > 2, address.clone());
        async move {
            if is_old && is_tagged {
                return Command::response(response::NO_PERMISSION, "wrong signature");
            }
            let answer = deliver(address, request).await;
            if is_old { Command::response(answer.code, "") } else { answer }
        }
        .boxed()
    });
    let keys = Arc::new(Live::fixed(Credentials::new(ROOT.0, ROOT.1)));
    let signing = SigningTransport::optional(network, Some(keys));
    for byte in 0..4 {
        let answer = signing.call("broker", send(byte), PATIENCE).await.expect("a response");
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    }
    assert_eq!(*tagged.lock(), [false, true, true, false, false]);
}
