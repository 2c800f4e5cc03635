//! Computes effective settings by applying the server's values to the client's.

use prost_types::Duration;
use waybill_protocol::{
    grpc::v2::{
        ClientType, Code, CustomizedBackoff, ExponentialBackoff, Language, RetryPolicy, Settings,
        Status, TelemetryCommand, Ua, retry_policy::Strategy, settings::PubSub,
        telemetry_command::Command,
    },
    lite::{LiteGroup, NAME_BYTES_MAX},
    remoting::{RetrySchedule, SubscriptionGroupConfig},
};

use super::client_metrics;
use crate::config::Config;
use crate::grpc::namespace;
use crate::messaging::max_attempts;

/// The newest version of the Node client that is known to take seconds for milliseconds.
const NODE_LAST_MISREADING: [u32; 3] = [1, 0, 8];

/// Returns the effective settings. `group` matters only for consumers.
#[must_use]
pub(super) fn merge(own: &Settings, group: &SubscriptionGroupConfig, config: &Config) -> Settings {
    let mut merged = own.clone();
    merged.metric = Some(client_metrics::settings(own, config));
    match &mut merged.pub_sub {
        Some(PubSub::Publishing(publishing)) => {
            publishing.validate_message_type = config.enable_topic_message_type_check;
            publishing.max_body_size = int32(config.max_message_size);
            merged.backoff_policy = Some(producer_backoff(config));
        }
        Some(PubSub::Subscription(subscription)) => {
            subscription.fifo = Some(group.consume_message_orderly);
            subscription.receive_batch_size =
                Some(int32(config.grpc_client_consumer_long_polling_batch_size));
            subscription.long_polling_timeout =
                Some(millis(config.grpc_client_consumer_max_long_polling_timeout_ms));
            let quota = LiteGroup::of(&group.attributes).client_quota;
            subscription.lite_subscription_quota = quota.try_into().ok();
            subscription.max_lite_topic_size = NAME_BYTES_MAX.try_into().ok();
            merged.backoff_policy = Some(consumer_backoff(group, own.user_agent.as_ref()));
        }
        None => {}
    }
    merged
}

/// Builds the command that sends a client its settings.
#[must_use]
pub(super) fn command(merged: &Settings) -> TelemetryCommand {
    let status = Status { code: Code::Ok.into(), message: "OK".to_owned() };
    let mut told = merged.clone();
    namespace::show_settings(&mut told);
    TelemetryCommand { status: Some(status), command: Some(Command::Settings(told)) }
}

fn producer_backoff(config: &Config) -> RetryPolicy {
    RetryPolicy {
        max_attempts: int32(config.grpc_client_producer_max_attempts),
        strategy: Some(Strategy::ExponentialBackoff(ExponentialBackoff {
            initial: Some(millis(config.grpc_client_producer_backoff_initial_ms)),
            max: Some(millis(config.grpc_client_producer_backoff_max_ms)),
            multiplier: int32(config.grpc_client_producer_backoff_multiplier) as f32,
        })),
    }
}

/// Returns the retry policy in a form that the client reads rightly.
fn consumer_backoff(group: &SubscriptionGroupConfig, agent: Option<&Ua>) -> RetryPolicy {
    let schedule = RetrySchedule::of(group);
    let strategy = match agent {
        Some(agent) if agent.language() == Language::NodeJs => {
            node_strategy(schedule, group.consume_message_orderly, agent)
        }
        Some(agent) if agent.language() == Language::Python => python_strategy(schedule),
        _ => match schedule {
            RetrySchedule::List(next) => list(next),
            RetrySchedule::Formula(policy)
                if policy.initial >= policy.max || policy.multiplier <= 1 =>
            {
                list(vec![policy.initial.min(policy.max)])
            }
            RetrySchedule::Formula(policy) => {
                formula(policy.initial, policy.max, int32(policy.multiplier) as f32)
            }
        },
    };
    RetryPolicy { max_attempts: max_attempts(group), strategy: Some(strategy) }
}

/// The published Python client reads only lists, and drops fractions of a second.
fn python_strategy(schedule: RetrySchedule) -> Strategy {
    let next = match schedule {
        RetrySchedule::List(next) => next,
        formula @ RetrySchedule::Formula(_) => list_of(&formula),
    };
    list(next.into_iter().map(|ms| ms.saturating_add(999) / 1_000 * 1_000).collect())
}

