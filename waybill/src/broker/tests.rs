use async_trait::async_trait;
use parking_lot::Mutex;
use waybill_admin::PAGES_MAX;
use waybill_protocol::remoting::{TopicConfig, TopicConfigTable};

use super::*;

/// A fake broker that responds through a function and records the requests.
struct ScriptedTransport<F> {
    requests: Mutex<Vec<Command>>,
    answer: F,
}

#[async_trait]
impl<F: Fn(&Command) -> Result<Command, TransportError> + Send + Sync> Transport
    for ScriptedTransport<F>
{
    async fn call(
        &self,
        _address: &str,
        request: Command,
        _limit: Duration,
    ) -> Result<Command, TransportError> {
        let answer = (self.answer)(&request);
        self.requests.lock().push(request);
        answer
    }

    async fn oneway(
        &self,
        _address: &str,
        _request: Command,
        _limit: Duration,
    ) -> Result<(), TransportError> {
        Err(TransportError::Timeout)
    }
}

fn scripted<F>(answer: F) -> (Broker, Arc<ScriptedTransport<F>>)
where
    F: Fn(&Command) -> Result<Command, TransportError> + Send + Sync + 'static,
{
    let transport = Arc::new(ScriptedTransport { requests: Mutex::default(), answer });
    (Broker::local(transport.clone(), "broker:1".to_owned()), transport)
}

/// Returns a page of two names from a list of `total`.
fn page_of(request: &Command, total: usize) -> Command {
    let seen: usize = request.ext.get("topicSeq").and_then(|seq| seq.parse().ok()).unwrap_or(0);
    let names = (seen..total.min(seen + 2)).map(|number| format!("t{number}"));
    let topics =
        names.map(|name| (name.clone(), TopicConfig { topic_name: name, ..Default::default() }));
    let table = TopicConfigTable { topic_config_table: topics.collect(), ..Default::default() };
    let mut answer = Command::response(response::SUCCESS, "").with_json(&table);
    answer.ext.set_number("totalTopicNum", total);
    answer
}

async fn collect(broker: &Broker) -> Result<Vec<String>, Failure> {
    Ok(broker.topics().await?.into_iter().map(|topic| topic.topic_name).collect())
}

#[tokio::test]
async fn pages_are_put_together() {
    let (broker, transport) = scripted(|request| Ok(page_of(request, 5)));
    assert_eq!(
        collect(&broker).await,
        Ok(["t0", "t1", "t2", "t3", "t4"].map(str::to_owned).to_vec())
    );
    assert_eq!(transport.requests.lock().len(), 3);
}

#[tokio::test]
async fn a_list_without_a_total_is_whole() {
    let (broker, transport) = scripted(|request| {
        let mut answer = page_of(request, 2);
        answer.ext = Default::default();
        Ok(answer)
    });
    assert_eq!(collect(&broker).await.map(|names| names.len()), Ok(2));
    assert_eq!(transport.requests.lock().len(), 1, "not asked again");
}

#[tokio::test]
async fn an_endless_list_ends() {
    let (broker, transport) = scripted(|request| Ok(page_of(request, usize::MAX)));
    assert!(collect(&broker).await.is_ok());
    assert_eq!(transport.requests.lock().len(), PAGES_MAX);
}

#[tokio::test]
async fn failures_name_the_error_and_the_broker() {
    let (broker, _) = scripted(|_| Err(TransportError::Connection("refused".to_owned())));
    let failure = collect(&broker).await.expect_err("nobody there");
    assert!(
        matches!(&failure, f if format!("{f:?}").contains("Unavailable") && format!("{f:?}").contains("broker:1"))
    );

    let (broker, _) =
        scripted(|_| Ok(Command::response(response::TOPIC_NOT_EXIST, "no such topic")));
    let failure = collect(&broker).await.expect_err("refused");
    let wanted = Failure::failed("the broker at broker:1 refused: TOPIC_NOT_EXIST: no such topic");
    assert_eq!(
        failure,
        wanted.absent().caused_by(Cause::UnknownName(None)).hint("waybill topic list")
    );

    let (broker, _) =
        scripted(|_| Ok(Command::response(response::SUCCESS, "").with_body("{no json")));
    assert!(
        collect(&broker)
            .await
            .is_err_and(|failure| format!("{failure:?}").contains("cannot be read"))
    );
}

#[test]
fn a_setting_that_an_older_broker_refuses_asks_for_a_newer_one() {
    let (broker, _) = scripted(|_| Err(TransportError::Timeout));
    for (remark, is_old) in [
        (r#"attribute "waybill.priority.default" is not known"#, true),
        (r#"attribute "waybill.results" is unknown; use one of waybill.slots"#, true),
        (r#"waybill.dedup.window.ms is "0", expected 1000 to 2592000000"#, true),
        (r#"waybill.dedup.window.ms is "5", expected 1000 to 2592000000"#, false),
    ] {
        let failure = broker.refused(&Command::response(response::INVALID_PARAMETER, remark));
        assert_eq!(format!("{failure:?}").contains("a newer broker"), is_old, "{remark}");
    }
}
