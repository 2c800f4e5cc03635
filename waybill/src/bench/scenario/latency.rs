//! Measures pairs of a send and an ack at a fixed rate, with or without a sidecar.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::address;
use crate::bench::clients::Clients;
use crate::bench::direct::{Delivery, DirectClient};
use crate::bench::fill::{Messages, fill};
use crate::bench::load::{CallFailure, Plan, Record};
use crate::bench::measurement::{Measurement, conclude};
use crate::bench::options::{Load, Options};
use crate::client::{Client, Receipt, ReceiveOptions};
use crate::failure::Failure;
use crate::output::Format;

/// Long enough for any run. A renewing sidecar uses its own duration instead.
const INVISIBLE: Duration = Duration::from_secs(3600);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Bypass the sidecar and use remoting: host:port of a name server or Waybill broker
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "endpoint")]
    #[arg(value_parser = address::parse)]
    direct: Option<String>,
    /// Fixed number of send and ack pairs per second
    #[arg(long, default_value_t = 300.0, value_parser = super::rate)]
    rate: f64,
}

/// The server under test and the deliveries still to be acknowledged.
enum Target {
    Sidecar {
        clients: Clients,
        messages: Messages,
        receive_options: ReceiveOptions,
        leased: Mutex<Vec<Receipt>>,
    },
    Broker {
        direct: DirectClient,
        leased: Mutex<Vec<Delivery>>,
    },
}

impl Args {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        let load = &self.options.load;
        load.check()?;
        // Each send is paired with the ack of a message received during setup.
        let leased = ((load.warmup + load.duration).as_secs_f64() * self.rate).ceil() as usize + 1;
        let (target, at) = match &self.direct {
            Some(namesrv) => (Target::broker(namesrv, load, leased).await?, namesrv),
            None => (
                Target::sidecar(&self.options, leased, format).await?,
                &self.options.endpoint.endpoint,
            ),
        };
        let target = Arc::new(target);
        let mut run = Measurement::new(
            "latency",
            Plan::new(load.warmup, load.duration, Some(self.rate), None),
        );
        for number in 0..load.in_flight as usize {
            run.workers.spawn(worker(run.plan.clone(), target.clone(), number));
        }
        let (report, record) = run.finish(load, at, format).await?;
        if let Some(Target::Sidecar { clients, .. }) = Arc::into_inner(target) {
            clients.close().await;
        }
        conclude(format, &report, record)
    }
}

/// The ack starts when the send returns, and is timed from then.
async fn worker(plan: Arc<Plan>, target: Arc<Target>, number: usize) -> Record {
    let mut record = Record::default();
    while let Some(due) = plan.next().await {
        match target.send(number).await {
            Ok(()) => record.done(&plan, "send", due, 1),
            Err(problem) => record.failed(problem).await,
        }
        let from = Instant::now();
        match target.ack(number).await {
            Ok(()) => record.timed(&plan, "ack", from),
            Err(problem) => record.failed(problem).await,
        }
    }
    record
}

impl Target {
    async fn broker(namesrv: &str, load: &Load, count: usize) -> Result<Self, Failure> {
        let direct = DirectClient::open(namesrv, load).await?;
        let leased = direct.lease_messages(count).await?;
        Ok(Self::Broker { direct, leased: Mutex::new(leased) })
    }

    async fn sidecar(options: &Options, count: usize, format: Format) -> Result<Self, Failure> {
        let clients = Clients::consumers(options).await?;
        // Ask for renewal as push consumers do, so that the sidecar has to track the handles.
        let receive_options = super::receive_options(&options.load, INVISIBLE, true);
        super::empty_topic(&clients, &receive_options).await?;
        fill(options, count as u64, format).await?;
        let leased = Mutex::new(super::lease_messages(&clients, &receive_options, count).await?);
        Ok(Self::Sidecar { clients, messages: Messages::new(options), receive_options, leased })
    }

    async fn send(&self, worker: usize) -> Result<(), CallFailure> {
        match self {
            Self::Broker { direct, .. } => direct.send(worker).await,
            Self::Sidecar { clients, messages, .. } => {
                Ok(client(clients, worker)?.send(vec![messages.next()]).await.map(drop)?)
            }
        }
    }

    async fn ack(&self, worker: usize) -> Result<(), CallFailure> {
        match self {
            Self::Broker { direct, leased } => {
                let one = leased.lock().pop().ok_or_else(nothing_left)?;
                direct.ack(worker, &one).await
            }
            Self::Sidecar { clients, receive_options, leased, .. } => {
                let one = leased.lock().pop().ok_or_else(nothing_left)?;
                let results = client(clients, worker)?
                    .ack(&receive_options.topic, &receive_options.group, vec![one])
                    .await?;
                results.into_iter().try_for_each(|result| Ok(result?))
            }
        }
    }
}

fn client(clients: &Clients, worker: usize) -> Result<Client, CallFailure> {
    clients.for_worker(worker).ok_or_else(nothing_left)
}

fn nothing_left() -> CallFailure {
    CallFailure {
        label: "nothing left".to_owned(),
        failure: Failure::failed("nothing is left to acknowledge"),
    }
}
