//! The decision on a half message.

use waybill_protocol::message::{offset_of_msg_id, sys_flag};
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    Command, EndTransactionRequestHeader, SendMessageRequestHeader, SendMessageResponseHeader,
};

use crate::support::Rig;

pub(super) async fn case(rig: &Rig) {
    let plain = Rig::send_command("t", "half", None, "half");
    let header = SendMessageRequestHeader::decode_v2(&plain.ext).unwrap();
    let header = SendMessageRequestHeader { sys_flag: sys_flag::TRANSACTION_PREPARED, ..header };
    let half =
        Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(plain.body);
    let sent: SendMessageResponseHeader = rig.ok(half).await.header().unwrap();
    assert!(rig.pop("g", "t", 32, 60_000).await.is_empty(), "the half message is invisible");
    let position = offset_of_msg_id(&sent.msg_id).unwrap();
    let end = |flag: i32| {
        Command::request(request::END_TRANSACTION).with_header(&EndTransactionRequestHeader {
            producer_group: "p".into(),
            tran_state_table_offset: sent.queue_offset,
            commit_log_offset: position,
            commit_or_rollback: flag,
            msg_id: "half".into(),
            ..Default::default()
        })
    };
    rig.ok(end(sys_flag::TRANSACTION_COMMIT)).await;
    assert_eq!(rig.pop("g", "t", 32, 60_000).await[0].id(), "half");
    assert_eq!(
        rig.call(end(sys_flag::TRANSACTION_ROLLBACK)).await.code,
        response::ILLEGAL_OPERATION
    );
}
