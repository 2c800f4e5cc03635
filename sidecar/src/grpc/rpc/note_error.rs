//! WaybillNoteError: stores why a delivery failed, for the console and the dead letter.
//!
//! RocketMQ's nack has no field for a reason. This method is Waybill's own, and precedes the nack.
//! Other servers answer UNIMPLEMENTED.

use waybill_protocol::grpc::NoteErrorRequest;
use waybill_protocol::grpc::v2::{ChangeInvisibleDurationResponse, Resource};

use crate::access::Need;
use crate::backend::LeaseRef;
use crate::grpc::permissions::RequiredPermissions;
use crate::grpc::resource_names::ResourceNames;
use crate::grpc::{errors, metadata::GrpcCaller, validate};
use crate::messaging::{Messaging, Problem, permissions::consuming, rules};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    _caller: &GrpcCaller,
    request: NoteErrorRequest,
) -> Result<ChangeInvisibleDurationResponse, Problem> {
    let lease = LeaseRef {
        topic: validate::topic(request.topic.as_ref())?.into(),
        group: validate::group(request.group.as_ref())?.into(),
        handle: rules::handle(&request.receipt_handle)?,
    };
    context.messages.note_error(&lease, request.error).await?;
    Ok(ChangeInvisibleDurationResponse {
        status: Some(errors::ok()),
        receipt_handle: request.receipt_handle,
    })
}

impl ResourceNames for NoteErrorRequest {
    fn topics(&mut self) -> impl Iterator<Item = &mut Resource> {
        self.topic.iter_mut()
    }

    fn groups(&mut self) -> impl Iterator<Item = &mut Resource> {
        self.group.iter_mut()
    }
}

impl RequiredPermissions for NoteErrorRequest {
    fn required_permissions(&self) -> Vec<Need<'_>> {
        let named = self.topic.as_ref().zip(self.group.as_ref());
        named.map_or_else(Vec::new, |(topic, group)| consuming(&topic.name, &group.name).into())
    }
}
