//! The table of rights: the permissions for each operation, at every port and in the console.
//!
//! Names include their namespace.

use waybill_protocol::internal::jobs::JobAction;

use super::{Action, Need, Resource};

/// Something that a user does with a group, a topic, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// See a topic's settings and totals, and the states of its jobs.
    SeeTopic,
    /// Read a topic's messages without consuming them.
    ReadTopic,
    /// See a group's settings and members, and what its workers have written.
    SeeGroup,
    /// Count and list a group's jobs and leases in a topic.
    ReadJobs,
    /// List a group's dead letters.
    ReadDeadLetters,
    /// See everything.
    Monitor,
    /// Send to a topic.
    Send,
    /// Cancel or retry jobs, release or extend leases, or reset: all that a consumer could do.
    ChangeJobs,
    /// Make scheduled jobs due. They become so for every group, as if they were sent now.
    RunJobs,
    /// Return dead letters to a topic. Only the group receives the copies.
    Redrive,
    /// Mark dead letters as dealt with.
    Dismiss,
    /// Create a job queue by its first use, and change the settings that are left to code.
    CreateQueue,
    /// Create, change, pause and delete a job queue.
    ManageQueue,
    /// Change topics, groups, users and brokers.
    Administer,
}

impl Operation {
    /// Returns the required permissions. A name that the operation does not concern is ignored.
    pub fn needs<'a>(self, group: &'a str, topic: &'a str) -> impl Iterator<Item = Need<'a>> {
        let [on_topic, on_group] = consuming(topic, group);
        let on_letters = Need::new(Resource::DeadLetters(group), &[Action::Sub]);
        let needs = match self {
            Self::SeeTopic => [Some(seeing(topic)), None, None],
            Self::ReadTopic => [Some(reading(topic)), None, None],
            Self::SeeGroup => [Some(on_group.to_read()), None, None],
            Self::ReadJobs => [Some(reading(topic)), Some(on_group.to_read()), None],
            Self::ReadDeadLetters => [Some(on_group.to_read()), Some(on_letters.to_read()), None],
            Self::Monitor => [Some(Need::SUPER_USER.to_read()), None, None],
            Self::Send => [Some(sending(topic)), None, None],
            Self::ChangeJobs => [Some(on_topic), Some(on_group), None],
            Self::RunJobs | Self::CreateQueue => [on_topic, on_group, sending(topic)].map(Some),
            Self::ManageQueue => [managing(topic), on_topic, on_group].map(Some),
            Self::Redrive => [on_topic, on_group, on_letters].map(Some),
            Self::Dismiss => [Some(on_group), Some(on_letters), None],
            Self::Administer => [Some(Need::SUPER_USER), None, None],
        };
        needs.into_iter().flatten()
    }
}

impl From<JobAction> for Operation {
    fn from(action: JobAction) -> Self {
        match action {
            JobAction::Retry | JobAction::Cancel => Self::ChangeJobs,
            JobAction::Run => Self::RunJobs,
            // The conditions of either reveal the jobs of the topic, and their dead letters.
            JobAction::Redrive | JobAction::Dismiss => Self::Redrive,
        }
    }
}

/// Returns the permission to see that a topic exists.
#[must_use]
#[inline]
pub fn seeing(topic: &str) -> Need<'_> {
    Need::new(Resource::Topic(topic), &[Action::Pub, Action::Sub]).to_read()
}

/// Returns the permission to read a topic's messages without consuming them.
#[must_use]
#[inline]
pub fn reading(topic: &str) -> Need<'_> {
    Need::new(Resource::Topic(topic), &[Action::Sub]).to_read()
}

/// Returns the permission to send to a topic.
#[must_use]
#[inline]
pub fn sending(topic: &str) -> Need<'_> {
    Need::new(Resource::Topic(topic), &[Action::Pub])
}

/// Returns the permission to manage a job queue, which also takes those to work on it.
#[must_use]
pub fn managing(queue: &str) -> Need<'_> {
    Need::new(Resource::Topic(queue), &[Action::Manage])
}

/// Returns the permission to consume in a group.
#[must_use]
#[inline]
pub fn in_group(name: &str) -> Need<'_> {
    Need::new(Resource::Group(name), &[Action::Sub])
}

/// Returns the permissions to consume a topic in a group.
#[must_use]
#[inline]
pub fn consuming<'a>(topic: &'a str, group: &'a str) -> [Need<'a>; 2] {
    [Need::new(Resource::Topic(topic), &[Action::Sub]), in_group(group)]
}
