//! Which message a consumer gets, for how long, and how often.

mod buffer_time;
mod departures;
mod durations;
mod failing_workers;
mod fairness;
mod false_deaths;
mod filters;
mod jobs;
mod leases;
mod names;
mod oldest;
mod order;
pub(crate) mod outages;
mod polls;
mod rates;
mod redrive;
mod reset;
mod restored;
mod retry;
mod session_news;
mod several_queues;
mod sidecar_outages;
mod worker_model;
