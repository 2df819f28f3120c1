//! Tests of `SyncQueue`.

use serde_json::json;

use super::*;

fn creations(count: usize) -> Vec<SentWrite> {
    let write = |_| SentWrite {
        verb: TransactionVerb::Create,
        resource: "pods".to_owned(),
        key: ObjectKey::default(),
        uid: None,
        revision: 0,
    };
    (0..count).map(write).collect()
}

fn rejection(code: u16, index: usize) -> FailureStatus {
    FailureStatus {
        code,
        message: format!("operations[{index}]: exceeded quota"),
        fields: vec![format!("operations[{index}]")],
        ..FailureStatus::default()
    }
}

fn next(queue: &mut SyncQueue, revision: u64, now: Timestamp) -> Option<SyncKey> {
    queue.release(&WorkloadCache::default(), &[("pods", revision)].into(), now);
    queue.pop(SyncLane::Admitted, "")
}

fn queue_after_popping(key: &SyncKey, now: Timestamp) -> SyncQueue {
    let mut queue = SyncQueue::default();
    queue.mark(key.clone());
    assert_eq!(next(&mut queue, 0, now).as_ref(), Some(key));
    queue
}

#[test]
fn a_key_waits_until_the_cache_shows_its_writes() {
    let now = Timestamp::UNIX_EPOCH;
    let key = SyncKey::default();
    let mut queue = queue_after_popping(&key, now);
    queue.on_planned(&key, None, true, now);
    queue.mark(key.clone());
    assert_eq!(next(&mut queue, 9, now), None);
    let result = json!({ "metadata": { "resourceVersion": "7" } });
    let result = serde_json::from_value(result).unwrap();
    queue.on_applied(&key, creations(1), &[result], now);
    assert_eq!(next(&mut queue, 6, now), None);
    assert_eq!(next(&mut queue, 7, now), Some(key));
    assert_eq!((next(&mut queue, 7, now), queue.next_timer()), (None, None));
}

#[test]
fn a_quota_shrinks_the_batch_and_then_starts_a_backoff() {
    let now = Timestamp::UNIX_EPOCH;
    let key = SyncKey::default();
    let mut queue = queue_after_popping(&key, now);
    queue.on_planned(&key, None, true, now);
    queue.on_rejected(&key, &creations(100), rejection(403, 2), now);
    assert!(next(&mut queue, 0, now).is_some());
    assert!(matches!(queue.limits(&key, now), (2, None)));
    queue.on_planned(&key, None, true, now);
    queue.on_rejected(&key, &creations(2), rejection(403, 0), now);
    assert!(next(&mut queue, 0, now).is_some());
    assert_eq!(queue.limits(&key, now).1.unwrap().message, "exceeded quota");
    // A plan that is rejected although it knew of the failure waits for the end of the backoff.
    queue.on_planned(&key, None, true, now);
    queue.on_rejected(&key, &creations(1), rejection(403, 0), now);
    assert_eq!(next(&mut queue, 0, now), None);
    let later = now + FAILURE_BACKOFF;
    assert!(next(&mut queue, 0, later).is_some());
    assert!(matches!(queue.limits(&key, later), (1, None)));
}

#[test]
fn a_conflict_is_retried_soon_and_is_no_failure() {
    let now = Timestamp::UNIX_EPOCH;
    let key = SyncKey::default();
    let mut queue = queue_after_popping(&key, now);
    queue.on_planned(&key, None, true, now);
    queue.on_rejected(&key, &creations(1), rejection(409, 0), now);
    assert_eq!(next(&mut queue, 0, now), None);
    assert!(next(&mut queue, 0, now + CONFLICT_BACKOFF).is_some());
    assert!(matches!(queue.limits(&key, now), (BATCH_MAX, None)));
}

#[test]
fn keys_keep_their_order_across_namespaces() {
    let mut queue = SyncQueue::default();
    for (namespace, name) in [("y", "a"), ("x", "b"), ("y", "c"), ("y", "d"), ("x", "e")] {
        queue.mark((0, ObjectKey::new(namespace, name)));
        queue.release(
            &WorkloadCache::default(),
            &BTreeMap::new(),
            Timestamp::UNIX_EPOCH,
        );
    }
    let popped = std::iter::from_fn(|| {
        let first = queue
            .ready_namespaces(SyncLane::Admitted)
            .next()?
            .to_owned();
        queue.pop(SyncLane::Admitted, &first)
    });
    assert_eq!(
        String::from_iter(popped.map(|key| key.1.name.to_string())),
        "abcde"
    );
}