/// The published Node client reads only formulas, and takes their seconds for milliseconds.
fn node_strategy(schedule: RetrySchedule, is_ordered: bool, agent: &Ua) -> Strategy {
    let (initial_ms, max_ms, multiplier) = match schedule {
        // It nacks with zero delay, and the sidecar applies the list.
        RetrySchedule::List(next) if !is_ordered => return list(next),
        // It retries by itself.
        RetrySchedule::List(next) => covering_formula(&next),
        RetrySchedule::Formula(policy) => {
            (policy.initial, policy.max, int32(policy.multiplier) as f32)
        }
    };
    // A later version that read seconds as such would wait a thousand times too long.
    let version: Vec<u32> =
        agent.version.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    let factor = if version.as_slice() <= NODE_LAST_MISREADING.as_slice() { 1_000 } else { 1 };
    formula(initial_ms.saturating_mul(factor), max_ms.saturating_mul(factor), multiplier)
}

/// Returns the first delay, maximum and multiplier of the flattest formula that is nowhere shorter
/// than a list.
fn covering_formula(next: &[i64]) -> (i64, i64, f32) {
    let max = next.iter().copied().max().unwrap_or_default();
    // No multiplier makes zero grow.
    let first = next.first().copied().unwrap_or_default().max(1).min(max);
    let mut multiplier = 1.0_f64;
    for (steps, delay) in (1_u32..).zip(next.iter().skip(1)) {
        let growth = *delay as f64 / first.max(1) as f64;
        multiplier = multiplier.max(growth.powf(1.0 / f64::from(steps)));
    }
    (first, max, multiplier as f32)
}

fn list(next_ms: Vec<i64>) -> Strategy {
    let next = next_ms.into_iter().map(millis).collect();
    Strategy::CustomizedBackoff(CustomizedBackoff { next })
}

fn formula(initial_ms: i64, max_ms: i64, multiplier: f32) -> Strategy {
    let (initial, max) = (Some(millis(initial_ms)), Some(millis(max_ms)));
    Strategy::ExponentialBackoff(ExponentialBackoff { initial, max, multiplier })
}

/// Returns whether the delay in a push consumer's nack may differ from the one that it was told.
///
/// Applications cannot choose it with these clients, except by suspending an ordered lite topic.
#[must_use]
pub(super) fn misreads_delays(merged: &Settings, suspend: bool) -> bool {
    match merged.user_agent.as_ref().map(Ua::language) {
        // It reads only the first settings that it gets.
        Some(Language::Python) => !suspend,
        // It ignores lists, and marks every nack of a lite consumer as a suspension.
        Some(Language::NodeJs) => !suspend || !is_fifo(merged),
        _ => false,
    }
}

/// Lists a formula's delays until they stop growing.
fn list_of(schedule: &RetrySchedule) -> Vec<i64> {
    /// A doubling delay reaches any maximum within this many steps.
    const STEPS: u32 = 64;
    let mut delays: Vec<i64> = (1..=STEPS).map(|failures| schedule.delay_ms(failures)).collect();
    delays.dedup();
    delays
}

/// Returns effective settings that reuse the previous group values, for when brokers are
/// unavailable.
#[must_use]
pub(super) fn carry_over(own: &Settings, before: &Settings, config: &Config) -> Settings {
    let mut merged = merge(own, &SubscriptionGroupConfig::default(), config);
    merged.backoff_policy.clone_from(&before.backoff_policy);
    if let Some(PubSub::Subscription(subscription)) = &mut merged.pub_sub {
        subscription.fifo = Some(is_fifo(before));
        if let Some(PubSub::Subscription(before)) = &before.pub_sub {
            subscription.lite_subscription_quota = before.lite_subscription_quota;
        }
    }
    merged
}

/// Returns whether a client reads lite topics.
pub(super) fn is_lite(kind: ClientType) -> bool {
    matches!(kind, ClientType::LitePushConsumer | ClientType::LiteSimpleConsumer)
}

/// Returns the ordinary type of client that receives and acknowledges like this one.
pub(super) fn behaviour(own: &Settings) -> ClientType {
    match own.client_type() {
        ClientType::LitePushConsumer => ClientType::PushConsumer,
        ClientType::LiteSimpleConsumer => ClientType::SimpleConsumer,
        kind => kind,
    }
}

/// Returns whether the settings describe an ordered group.
#[must_use]
pub(super) fn is_fifo(settings: &Settings) -> bool {
    matches!(&settings.pub_sub, Some(PubSub::Subscription(subscription)) if subscription.fifo())
}

