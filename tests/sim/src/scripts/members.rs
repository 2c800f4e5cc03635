//! Consumers that brokers have to count as members.

use waybill_protocol::remoting::codes::request;

use super::consumer::Consumer;
use super::verdict::{Verdict, ensure, reach};
use crate::cluster::{Cluster, GROUP, Placement};
use crate::reasons::backlog;

pub(super) async fn joined_watch(cluster: &Cluster) -> Verdict {
    let Cluster { sim, net, .. } = cluster;
    // A NOTIFICATION without a wait only passes a wake-up on.
    let watches = net.taps.observe(|it| {
        it.request.code == request::NOTIFICATION && it.request.ext.get("pollTime") != Some("0")
    });
    let count_members = async {
        sim.sleep(2_000).await;
        let members = backlog(net.brokers(), GROUP).await.unwrap_or_default().members;
        Ok(members.values().filter(|it| it.is_connected).count())
    };
    let join = async {
        sim.sleep(1_000).await;
        Consumer::join(cluster, "second").await?.wait_during(count_members).await
    };
    let first = Consumer::join(cluster, "first").await?;
    let members = first.wait_during(join).await?;

    // A watch shows on the wire when a job ends it.
    reach(watches.count() == 0, "no watch ends while the consumers wait")?;
    for broker in 0..net.brokers().len() {
        cluster.send("job", Placement { broker, ..Placement::default() }).await;
    }
    sim.sleep(100).await;
    reach(watches.count() == net.brokers().len(), "the consumers share a watch on each broker")?;
    ensure(members == 2, format!("{members} of 2 waiting consumers are members"))
}
