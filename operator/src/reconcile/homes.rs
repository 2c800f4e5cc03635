//! Applies the `home` of a JobQueue.

use waybill_admin::queues;
use waybill_protocol::internal::job_queue::HomeChoice;

use super::broker::hosted_logs;
use super::status::Outcome;
use super::{ApiError, Context, broker_of, broker_tls};
use crate::admin::AdminError;
use crate::api::{JobQueue, Reason};

/// Returns the problem, if the spec has a home that the brokers have not agreed on.
///
/// Any one broker does that with the others, and the brokers move the jobs by themselves.
pub(super) async fn apply(
    queue: &JobQueue,
    context: &Context,
) -> Result<Option<Outcome>, ApiError> {
    let spec = &queue.spec;
    let Some(home) = &spec.home else { return Ok(None) };
    let namespace = spec.broker_ref.home(queue);
    let Some(broker) = broker_of(context, namespace, &spec.broker_ref.name).await? else {
        let message = format!("there is no Broker {} in this namespace", spec.broker_ref.name);
        return Ok(Some(Outcome { reason: Reason::BrokerNotFound, message }));
    };
    let connector = broker_tls::connector(&broker, context).await?;
    let name = queue.name_on_brokers();
    let mut problem = AdminError::Unreachable("there is no broker".to_owned());
    for number in 0..broker.spec.replicas {
        let address = hosted_logs::address(&broker, number, context);
        let request = queues::place(&name, Some(HomeChoice::from(home.as_str())));
        let placing = async { connector.open(&address).await?.ask(request).await };
        match placing.await {
            Ok(_parts) => return Ok(None),
            Err(error) => problem = error,
        }
        if matches!(problem, AdminError::Refused(_)) {
            break;
        }
    }
    let reason = match problem {
        AdminError::Unreachable(_) => Reason::BrokerUnreachable,
        AdminError::Refused(_) => Reason::BrokerRefused,
    };
    Ok(Some(Outcome { reason, message: format!("spec.home: {problem}") }))
}
