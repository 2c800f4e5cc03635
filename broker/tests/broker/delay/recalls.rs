//! Recalling delayed messages.

use super::*;

#[tokio::test]
async fn a_recalled_message_never_arrives() {
    let rig = rig().await;
    let at = START_MS + 10 * SECOND;
    let sent = send_at(&rig, "gone", at).await;
    send_at(&rig, "stays", at).await;
    let handle = sent.recall_handle.unwrap();
    let answer = rig.ok(recall_command("t", &handle)).await;
    assert_eq!(answer.header::<RecallMessageResponseHeader>().unwrap().msg_id, "gone");
    assert_eq!(delayed(&rig), 1);
    assert_eq!(recall(&rig, &handle).await, response::QUERY_NOT_FOUND, "not twice");
    let rig = rig.reopen();
    assert_eq!(recall(&rig, &handle).await, response::QUERY_NOT_FOUND);
    rig.clock.advance(10 * SECOND);
    assert_eq!(arrived(&rig).await, ["stays"]);
    assert_eq!(recall(&rig, &handle).await, response::ILLEGAL_OPERATION, "too late");
}

#[tokio::test]
async fn a_recall_covers_the_copy_from_a_repeated_send() {
    let rig = rig().await;
    let at = START_MS + 10 * SECOND;
    send_at(&rig, "m", at).await;
    let second = send_at(&rig, "m", at).await;
    send_at(&rig, "n", at).await;
    assert_eq!(recall(&rig, &second.recall_handle.unwrap()).await, response::SUCCESS);
    rig.clock.advance(10 * SECOND);
    assert_eq!(arrived(&rig).await, ["n"]);
}

#[tokio::test]
async fn recalls_without_effect_are_refused() {
    let rig = rig().await;
    let at = START_MS + 10 * SECOND;
    let sent = send_at(&rig, "m", at).await;
    let real: RecallHandle = sent.recall_handle.as_deref().unwrap().parse().unwrap();
    rig.topic("other", 1).await;
    let forged = |change: &dyn Fn(&mut RecallHandle)| {
        let mut handle = real.clone();
        change(&mut handle);
        handle.to_string()
    };
    for (what, handle, code) in [
        ("no handle", "nonsense".to_owned(), response::ILLEGAL_OPERATION),
        (
            "another topic",
            forged(&|handle| handle.topic = "other".into()),
            response::ILLEGAL_OPERATION,
        ),
        (
            "another broker",
            forged(&|handle| handle.broker_name = "b".into()),
            response::ILLEGAL_OPERATION,
        ),
        ("past", forged(&|handle| handle.time_ms = START_MS), response::ILLEGAL_OPERATION),
        ("negative", forged(&|handle| handle.time_ms = -1), response::ILLEGAL_OPERATION),
        ("another id", forged(&|handle| handle.message_id = "x".into()), response::QUERY_NOT_FOUND),
        ("another time", forged(&|handle| handle.time_ms += 1), response::QUERY_NOT_FOUND),
        ("the end of time", forged(&|handle| handle.time_ms = i64::MAX), response::QUERY_NOT_FOUND),
    ] {
        let answer = rig.call(recall_command("t", &handle)).await;
        assert_eq!(answer.code, code, "{what}: {:?}", answer.remark);
    }
    let elsewhere = forged(&|handle| handle.topic = "other".into());
    assert_eq!(rig.call(recall_command("other", &elsewhere)).await.code, response::QUERY_NOT_FOUND);
    let missing = forged(&|handle| handle.topic = "missing".into());
    assert_eq!(rig.call(recall_command("missing", &missing)).await.code, response::TOPIC_NOT_EXIST);
    assert_eq!(recall(&rig, sent.recall_handle.as_deref().unwrap()).await, response::SUCCESS);
    rig.clock.advance(20 * SECOND);
    assert_eq!(arrived(&rig).await, [""; 0]);
}

