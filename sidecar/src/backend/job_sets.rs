//! Requests about many jobs, to all brokers of their topic.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use waybill_admin::jobs::{Brokers, Counted, Jobs, JobsError, Tallied};
use waybill_ops::access::remoting::Step;
use waybill_protocol::internal::jobs::{Statuses, StatusesQuery};
use waybill_protocol::internal::tallies::TallyQuery;
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{Command, JsonBody as _};

use super::error::{BackendError, Subject, from_response, unreadable};
use super::jobs::{admit_records, charge_record};
use super::routes::TopicRoute;
use super::service::MessageService;

/// The brokers that may have a group's jobs on a topic.
pub(crate) struct TopicBrokers<'a> {
    service: &'a MessageService,
    route: Arc<TopicRoute>,
    subject: Subject<'a>,
}

impl MessageService {
    pub(crate) async fn topic_brokers<'a>(
        &'a self,
        group: &'a str,
        topic: &'a str,
    ) -> Result<TopicBrokers<'a>, BackendError> {
        let subject = Subject { topic, group, by_handle: false };
        Ok(TopicBrokers { service: self, route: self.route(topic).await?, subject })
    }

    /// Counts a group's jobs on a topic by state.
    pub(crate) async fn job_counts(
        &self,
        group: &str,
        topic: &str,
    ) -> Result<Counted, BackendError> {
        let brokers = self.topic_brokers(group, topic).await?;
        let mut counted = brokers.jobs().counts().await;
        if brokers.have_changed() {
            let brokers = self.topic_brokers(group, topic).await?;
            counted = brokers.jobs().counts().await;
        }
        counted.map_err(|error| brokers.error(error))
    }

    /// Counts the selected jobs by state, and in groups.
    pub(crate) async fn tally_jobs(
        &self,
        (group, topic): (&str, &str),
        TallyQuery { filter, by, max }: &TallyQuery,
    ) -> Result<Tallied, BackendError> {
        let brokers = self.topic_brokers(group, topic).await?;
        let mut tallied = brokers.jobs().tally(filter, *by, *max).await;
        if brokers.have_changed() {
            let brokers = self.topic_brokers(group, topic).await?;
            tallied = brokers.jobs().tally(filter, *by, *max).await;
        }
        tallied.map_err(|error| brokers.error(error))
    }

    /// Asks one broker for many jobs. It waits for the first end among those that it has.
    pub(super) async fn statuses_at(
        &self,
        broker: &str,
        subject: Subject<'_>,
        query: &StatusesQuery,
        wait: Duration,
    ) -> Result<Statuses, BackendError> {
        let mut request = Command::request(own::JOB_STATUSES).with_json(query);
        request.ext.set("consumerGroup", subject.group);
        request.ext.set("topic", subject.topic);
        request.ext.set("waitMs", wait.as_micros().div_ceil(1_000).to_string());
        if query.only_ends {
            self.add_uptime(&mut request);
        }
        let answer =
            self.call(broker, subject.topic, request, self.request_timeout() + wait).await?;
        match answer.code {
            response::SUCCESS => {
                admit_records(subject.topic, &answer)?;
                let mut found = Statuses::from_json(&answer.body).map_err(unreadable)?;
                found.jobs.iter_mut().for_each(|(_, job)| charge_record(subject.topic, job));
                Ok(found)
            }
            response::TOPIC_NOT_EXIST => Ok(Statuses::default()),
            _ => Err(from_response(&answer, subject)),
        }
    }
}

impl TopicBrokers<'_> {
    pub(crate) fn jobs(&self) -> Jobs<'_> {
        Jobs { brokers: self, group: self.subject.group, topic: self.subject.topic }
    }

    pub(crate) fn error(&self, error: JobsError) -> BackendError {
        match error {
            JobsError::Cursor => BackendError::Illegal(error.to_string()),
            JobsError::Unavailable(reason) => BackendError::Unavailable(reason),
            JobsError::Broker(waybill_admin::Error::Unreadable(reason)) => unreadable(reason),
            JobsError::Broker(waybill_admin::Error::Refused { code, remark }) => {
                from_response(&Command::response(code, remark), self.subject)
            }
        }
    }

    pub(crate) async fn statuses(
        &self,
        broker: &str,
        query: &StatusesQuery,
        wait: Duration,
    ) -> Result<Statuses, BackendError> {
        self.check(broker)?;
        let statuses = self.service.statuses_at(broker, self.subject, query, wait).await?;
        self.check_placement()?;
        Ok(statuses)
    }

    /// Returns whether a response has shown that these are no longer the topic's brokers.
    pub(crate) fn have_changed(&self) -> bool {
        self.service.inner.routes.has_moved(self.subject.topic, &self.route)
    }

    fn check_placement(&self) -> Result<(), BackendError> {
        if self.have_changed() {
            let reason = format!("the job queue {} has just moved; retry", self.subject.topic);
            return Err(BackendError::Unavailable(reason));
        }
        Ok(())
    }

    fn check(&self, name: &str) -> Result<(), BackendError> {
        if self.route.silent_sources.iter().any(|source| source == name) {
            return Err(BackendError::Unavailable(format!("{name} does not answer")));
        }
        Ok(())
    }
}

impl Brokers for TopicBrokers<'_> {
    /// A source that has not named its broker is listed by its address.
    fn names(&self) -> Vec<String> {
        let named = self.route.brokers.iter().map(|broker| &broker.broker_name);
        named.chain(&self.route.silent_sources).cloned().collect()
    }

    fn call<'a>(
        &'a self,
        name: &'a str,
        request: Command,
    ) -> BoxFuture<'a, Result<Command, String>> {
        Box::pin(async move {
            self.check(name).map_err(|error| error.to_string())?;
            let (request, timeout) = (Step::Relayed.mark(request), self.service.request_timeout());
            let answer = self.service.call(name, self.subject.topic, request, timeout).await;
            let answer = answer.map_err(|silent| silent.error.to_string())?;
            // A former broker of the queue would deny all its jobs.
            if answer.code != response::SUCCESS {
                self.check_placement().map_err(|error| error.to_string())?;
            }
            Ok(answer)
        })
    }
}
