//! The order of events, and the bounds of queues.

use bytes::Bytes;
use serde_json::json;
use stoa_store::{KeyChange, KvItem};

use super::*;
use stoa_objects::object;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::selector::Selector;

fn hub() -> WatchHub {
    WatchHub {
        state: Arc::new(Mutex::new(WatchHubState::new(0))),
        vault: Arc::default(),
    }
}

/// The revisions of the next events, or why the queue ended.
async fn next(subscription: &mut HubSubscription) -> Result<Vec<u64>, WatchCloseReason> {
    let mut events = VecDeque::new();
    std::future::poll_fn(|cx| subscription.poll_take(cx, &mut events)).await?;
    let mut cx = Context::from_waker(Waker::noop());
    while subscription.poll_take(&mut cx, &mut events) == Poll::Ready(Ok(())) {}
    Ok(events.iter().map(|event| event.revision()).collect())
}

fn agent(name: &str) -> WatchFilter {
    let resource = ResourceDescriptor {
        selectable: vec!["spec.agent".into()],
        ..ResourceDescriptor::default()
    };
    WatchFilter {
        group: "stoa.dev".into(),
        plural: "tasks".into(),
        namespace: None,
        selector: Selector::parse("", &format!("spec.agent={name}"), &resource).unwrap(),
    }
}

fn dispatch(hub: &WatchHub, key: &str, revisions: std::ops::RangeInclusive<u64>, new: bool) {
    let key = Bytes::from(key.to_owned());
    let value = object::encode(&json!({
        "kind": "Task", "apiVersion": "stoa.dev/v1", "metadata": {"name": "x"}, "spec": {"agent": "a1"},
    }));
    for revision in revisions {
        let item = KvItem {
            key: key.clone(),
            value: value.clone(),
            create_revision: 1,
            mod_revision: revision,
            version: 1,
        };
        let (old, new) = if new {
            (None, Some(item))
        } else {
            (Some(item), None)
        };
        let change = KeyChange {
            revision,
            key: key.clone(),
            new,
            old,
            stamp_ms: 0,
        };
        let mut wakers = PendingWakers::new();
        let event = Arc::new(Event::new(Arc::new(change)));
        lock(&hub.state).dispatch(event, &mut wakers);
        wake(wakers);
    }
}

const TASK: &str = "/stoa.dev/tasks/default/x";

#[tokio::test]
async fn a_slow_watcher_is_closed_without_affecting_others() {
    let hub = hub();
    let (mut slow, mut idle) = (
        hub.subscribe(agent("a1"), None, None),
        hub.subscribe(agent("a2"), None, None),
    );
    let queue = mailbox::QUEUE_CAPACITY as u64;
    dispatch(&hub, TASK, 1..=queue + 1, true);
    assert_eq!(hub.watchers(), 1, "the slow one is out");
    let all: Vec<u64> = (1..=queue).collect();
    assert_eq!(next(&mut slow).await, Ok(all), "in order, without a gap");
    assert_eq!(next(&mut slow).await, Err(WatchCloseReason::Resume));
    assert_eq!(
        slow.taken_revision(),
        None,
        "a bookmark must not skip the lost event"
    );
    assert_eq!(idle.taken_revision(), Some(queue + 1));
    lock(&hub.state).close_all(WatchCloseReason::Expired, &mut PendingWakers::new());
    assert_eq!(next(&mut idle).await, Err(WatchCloseReason::Expired));
}

#[tokio::test]
async fn a_waiting_reader_is_woken_by_events_and_by_close() {
    let hub = hub();
    let mut subscription = hub.subscribe(agent("a1"), None, None);
    let reader = tokio::spawn(async move {
        let first = next(&mut subscription).await;
        (first, next(&mut subscription).await)
    });
    tokio::task::yield_now().await;
    dispatch(&hub, TASK, 1..=1, true);
    tokio::task::yield_now().await;
    hub.close();
    assert_eq!(
        reader.await.unwrap(),
        (Ok(vec![1]), Err(WatchCloseReason::Shutdown(1)))
    );
    let mut late = hub.subscribe(agent("a1"), None, None);
    assert_eq!(next(&mut late).await, Err(WatchCloseReason::Resume));
}

