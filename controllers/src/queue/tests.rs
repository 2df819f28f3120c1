//! Tests the queue with one framework: dequeue order, blocking and unblocking.

use manifests::resources::Milli;
use serde_json::{Value, json};

use super::*;
use crate::object_cache::{CacheChange, ListWatchEvent, WatchedEvent};

/// An object cache with one framework, and its queue.
#[derive(Default)]
struct QueueFixture {
    cache: ObjectCache,
    queue: SchedulingQueue,
    now_ms: u64,
}

fn framework() -> ObjectKey {
    ObjectKey::new("n", "f")
}

fn cpus(amount: i64) -> Resources {
    Resources::new([("cpus", Milli::whole(amount).unwrap())])
}

impl QueueFixture {
    fn new(pool: &Value) -> Self {
        let mut stage = Self::default();
        stage.queue.set_total(&cpus(10));
        stage.put("resourcepools", "ResourcePool", "p", pool);
        stage.put("frameworks", "Framework", "f", &json!({ "pool": "p" }));
        stage
    }

    /// Stores an object, created at the current second.
    fn put(&mut self, plural: &str, kind: &str, name: &str, spec: &Value) {
        let created = crate::ops::time(self.now_ms);
        self.see(
            plural,
            &json!({
                "apiVersion": "stoa.dev/v1", "kind": kind, "spec": spec,
                "metadata": { "name": name, "namespace": "n", "uid": name, "creationTimestamp": created },
            }),
        );
    }

