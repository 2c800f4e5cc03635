//! SyncLiteSubscription: not implemented. Invalid names are still reported first.

use waybill_protocol::grpc::v2::{SyncLiteSubscriptionRequest, SyncLiteSubscriptionResponse};

use crate::grpc::{ServiceContext, errors::Problem, metadata::Caller, validate};

pub(in crate::grpc) async fn answer(
    _context: &ServiceContext,
    _caller: &Caller,
    request: SyncLiteSubscriptionRequest,
) -> Result<SyncLiteSubscriptionResponse, Problem> {
    validate::topic(request.topic.as_ref())?;
    validate::group(request.group.as_ref())?;
    Err(Problem::NotImplemented("SyncLiteSubscription"))
}
