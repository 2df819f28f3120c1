//! Tests the queue with one framework: dequeue order, blocking and unblocking.

use serde_json::{Value, json};
use stoa_manifests::resources::Milli;

use super::*;
use crate::object_cache::{CacheChange, ListWatchEvent, WatchedEvent};

/// An object cache with one framework, and its queue.
#[derive(Default)]
struct QueueFixture {
    cache: ObjectCache,
    queue: SchedulingQueue,
    now: UnixMillis,
}

fn framework() -> ObjectKey {
    ObjectKey::new("n", "f")
}

fn cpus(amount: i64) -> Resources {
    Resources::new([("cpus", Milli::from_units(amount).unwrap())])
}

impl QueueFixture {
    fn new(pool: &Value) -> Self {
        let mut fixture = Self::default();
        fixture.queue.set_total(&cpus(10));
        fixture.put("resourcepools", "ResourcePool", "p", pool);
        fixture.put("frameworks", "Framework", "f", &json!({ "pool": "p" }));
        fixture
    }

    /// Stores an object, created at the current second.
    fn put(&mut self, plural: &str, kind: &str, name: &str, spec: &Value) {
        let created = crate::txn::format_time(self.now);
        self.observe(
            plural,
            &json!({
                "apiVersion": "stoa.dev/v1", "kind": kind, "spec": spec,
                "metadata": { "name": name, "namespace": "n", "uid": name, "creationTimestamp": created },
            }),
        );
    }

    fn observe(&mut self, plural: &str, object: &Value) {
        let watched = WatchedEvent::read(plural, ListWatchEvent::Item(Box::new(object))).unwrap();
        for change in self.cache.apply(watched.unwrap(), self.now) {
            if let CacheChange::Task(delta) = &change {
                self.queue.observe(&self.cache, delta, self.now);
            }
        }
    }

    /// Adds a task that requests one CPU unless `more` overrides it.
    fn task(&mut self, name: &str, more: &Value) {
        let mut spec =
            json!({ "framework": "f", "command": ["true"], "resources": { "cpus": "1" } });
        for (field, value) in more.as_object().unwrap() {
            spec[field] = value.clone();
        }
        self.put("tasks", "Task", name, &spec);
    }

    fn next_unit(&mut self) -> Option<SchedulingUnit> {
        self.queue.next_unit(&self.cache, &framework())
    }

    /// Dequeues all tasks that are not blocked, and returns their names in order.
    fn drain(&mut self) -> String {
        let mut names = Vec::new();
        while let Some(unit) = self.next_unit() {
            for task in &unit.tasks {
                names.push(task.key.name.to_string());
                self.queue.claim(task);
            }
        }
        names.join(" ")
    }

    /// Blocks all classes; `capacity` says whether for lack of capacity.
    fn block_all(&mut self, stamp: u64, capacity: bool) {
        while let Some(unit) = self.next_unit() {
            self.queue.block(&framework(), &unit.class, stamp, capacity);
        }
    }
}

#[test]
fn pods_of_a_gang_are_dequeued_together() {
    let mut fixture = QueueFixture::new(&json!({}));
    let pod = |gang: &str, size: u32| json!({ "pod": { "uid": "u", "gang": { "name": gang, "size": size } } });
    fixture.task("a0", &pod("a", 3));
    fixture.task("b0", &pod("b", 2));
    fixture.task("a1", &pod("a", 3));
    assert_eq!(fixture.drain(), "");
    fixture.task("a2", &pod("a", 3));
    assert_eq!(fixture.next_unit().unwrap().tasks.len(), 3);
    assert_eq!(fixture.drain(), "a0 a1 a2");
    // The replacement of a member starts alone.
    fixture.task("a3", &pod("a", 1));
    assert_eq!(fixture.drain(), "a3");
    let gang = ObjectKey::new("n", "gang/a");
    assert_eq!(fixture.cache.members_of(&gang).count(), 4);
}