    fn see(&mut self, plural: &str, object: &Value) {
        let watched = WatchedEvent::read(plural, ListWatchEvent::Item(Box::new(object))).unwrap();
        for change in self.cache.apply(watched.unwrap(), self.now_ms) {
            if let CacheChange::Task(delta) = &change {
                self.queue.observe(&self.cache, delta, self.now_ms);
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

    fn head(&mut self) -> Option<SchedulingUnit> {
        self.queue.head(&self.cache, &framework())
    }

    /// Dequeues all tasks that are not blocked, and returns their names in order.
    fn drain(&mut self) -> String {
        let mut names = Vec::new();
        while let Some(unit) = self.head() {
            for task in &unit.tasks {
                names.push(task.key.name.to_string());
                self.queue.claim(task);
            }
        }
        names.join(" ")
    }

    /// Blocks all classes; `capacity` says whether for lack of capacity.
    fn block_all(&mut self, stamp: u64, capacity: bool) {
        while let Some(unit) = self.head() {
            self.queue.block(&framework(), &unit.class, stamp, capacity);
        }
    }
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
        let mut stage = QueueFixture::new(&pool);
        for (name, fields) in ["a", "b", "c", "d"].iter().zip(&fields) {
            stage.task(name, fields);
            stage.now_ms += 60_000;
        }
        assert_eq!(stage.drain(), expected, "{pool}");
    }
}

#[test]
fn a_new_policy_puts_the_queue_in_another_order() {
    let mut stage = QueueFixture::new(&json!({}));
    for (name, priority) in [("a", 1), ("b", 3), ("c", 2)] {
        stage.task(name, &json!({ "priority": priority }));
    }
    let own = json!({ "pool": "p", "policy": "Priority" });
    stage.put("frameworks", "Framework", "f", &own);
    stage.queue.reorder(&stage.cache, &framework(), 0);
    assert_eq!(stage.drain(), "b c a");
}

#[test]
fn a_class_comes_back_when_what_it_lacked_may_be_there() {
    // Columns: what it lacked, what changed, whether it is retried, and on which agents.
    for (capacity, capacity_only, comes, tried) in [
        (true, true, true, Some(7)),
        (true, false, true, None),
        (false, true, false, None),
        (false, false, true, None),
    ] {
        let mut stage = QueueFixture::new(&json!({}));
        stage.task("a", &json!({}));
        stage.block_all(7, capacity);
        stage.task("b", &json!({}));
        assert_eq!(
            stage.queue.active_frameworks().count(),
            0,
            "b fares no better"
        );
        stage.queue.unblock(capacity_only);
        let case = format!("capacity {capacity}, capacity_only {capacity_only}");
        assert_eq!(
            stage.queue.active_frameworks().count(),
            usize::from(comes),
            "{case}"
        );
        let class = stage.head().map(|unit| unit.class);
        assert_eq!(class.is_some(), comes, "{case}");
        let known = class.and_then(|class| stage.queue.tried(&framework(), &class));
        assert_eq!(known, tried, "{case}");
    }
}

#[test]
fn others_know_who_rests_and_where_a_task_stands() {
    let mut stage = QueueFixture::new(&json!({}));
    for name in ["a", "b", "c"] {
        stage.task(name, &json!({}));
    }
    let (f, task) = (framework(), ObjectKey::new("n", "a"));
    let class = stage.head().unwrap().class;
    let in_line = QueuePosition::Queued {
        framework: &f,
        class: &class,
    };
    assert_eq!(stage.queue.position(&task), Some(in_line));
    for (capacity, short) in [(false, None), (true, Some((&class, 2)))] {
        stage.queue.unblock(false);
        assert!(!stage.queue.is_blocked(&f, &class));
        stage.block_all(1, capacity);
        assert!(stage.queue.is_blocked(&f, &class));
        assert_eq!(
            stage.queue.blocked_by_capacity(&f, 2).next(),
            short,
            "capacity {capacity}"
        );
    }
    let a = stage.cache.tasks.get(&task).unwrap();
    stage.queue.claim(a);
    assert_eq!(stage.queue.position(&task), None);
    stage.queue.release(&stage.cache, &task, 0, 9);
    assert_eq!(stage.queue.position(&task), Some(QueuePosition::Parked(9)));
}

#[test]
fn a_higher_bid_is_tried_though_its_class_rests() {
    let mut stage = QueueFixture::new(&json!({ "policy": "LimitedPrice" }));
    stage.task("low", &json!({ "bid": 2 }));
    stage.block_all(1, false);
    stage.task("lower", &json!({ "bid": 1 }));
    assert!(stage.head().is_none());
    stage.task("high", &json!({ "bid": 3 }));
    assert_eq!(stage.drain(), "high low lower");
}

/// One GPU is a large share in a cluster with few GPUs, and a small share in one with many.
#[test]
fn bidders_are_compared_by_what_the_cluster_has() {
    let mut stage = QueueFixture::new(&json!({ "policy": "LimitedPrice" }));
    stage.task("cpus", &json!({ "bid": 1, "resources": { "cpus": "5" } }));
    stage.task("gpus", &json!({ "bid": 1, "resources": { "gpus": "1" } }));
    for (gpus, first) in [(1, "cpus"), (10, "gpus")] {
        let mut total = cpus(10);
        total.set("gpus", Milli::whole(gpus).unwrap());
        stage.queue.set_total(&total);
        let head = stage.head().unwrap();
        assert_eq!(&*head.tasks[0].key.name, first, "{gpus} gpus");
    }
}

#[test]
fn a_task_speaks_only_for_those_that_want_the_same() {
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
        let mut stage = QueueFixture::new(&json!({}));
        stage.task("first", &first);
        stage.block_all(1, true);
        stage.task("then", &then);
        assert_eq!(stage.drain(), "then", "{first} {then}");
    }
}

#[test]
fn a_task_is_in_one_place() {
    let mut stage = QueueFixture::new(&json!({}));
    stage.task("a", &json!({}));
    let task = stage.head().unwrap().tasks.remove(0);
    stage.queue.claim(&task);
    assert_eq!((stage.queue.claimed(), stage.queue.is_empty()), (1, true));
    stage.task("a", &json!({ "priority": 4 }));
    assert!(stage.head().is_none(), "it is on its way, whatever changes");
    stage.queue.release(&stage.cache, &task.key, 0, 50);
    assert_eq!(stage.queue.claimed(), 0);
    assert_eq!(stage.queue.next_ms(), Some(50));
    assert!(stage.head().is_none());
    stage.queue.wake(&stage.cache, 50);
    assert_eq!(stage.drain(), "a");
    stage.queue.release(&stage.cache, &task.key, 50, 100);
    assert_eq!(stage.queue.next_ms(), Some(150), "twice as long");
    stage.queue.wake(&stage.cache, 150);
    assert_eq!(stage.drain(), "a");
    let gone = ObjectDelta {
        old: stage.cache.tasks.get(&task.key).cloned(),
        new: None,
    };
    stage.queue.observe(&stage.cache, &gone, 50);
    assert_eq!((stage.queue.claimed(), stage.queue.entries.len()), (0, 0));
}

#[test]
fn the_place_in_the_queue_is_known() {
    let mut stage = QueueFixture::new(&json!({ "policy": "Priority" }));
    stage.task("mine", &json!({ "priority": 2 }));
    let class = stage.head().unwrap().class;
    for (name, priority) in [("a", 3), ("b", 1), ("c", 4)] {
        let large = json!({ "priority": priority, "resources": { "cpus": "2" } });
        stage.task(name, &large);
    }
    for (most, expected) in [(9, (2, 4)), (1, (1, 4))] {
        assert_eq!(stage.queue.ahead(&framework(), &class, most), expected);
    }
}

#[test]
fn capacity_is_held_for_a_starved_class_that_can_fit() {
    let vast = json!({ "resources": { "cpus": "11" } });
    let large = json!({ "resources": { "cpus": "8" } });
    for (pool, waited_ms, capacity, expected) in [
        (json!({}), 599_999, true, None),
        (json!({}), 600_000, true, Some("large")),
        (json!({}), 600_000, false, None),
        (json!({ "ageing": "1m" }), 60_000, true, Some("large")),
        (json!({ "ageing": "1h" }), 600_000, true, Some("large")),
    ] {
        let mut stage = QueueFixture::new(&pool);
        stage.task("vast", &vast);
        stage.task("large", &large);
        stage.block_all(1, capacity);
        let patient = stage.queue.starved_classes(&stage.cache, waited_ms);
        let names = patient.iter().map(|patient| {
            let (framework, class) = (&patient.framework, &patient.class);
            let unit = stage.queue.sample(&stage.cache, framework, class);
            unit.unwrap().tasks[0].key.name.to_string()
        });
        let expected: Vec<&str> = expected.into_iter().collect();
        assert_eq!(names.collect::<Vec<_>>(), expected, "{pool} {waited_ms}");
    }
}

/// The nodes of a B-tree that grows by appending are just over half full.
#[test]
fn a_waiting_task_is_small() {
    let entry = size_of::<(ObjectKey, QueuedTask)>();
    let place = size_of::<((u64, TaskRank), ObjectKey)>();
    assert!((entry + place) * 11 / 6 <= 500, "{entry} and {place} bytes");
}
