//! Batches, rejections and lanes.

use stoa_manifests::bundle::{TransactionTarget, TransactionVerb};

use super::*;
use crate::model::ObjectKey;

fn tag(name: &str) -> WriteTag {
    WriteTag::Explain(ObjectKey::new("default", name))
}

fn write(name: &str, operations: usize) -> QueuedWrite {
    let target = TransactionTarget {
        name: name.to_owned(),
        ..TransactionTarget::default()
    };
    let operation = TransactionOperation {
        target,
        subresource: None,
        verb: TransactionVerb::Patch,
        body: serde_json::Value::Null,
    };
    QueuedWrite::background(tag(name), vec![operation; operations])
}

fn single_batch(effects: &[Effect]) -> (BatchId, usize) {
    match effects {
        [Effect::Submit(batch, operations)] => (*batch, operations.len()),
        other => panic!("one transaction expected, got {other:?}"),
    }
}

#[test]
fn a_write_with_a_precondition_follows_no_other_of_its_object_in_one_transaction() {
    let conditional = |name: &str| {
        let mut write = write(name, 1);
        let mut operation = write.operations[0].to_json();
        operation.body = serde_json::json!({"metadata": {"resourceVersion": "7"}});
        write.operations = vec![WriteOperation::Json(operation); 2];
        write
    };
    let mut outbox = WriteOutbox::default();
    outbox.push(conditional("a"));
    outbox.push(conditional("b"));
    outbox.push(write("a", 1));
    outbox.push(conditional("a"));
    let effects = outbox.flush();
    let sizes = [&effects[..1], &effects[1..]].map(|one| single_batch(one).1);
    assert_eq!(sizes, [5, 2]);
}

#[test]
fn identified_write_fails_and_the_rest_are_resent() {
    let mut outbox = WriteOutbox::default();
    for name in ["a", "b", "c"] {
        outbox.push(write(name, 2));
    }
    let (batch, operations) = single_batch(&outbox.flush());
    assert_eq!(operations, 6);
    let rejection = WriteRejection {
        code: 409,
        message: String::new(),
        operation_index: Some(3),
    };
    let settled = outbox.complete(batch, BatchResponse::Rejected(rejection));
    assert_eq!(settled.len(), 1);
    assert_eq!(settled[0].tag, tag("b"));
    let (batch, operations) = single_batch(&outbox.flush());
    assert_eq!(operations, 4);
    let settled = outbox.complete(
        batch,
        BatchResponse::Applied(vec![WrittenObject::default(); 4]),
    );
    assert_eq!(settled.len(), 2);
    assert!(outbox.is_idle());
}

#[test]
fn many_rejections_split_the_batch_instead_of_resending_it() {
    let mut outbox = WriteOutbox::default();
    for index in 0..512 {
        outbox.push(write(&index.to_string(), 1));
    }
    let mut sent = 0;
    let mut ended = Vec::new();
    let mut pending_bindings = outbox.flush();
    while let Some(Effect::Submit(batch, operations)) = pending_bindings.pop() {
        sent += operations.len();
        let is_stale = |operation: &WriteOperation| {
            operation
                .to_json()
                .target
                .name
                .ends_with(['1', '3', '5', '7', '9'])
        };
        let response = match operations.iter().position(is_stale) {
            None => BatchResponse::Applied(vec![WrittenObject::default(); operations.len()]),
            operation_index => BatchResponse::Rejected(WriteRejection {
                operation_index,
                ..WriteRejection::default()
            }),
        };
        ended.extend(outbox.complete(batch, response));
        pending_bindings.extend(outbox.flush());
    }
    let applied = ended.iter().filter(|write| write.result.is_ok()).count();
    assert_eq!((ended.len(), applied), (512, 256));
    assert!(sent < 512 * 12, "{sent} operations were sent");
}

#[test]
fn batch_is_bisected_if_no_write_is_identified() {
    let mut outbox = WriteOutbox::default();
    for index in 0..8 {
        outbox.push(write(&index.to_string(), 1));
    }
    let mut refused = Vec::new();
    let mut applied = Vec::new();
    let mut pending_bindings = outbox.flush();
    while let Some(Effect::Submit(batch, operations)) = pending_bindings.pop() {
        let guilty = operations.iter().any(|o| o.to_json().target.name == "5");
        let response = if guilty {
            BatchResponse::Rejected(WriteRejection::default())
        } else {
            BatchResponse::Applied(vec![WrittenObject::default(); operations.len()])
        };
        for settled in outbox.complete(batch, response) {
            let list = if settled.result.is_ok() {
                &mut applied
            } else {
                &mut refused
            };
            list.push(settled.tag);
        }
        pending_bindings.extend(outbox.flush());
    }
    assert_eq!(refused, [tag("5")]);
    assert_eq!(applied.len(), 7);
    assert!(outbox.is_idle());
}