/// One task per minute, each with a different shape, so that classes are compared too.
#[test]
fn each_policy_has_its_order() {
    let fields = [
        json!({ "priority": 0, "expectedDuration": "10m", "bid": 1, "resources": { "cpus": "2" } }),
        json!({ "priority": 5, "expectedDuration": "1m", "bid": 9, "resources": { "cpus": "3" } }),
        json!({ "priority": 1, "resources": { "cpus": "4" } }),
        json!({ "priority": 6, "expectedDuration": "9m", "bid": 3, "resources": { "cpus": "1" } }),
    ];
    for (pool, expected) in [
        (json!({}), "a b c d"),
        (json!({ "policy": "Priority" }), "d b c a"),
        // 30 s of waiting is worth one priority level, and three minutes are worth six.
        (json!({ "policy": "Priority", "ageing": "30s" }), "b d a c"),
        (json!({ "policy": "Priority", "ageing": "1s" }), "a b c d"),
        (json!({ "policy": "Priority", "ageing": "0s" }), "d b c a"),
        (json!({ "policy": "ShortestJobFirst" }), "b d a c"),
        // No task created two minutes later goes ahead of it.
        (
            json!({ "policy": "ShortestJobFirst", "ageing": "90s" }),
            "a b c d",
        ),
        (
            json!({ "policy": "ShortestJobFirst", "ageing": "1h" }),
            "b a d c",
        ),
        // Share of 10 CPUs divided by bid: 0.2, 0.033, no bid, 0.033.
        (json!({ "policy": "LimitedPrice" }), "d b a c"),
    ] {
        let mut fixture = QueueFixture::new(&pool);
        for (name, fields) in ["a", "b", "c", "d"].iter().zip(&fields) {
            fixture.task(name, fields);
            fixture.now += Span::from_secs(60);
        }
        assert_eq!(fixture.drain(), expected, "{pool}");
    }
}

#[test]
fn policy_change_reorders_the_queue() {
    let mut fixture = QueueFixture::new(&json!({}));
    for (name, priority) in [("a", 1), ("b", 3), ("c", 2)] {
        fixture.task(name, &json!({ "priority": priority }));
    }
    let own = json!({ "pool": "p", "policy": "Priority" });
    fixture.put("frameworks", "Framework", "f", &own);
    fixture
        .queue
        .reorder(&fixture.cache, &framework(), UnixMillis::EPOCH);
    assert_eq!(fixture.drain(), "b c a");
}

#[test]
fn class_is_unblocked_when_its_obstacle_may_be_gone() {
    // Columns: what it lacked, what changed, whether it is retried, and on which agents.
    for (capacity, capacity_only, comes, tried) in [
        (true, true, true, Some(7)),
        (true, false, true, None),
        (false, true, false, None),
        (false, false, true, None),
    ] {
        let mut fixture = QueueFixture::new(&json!({}));
        fixture.task("a", &json!({}));
        fixture.block_all(7, capacity);
        fixture.task("b", &json!({}));
        assert_eq!(
            fixture.queue.active_frameworks().count(),
            0,
            "b fares no better"
        );
        fixture.queue.unblock(capacity_only);
        let case = format!("capacity {capacity}, capacity_only {capacity_only}");
        assert_eq!(
            fixture.queue.active_frameworks().count(),
            usize::from(comes),
            "{case}"
        );
        let class = fixture.next_unit().map(|unit| unit.class);
        assert_eq!(class.is_some(), comes, "{case}");
        let known = class.and_then(|class| fixture.queue.failed_at_stamp(&framework(), &class));
        assert_eq!(known, tried, "{case}");
    }
}

#[test]
fn queries_report_blocked_classes_and_task_positions() {
    let mut fixture = QueueFixture::new(&json!({}));
    for name in ["a", "b", "c"] {
        fixture.task(name, &json!({}));
    }
    let f = framework();
    let task = ObjectKey::new("n", "a");
    let class = fixture.next_unit().unwrap().class;
    let in_line = QueuePosition::Queued {
        framework: &f,
        class: &class,
    };
    assert_eq!(fixture.queue.position(&task), Some(in_line));
    for capacity in [false, true] {
        fixture.queue.unblock(false);
        assert!(!fixture.queue.is_blocked(&f, &class));
        fixture.block_all(1, capacity);
        assert!(fixture.queue.is_blocked(&f, &class));
        assert!(fixture.queue.blocked_classes(&f).eq([&class]));
        assert_eq!(
            fixture.queue.failed_at_stamp(&f, &class),
            capacity.then_some(1)
        );
    }
    let a = fixture.cache.tasks.get(&task).unwrap();
    fixture.queue.claim(a);
    assert_eq!(fixture.queue.position(&task), None);
    fixture.queue.requeue(
        &fixture.cache,
        &task,
        UnixMillis::EPOCH,
        UnixMillis::from_ms(9),
    );
    assert_eq!(
        fixture.queue.position(&task),
        Some(QueuePosition::Parked(UnixMillis::from_ms(9)))
    );
}

#[test]
fn higher_bid_unblocks_its_class() {
    let mut fixture = QueueFixture::new(&json!({ "policy": "LimitedPrice" }));
    fixture.task("low", &json!({ "bid": 2 }));
    fixture.block_all(1, false);
    fixture.task("lower", &json!({ "bid": 1 }));
    assert!(fixture.next_unit().is_none());
    fixture.task("high", &json!({ "bid": 3 }));
    assert_eq!(fixture.drain(), "high low lower");
}