#[tokio::test]
async fn a_watch_that_has_lost_events_gets_no_revision_at_a_shutdown() {
    let hub = hub();
    let mut overflowed = hub.subscribe(agent("a1"), None, None);
    let last = mailbox::QUEUE_CAPACITY as u64 + 1;
    dispatch(&hub, TASK, 1..=last, true);
    let mut cleared = hub.subscribe(agent("a1"), None, None);
    dispatch(&hub, TASK, last + 1..=last + 1, true);
    hub.close();
    cleared.watcher.mailbox.clear();
    next(&mut overflowed).await.unwrap();
    assert_eq!(next(&mut overflowed).await, Err(WatchCloseReason::Resume));
    assert_eq!(next(&mut cleared).await, Err(WatchCloseReason::Resume));
}

#[test]
fn replay_covers_only_recent_events() {
    let hub = hub();
    let recent = RECENT_EVENTS_MAX as u64;
    dispatch(&hub, TASK, 1..=recent + 10, true);
    for (after, expected) in [
        (recent + 10, Some(0)),
        (recent + 99, Some(0)),
        (recent, Some(10)),
        (10, Some(RECENT_EVENTS_MAX)),
        (9, None),
    ] {
        let subscription = hub.subscribe(agent("a1"), Some(after), None);
        assert_eq!(subscription.at, recent + 10);
        assert_eq!(
            subscription.replay.as_ref().map(VecDeque::len),
            expected,
            "after {after}"
        );
    }
    assert_eq!(hub.watchers(), 0, "dropping leaves the hub");
}

#[tokio::test]
async fn watches_end_with_their_definition() {
    let hub = hub();
    let mut subscription = hub.subscribe(agent("a1"), None, None);
    let key = "/apiextensions.k8s.io/customresourcedefinitions/-/tasks.stoa.dev";
    dispatch(&hub, key, 1..=1, true);
    assert_eq!(hub.watchers(), 1);
    dispatch(&hub, key, 2..=2, false);
    assert_eq!(next(&mut subscription).await, Err(WatchCloseReason::Resume));
}

#[tokio::test]
async fn a_flow_over_its_budget_loses_only_its_slowest_watches() {
    let hub = hub();
    let budget = ByteBudget::new(10_000);
    let flow = FlowBudget {
        own: Arc::clone(&budget),
        total: None,
    };
    let subscribe = || hub.subscribe(agent("a1"), None, Some(flow.clone()));
    let mut unread = subscribe();
    // An event counts once, or these alone would exceed the budget.
    let mut readers: Vec<_> = (0..200).map(|_| subscribe()).collect();
    let mut other_flow = hub.subscribe(agent("a1"), None, None);
    for revision in 1..=300 {
        dispatch(&hub, TASK, revision..=revision, true);
        assert!(budget.used() < 10_200);
        for reader in &mut readers {
            assert_eq!(next(reader).await, Ok(vec![revision]));
        }
    }
    assert_eq!(budget.used(), 0);
    assert_eq!(next(&mut unread).await, Err(WatchCloseReason::Resume));
    assert_eq!(next(&mut other_flow).await, Ok((1..=300).collect()));
}

#[tokio::test]
async fn flows_over_their_total_lose_only_the_slowest_watches() {
    let hub = hub();
    let total = ByteBudget::new(10_000);
    let new_flow = || {
        let flow = FlowBudget {
            own: ByteBudget::new(WATCH_BYTES),
            total: Some(Arc::clone(&total)),
        };
        hub.subscribe(agent("a1"), None, Some(flow))
    };
    let unread = [new_flow(), new_flow()];
    // An event counts once, or these alone would exceed the total.
    let mut readers: Vec<_> = (0..200).map(|_| new_flow()).collect();
    let mut controller = hub.subscribe(agent("a1"), None, None);
    for revision in 1..=150 {
        dispatch(&hub, TASK, revision..=revision, true);
        assert!(total.used() < 10_400);
        for reader in &mut readers {
            assert_eq!(next(reader).await, Ok(vec![revision]));
        }
    }
    assert_eq!(total.used(), 0);
    for mut watch in unread {
        assert_eq!(next(&mut watch).await, Err(WatchCloseReason::Resume));
    }
    assert_eq!(next(&mut controller).await, Ok((1..=150).collect()));
}