fn millis(ms: i64) -> Duration {
    let nanos = i32::try_from(ms.rem_euclid(1_000)).unwrap_or_default() * 1_000_000;
    Duration { seconds: ms.div_euclid(1_000), nanos }
}

/// Narrows a configuration value, saturating. Valid values are far below the limit.
fn int32(number: i64) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use waybill_protocol::grpc::v2::{Metric, Publishing, Resource, Subscription};
    use waybill_protocol::remoting::{
        CustomizedRetryPolicy, GroupRetryPolicy, GroupRetryPolicyType,
    };

    fn consumer() -> Settings {
        let group = Resource { resource_namespace: String::new(), name: "g".into() };
        let subscription = Subscription { group: Some(group), ..Default::default() };
        Settings {
            request_timeout: Some(Duration { seconds: 3, nanos: 0 }),
            pub_sub: Some(PubSub::Subscription(subscription)),
            ..Default::default()
        }
    }

    fn subscription(settings: &Settings) -> Subscription {
        let Some(PubSub::Subscription(subscription)) = settings.pub_sub.clone() else {
            panic!("no subscription")
        };
        subscription
    }

    #[test]
    fn a_producer_gets_its_publishing_settings() {
        let own = Settings {
            pub_sub: Some(PubSub::Publishing(Publishing::default())),
            ..Default::default()
        };
        let merged = merge(&own, &SubscriptionGroupConfig::default(), &Config::default());
        let policy = merged.backoff_policy.expect("a policy");
        assert_eq!(policy.max_attempts, 3);
        let wanted = ExponentialBackoff {
            initial: Some(Duration { seconds: 0, nanos: 10_000_000 }),
            max: Some(Duration { seconds: 1, nanos: 0 }),
            multiplier: 2.0,
        };
        assert_eq!(policy.strategy, Some(Strategy::ExponentialBackoff(wanted)));
        let Some(PubSub::Publishing(publishing)) = merged.pub_sub else { panic!("no publishing") };
        assert_eq!((publishing.max_body_size, publishing.validate_message_type), (4_194_304, true));
        assert_eq!(merged.metric, Some(Metric::default()));
    }

    #[test]
    fn a_consumer_gets_its_groups_settings() {
        let merged = merge(&consumer(), &SubscriptionGroupConfig::default(), &Config::default());
        let told = subscription(&merged);
        assert_eq!((told.fifo, told.receive_batch_size), (Some(false), Some(32)));
        assert_eq!(told.long_polling_timeout, Some(Duration { seconds: 20, nanos: 0 }));
        assert_eq!(
            (told.lite_subscription_quota, told.max_lite_topic_size),
            (Some(2_000), Some(64))
        );
        assert_eq!(told.group.map(|group| group.name), Some("g".into()));
        assert_eq!(
            merged.request_timeout,
            Some(Duration { seconds: 3, nanos: 0 }),
            "the client's own settings are kept"
        );
        let policy = merged.backoff_policy.expect("a policy");
        assert_eq!(policy.max_attempts, 17);
        let Some(Strategy::CustomizedBackoff(backoff)) = policy.strategy else { panic!("no list") };
        let seconds = backoff.next.iter().map(|wait| wait.seconds).collect::<Vec<_>>();
        let wanted =
            [10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1_200, 1_800, 3_600, 7_200];
        assert_eq!(seconds, wanted);
    }

    #[test]
    fn policies_of_a_group() {
        let backoff = |policy: GroupRetryPolicy| {
            let group = SubscriptionGroupConfig {
                group_retry_policy: policy,
                retry_max_times: 3,
                ..Default::default()
            };
            merge(&consumer(), &group, &Config::default()).backoff_policy.expect("a policy")
        };
        let listed = backoff(GroupRetryPolicy {
            customized_retry_policy: Some(CustomizedRetryPolicy { next: vec![1_500] }),
            ..Default::default()
        });
        assert_eq!(listed.max_attempts, 4);
        let next = vec![Duration { seconds: 1, nanos: 500_000_000 }];
        assert_eq!(listed.strategy, Some(Strategy::CustomizedBackoff(CustomizedBackoff { next })));
        let exponential = backoff(GroupRetryPolicy {
            kind: GroupRetryPolicyType::Exponential,
            ..Default::default()
        });
        let wanted = ExponentialBackoff {
            initial: Some(Duration { seconds: 5, nanos: 0 }),
            max: Some(Duration { seconds: 7_200, nanos: 0 }),
            multiplier: 2.0,
        };
        assert_eq!(exponential.strategy, Some(Strategy::ExponentialBackoff(wanted)));
    }

    fn told(language: Language, group: &SubscriptionGroupConfig) -> Strategy {
        told_at(language, "1.0.8", group)
    }

    fn told_at(language: Language, version: &str, group: &SubscriptionGroupConfig) -> Strategy {
        let (language, version) = (language.into(), version.to_owned());
        let user_agent = Some(Ua { language, version, ..Default::default() });
        let own = Settings { user_agent, ..consumer() };
        let policy = merge(&own, group, &Config::default()).backoff_policy.expect("a policy");
        policy.strategy.expect("a strategy")
    }

    fn list(seconds: &[i64]) -> Strategy {
        let next = seconds.iter().map(|seconds| Duration { seconds: *seconds, nanos: 0 }).collect();
        Strategy::CustomizedBackoff(CustomizedBackoff { next })
    }

    fn formula(initial: i64, max: i64, multiplier: f32) -> Strategy {
        let seconds = |seconds| Some(Duration { seconds, nanos: 0 });
        let (initial, max) = (seconds(initial), seconds(max));
        Strategy::ExponentialBackoff(ExponentialBackoff { initial, max, multiplier })
    }

    #[test]
    fn an_ordered_group_waits_a_fixed_time() {
        let group = SubscriptionGroupConfig { consume_message_orderly: true, ..Default::default() };
        for language in [
            Language::Unspecified,
            Language::Java,
            Language::Python,
            Language::Cpp,
            Language::Golang,
        ] {
            assert_eq!(told(language, &group), list(&[1]), "{language:?}");
        }
        assert_eq!(
            told(Language::NodeJs, &group),
            formula(1_000, 1_000, 1.0),
            "this client cannot read lists, and takes seconds for milliseconds"
        );
        assert_eq!(told_at(Language::NodeJs, "1.0.10", &group), formula(1, 1, 1.0));
    }

    /// Python misreads a formula as 17 attempts one second apart, and Node a list as one attempt.
    #[test]
    fn each_client_gets_delays_in_the_form_that_it_knows() {
        let growing =
            GroupRetryPolicy { kind: GroupRetryPolicyType::Exponential, ..Default::default() };
        let growing = SubscriptionGroupConfig { group_retry_policy: growing, ..Default::default() };
        let doubled = [5, 10, 20, 40, 80, 160, 320, 640, 1_280, 2_560, 5_120, 7_200];
        assert_eq!(told(Language::Python, &growing), list(&doubled));
        assert_eq!(told(Language::Java, &growing), formula(5, 7_200, 2.0));
        let customized_retry_policy =
            Some(CustomizedRetryPolicy { next: vec![1_000, 3_000, 60_000] });
        let group_retry_policy = GroupRetryPolicy { customized_retry_policy, ..Default::default() };
        let listed = SubscriptionGroupConfig { group_retry_policy, ..Default::default() };
        let ordered = SubscriptionGroupConfig { consume_message_orderly: true, ..listed.clone() };
        assert_eq!(told(Language::NodeJs, &ordered), formula(1_000, 60_000, 60_f32.sqrt()));
        assert_eq!(
            told(Language::NodeJs, &listed),
            list(&[1, 3, 60]),
            "the client requests no delay, so the group decides"
        );
        assert_eq!(told(Language::Python, &ordered), list(&[1, 3, 60]));
    }

    #[test]
    fn a_group_has_one_attempt_at_least() {
        let of = |retry_max_times| {
            max_attempts(&SubscriptionGroupConfig { retry_max_times, ..Default::default() })
        };
        assert_eq!((of(16), of(0), of(-7), of(i32::MAX)), (17, 1, 1, i32::MAX));
        let ordered =
            SubscriptionGroupConfig { consume_message_orderly: true, ..Default::default() };
        let of = |retry_max_times| {
            max_attempts(&SubscriptionGroupConfig { retry_max_times, ..ordered.clone() })
        };
        assert_eq!((of(3), of(-1)), (4, i32::MAX), "without a limit, at Apache's broker");
    }

    #[test]
    fn earlier_reports_are_kept() {
        let group = SubscriptionGroupConfig {
            consume_message_orderly: true,
            retry_max_times: 1,
            ..Default::default()
        };
        let before = merge(&consumer(), &group, &Config::default());
        let merged = carry_over(&consumer(), &before, &Config::default());
        assert_eq!(merged, before);
        assert!(is_fifo(&merged));
    }
}