/// One GPU is a large share in a cluster with few GPUs, and a small share in one with many.
#[test]
fn bids_are_compared_by_share_of_the_cluster() {
    let mut fixture = QueueFixture::new(&json!({ "policy": "LimitedPrice" }));
    fixture.task("cpus", &json!({ "bid": 1, "resources": { "cpus": "5" } }));
    fixture.task("gpus", &json!({ "bid": 1, "resources": { "gpus": "1" } }));
    for (gpus, first) in [(1, "cpus"), (10, "gpus")] {
        let mut total = cpus(10);
        total.set("gpus", Milli::from_units(gpus).unwrap());
        fixture.queue.set_total(&total);
        let head = fixture.next_unit().unwrap();
        assert_eq!(&*head.tasks[0].key.name, first, "{gpus} gpus");
    }
}

#[test]
fn blocked_task_blocks_only_equal_requests() {
    for (first, then) in [
        (json!({ "expectedDuration": "5h" }), json!({})),
        (
            json!({ "expectedDuration": "5h" }),
            json!({ "expectedDuration": "5m" }),
        ),
        (
            json!({ "resources": { "cpus": "many" } }),
            json!({ "resources": {} }),
        ),
    ] {
        let mut fixture = QueueFixture::new(&json!({}));
        fixture.task("first", &first);
        fixture.block_all(1, true);
        fixture.task("then", &then);
        assert_eq!(fixture.drain(), "then", "{first} {then}");
    }
}

#[test]
fn task_is_in_one_queue_state_at_a_time() {
    let mut fixture = QueueFixture::new(&json!({}));
    fixture.task("a", &json!({}));
    let task = fixture.next_unit().unwrap().tasks.remove(0);
    fixture.queue.claim(&task);
    assert_eq!(
        (fixture.queue.claimed(), fixture.queue.is_empty()),
        (1, true)
    );
    fixture.task("a", &json!({ "priority": 4 }));
    assert!(
        fixture.next_unit().is_none(),
        "it is on its way, whatever changes"
    );
    fixture.queue.requeue(
        &fixture.cache,
        &task.key,
        UnixMillis::EPOCH,
        UnixMillis::from_ms(50),
    );
    assert_eq!(fixture.queue.claimed(), 0);
    assert_eq!(fixture.queue.next_wake(), Some(UnixMillis::from_ms(50)));
    assert!(fixture.next_unit().is_none());
    fixture
        .queue
        .unpark_due(&fixture.cache, UnixMillis::from_ms(50));
    assert_eq!(fixture.drain(), "a");
    fixture.queue.requeue(
        &fixture.cache,
        &task.key,
        UnixMillis::from_ms(50),
        UnixMillis::from_ms(100),
    );
    assert_eq!(
        fixture.queue.next_wake(),
        Some(UnixMillis::from_ms(150)),
        "twice as long"
    );
    fixture
        .queue
        .unpark_due(&fixture.cache, UnixMillis::from_ms(150));
    assert_eq!(fixture.drain(), "a");
    let gone = ObjectDelta {
        old: fixture.cache.tasks.get(&task.key).cloned(),
        new: None,
    };
    fixture
        .queue
        .observe(&fixture.cache, &gone, UnixMillis::from_ms(50));
    assert_eq!(
        (fixture.queue.claimed(), fixture.queue.entries.len()),
        (0, 0)
    );
}

#[test]
fn counts_the_tasks_ahead_of_a_class() {
    let mut fixture = QueueFixture::new(&json!({ "policy": "Priority" }));
    fixture.task("mine", &json!({ "priority": 2 }));
    let class = fixture.next_unit().unwrap().class;
    for (name, priority) in [("a", 3), ("b", 1), ("c", 4)] {
        let large = json!({ "priority": priority, "resources": { "cpus": "2" } });
        fixture.task(name, &large);
    }
    for (max, expected) in [(9, (2, 4)), (1, (1, 4))] {
        assert_eq!(
            fixture.queue.tasks_ahead(&framework(), &class, max),
            expected
        );
    }
}

/// The nodes of a B-tree that grows by appending are just over half full.
#[test]
fn queued_task_uses_little_memory() {
    let entry = size_of::<(ObjectKey, QueuedTask)>();
    let place = size_of::<((u64, TaskRank), ObjectKey)>();
    assert!((entry + place) * 11 / 6 <= 500, "{entry} and {place} bytes");
}