fn creation(namespace: &str, name: &str) -> QueuedWrite {
    let key = ObjectKey::new(namespace, name);
    let operation = crate::txn::create("tasks", &key, serde_json::Value::Null);
    QueuedWrite::background(WriteTag::Explain(key), vec![operation])
}

#[test]
fn a_slow_webhook_delays_no_other_namespace() {
    let mut outbox = WriteOutbox::default();
    // These transactions fill the lane, and never get a response.
    for name in ["a", "b"] {
        outbox.push(creation("slow", name));
        assert_eq!(outbox.flush().len(), 1);
    }

    for name in ["c", "d"] {
        outbox.push(creation("slow", name));
        outbox.push(creation("other", name));
        let (batch, operations) = single_batch(&outbox.flush());
        assert_eq!(operations, 1);
        let applied = BatchResponse::Applied(vec![WrittenObject::default()]);
        let completed = outbox.complete(batch, applied);
        let expected = WriteTag::Explain(ObjectKey::new("other", name));
        assert_eq!(completed[0].tag, expected);
    }
}

#[test]
fn a_slow_webhook_in_many_namespaces_delays_only_the_writes_that_it_matches() {
    let mut outbox = WriteOutbox::default();
    for index in 0..100 {
        outbox.push(creation(&index.to_string(), "matched"));
        outbox.push(creation(&index.to_string(), "other"));
    }
    let is_matched = |operation: &WriteOperation| operation.to_json().target.name == "matched";
    let applied = |count| BatchResponse::Applied(vec![WrittenObject::default(); count]);

    let mut completed = Vec::new();
    let mut hanging = Vec::new();
    let mut in_flight = outbox.flush();
    while let Some(Effect::Submit(batch, operations)) = in_flight.pop() {
        if !operations.iter().any(is_matched) {
            completed.extend(outbox.complete(batch, applied(operations.len())));
        } else if outbox.avoids_slow_webhooks(batch) {
            let rejection = WriteRejection {
                code: SLOW_WEBHOOK_CODE,
                ..WriteRejection::default()
            };
            completed.extend(outbox.complete(batch, BatchResponse::Rejected(rejection)));
        } else {
            hanging.push(Effect::Submit(batch, operations));
        }
        in_flight.extend(outbox.flush());
    }
    assert_eq!(completed.len(), 100);
    assert_eq!(hanging.len(), OVERFLOW_IN_FLIGHT_MAX);

    while let Some(Effect::Submit(batch, operations)) = hanging.pop() {
        completed.extend(outbox.complete(batch, applied(operations.len())));
        hanging.extend(outbox.flush());
    }
    assert_eq!(completed.len(), 200);
    assert!(completed.iter().all(|write| write.result.is_ok()));
    assert!(outbox.is_idle());
}

#[test]
fn many_namespaces_take_turns_within_a_total() {
    let mut outbox = WriteOutbox::default();
    for index in 0..100 {
        outbox.push(creation(&index.to_string(), "a"));
    }
    let mut in_flight = outbox.flush();
    assert_eq!(in_flight.len(), OVERFLOW_IN_FLIGHT_MAX);

    let mut completed = 0;
    while let Some(Effect::Submit(batch, _)) = in_flight.pop() {
        let applied = BatchResponse::Applied(vec![WrittenObject::default()]);
        completed += outbox.complete(batch, applied).len();
        in_flight.extend(outbox.flush());
    }
    assert_eq!(completed, 100);
    assert!(outbox.is_idle());
}

#[test]
fn transaction_size_is_limited() {
    let mut outbox = WriteOutbox::default();
    for index in 0..600 {
        outbox.push(write(&index.to_string(), 1));
    }
    let sizes: Vec<usize> = outbox
        .flush()
        .iter()
        .map(|effect| match effect {
            Effect::Submit(_, operations) => operations.len(),
            Effect::VerifyOwners(_)
            | Effect::PurgeNamespace(_)
            | Effect::SetHeartbeatInterval(_) => 0,
        })
        .collect();
    assert_eq!(sizes, [512, 88]);
    assert!(!outbox.has_capacity(WriteLane::Background));
}