/// A recall removes exactly one message, however many share its due time.
#[tokio::test]
async fn a_recall_removes_one_of_many_messages_with_the_same_due_time() {
    let rig = rig().await;
    let at = START_MS + 10 * SECOND;
    let mut handles = Vec::new();
    for n in 0..3_000 {
        handles.push(send_at(&rig, &format!("m{n:04}"), at).await.recall_handle.unwrap());
    }
    for n in [0, 1_500, 2_999] {
        assert_eq!(recall(&rig, &handles[n]).await, response::SUCCESS);
    }
    rig.clock.advance(10 * SECOND);
    assert_eq!(rig.broker.deliver_due().await.unwrap(), 2_997);
    let seen = rig.drain_in_order("g", "t").await;
    assert_eq!(seen.len(), 2_997);
    assert!(!seen.iter().any(|id| ["m0000", "m1500", "m2999"].contains(&id.as_str())));
}

#[tokio::test]
async fn recalls_and_deliveries_at_the_same_time_agree() {
    for round in 0..50 {
        let rig = rig_with(1, 1).await;
        let at = START_MS + 10;
        let mut handles = Vec::new();
        for n in 0..20 {
            handles.push((
                format!("m{n}"),
                send_at(&rig, &format!("m{n}"), at + n % 3).await.recall_handle.unwrap(),
            ));
        }
        rig.clock.set(at - 1 + round % 4);
        let recalls = futures::future::join_all(handles.iter().map(|(id, handle)| async {
            let code = rig.call(recall_command("t", handle)).await.code;
            (id.clone(), code)
        }));
        let clock = async {
            tokio::task::yield_now().await;
            rig.clock.set(at + 3);
            rig.broker.deliver_due().await.unwrap();
        };
        let (codes, ()) = tokio::join!(recalls, clock);
        rig.broker.deliver_due().await.unwrap();
        let seen = rig.drain_ids("g", "t").await;
        let mut told: Vec<String> = codes
            .into_iter()
            .filter(|(_, code)| *code != response::SUCCESS)
            .map(|(id, _)| id)
            .collect();
        told.sort();
        assert_eq!(seen, told, "a message arrives exactly if its recall failed");
    }
}

/// Every producer knows the topic and message ids, which must not suffice to recall others' sends.
#[tokio::test]
async fn a_recall_handle_cannot_be_forged() {
    let rig = rig().await;
    let at = START_MS + 10 * SECOND;
    let handle: RecallHandle =
        send_at(&rig, "m", at).await.recall_handle.as_deref().unwrap().parse().unwrap();
    let other = send_at(&rig, "n", at).await.recall_handle.unwrap();
    let (_, signature) = RecallHandle::signature(&other).unwrap();
    let position = handle.position.unwrap();
    let signed = |signature| {
        RecallHandle::signed_text(
            "t",
            &handle.broker_name,
            handle.time_ms,
            &handle.message_id,
            position,
            |_| signature,
        )
    };
    for (what, forged) in [
        ("without a signature", handle.to_string()),
        ("without a position", RecallHandle { position: None, ..handle.clone() }.to_string()),
        ("with the signature of another", signed(signature)),
        ("with a guessed signature", signed(0)),
    ] {
        assert_eq!(recall(&rig, &forged).await, response::QUERY_NOT_FOUND, "{what}");
    }
    let rig = rig.reopen();
    assert_eq!(
        recall(&rig, &other).await,
        response::SUCCESS,
        "the handle is valid after a restart"
    );
    rig.clock.advance(10 * SECOND);
    assert_eq!(arrived(&rig).await, ["m"]);
}

/// Unsigned handles from an older version stay valid for the messages stored at that time.
#[tokio::test]
async fn old_unsigned_handles_stay_valid() {
    let rig = rig().await;
    let at = START_MS + 10 * SECOND;
    let unsigned = async |rig: &Rig, id: &str| {
        let handle: RecallHandle =
            send_at(rig, id, at).await.recall_handle.as_deref().unwrap().parse().unwrap();
        handle.to_string()
    };
    let old = [unsigned(&rig, "old").await, unsigned(&rig, "older").await];
    let mut batch = Batch::new();
    batch.delete(Keyspace::Meta, b"recall-key");
    rig.broker.core().state.store().submit(batch).await.unwrap();
    let rig = rig.reopen();
    let new = unsigned(&rig, "new").await;
    let rig = rig.reopen();
    for old in old {
        assert_eq!(recall(&rig, &old).await, response::SUCCESS);
    }
    assert_eq!(recall(&rig, &new).await, response::QUERY_NOT_FOUND);
}
