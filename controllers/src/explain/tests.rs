//! Measures the explainer's cost in steps: the number of tasks, classes and agents examined.

use manifests::explain::Explanation;
use serde_json::{Value, json};

use super::Explainer;
use super::summary::summarise;
use crate::effect::{EventRecord, QueuedWrite};
use crate::model::ObjectKey;
use crate::object_cache::{CacheChange, ListWatchEvent, ObjectCache, RESOURCE_TYPES, WatchedEvent};
use crate::offers::Allocator;
use crate::preempt::Preemptor;
use crate::queue::SchedulingQueue;

/// The explainer and its inputs, without the scheduler.
struct ExplainerFixture {
    cache: ObjectCache,
    allocator: Allocator,
    preemptor: Preemptor,
    queue: SchedulingQueue,
    waits: Explainer,
    now_ms: u64,
}

impl ExplainerFixture {
    fn new() -> Self {
        Self {
            cache: ObjectCache::default(),
            allocator: Allocator::new(1, 1, 30_000),
            preemptor: Preemptor::default(),
            queue: SchedulingQueue::default(),
            waits: Explainer::default(),
            now_ms: 1_000_000,
        }
    }

    fn see(&mut self, plural: &str, name: &str, mut object: Value) {
        object["metadata"]["name"] = name.into();
        let resource_type = RESOURCE_TYPES
            .iter()
            .find(|resource_type| resource_type.plural == plural);
        if resource_type.unwrap().namespaced {
            object["metadata"]["namespace"] = "default".into();
        }
        let seen = WatchedEvent::read(plural, ListWatchEvent::Item(Box::new(&object)));
        for change in self.cache.apply(seen.unwrap().unwrap(), self.now_ms) {
            if let CacheChange::Task(delta) = &change {
                self.queue.observe(&self.cache, delta, self.now_ms);
            }
            self.waits.observe(&change, self.now_ms);
        }
    }

    /// Adds a framework whose tasks are pending because there is no agent. If `why` is given, they
    /// already carry that explanation.
    fn add_pending_tasks(&mut self, count: usize, why: Option<&Explanation>) {
        let spec = json!({ "pool": "p" });
        self.see("resourcepools", "p", kind("ResourcePool", &json!({})));
        self.see("frameworks", "f", kind("Framework", &spec));
        let spec = json!({ "framework": "f", "command": ["true"], "resources": { "cpus": "1" } });
        let mut task = kind("Task", &spec);
        if let Some(why) = why {
            task["status"] = json!({ "waiting": why });
        }
        for n in 0..count {
            self.see("tasks", &format!("t-{n}"), task.clone());
        }
        let classes = self.queue.waiting();
        let classes = classes.map(|(framework, class, ..)| (framework.clone(), class.clone()));
        for (framework, class) in classes.collect::<Vec<_>>() {
            self.queue.block(&framework, &class, 0, true);
        }
    }

    fn look(&mut self) -> (Vec<QueuedWrite>, Vec<EventRecord>) {
        self.waits.run_pass(
            &self.cache,
            &self.allocator,
            &self.preemptor,
            &self.queue,
            self.now_ms,
        )
    }

    /// Runs every due pass until no work is left. Returns the number of explanations written.
    fn settle(&mut self) -> usize {
        let mut written = 0;
        for _ in 0..10_000 {
            let Some(at_ms) = self.waits.next_ms(&self.queue) else {
                return written;
            };
            self.now_ms = self.now_ms.max(at_ms);
            let (writes, _) = self.look();
            written += writes.len();
            for write in writes {
                let operation = &write.operations[0];
                let key = ObjectKey::new("default", &operation.target.name);
                self.waits.settled(&key);
                let spec = json!({ "framework": "f", "resources": { "cpus": "1" } });
                let mut task = kind("Task", &spec);
                task["status"] = operation.body["status"].clone();
                self.see("tasks", &key.name, task);
            }
        }
        panic!("there is always something left");
    }
}

fn kind(kind: &str, spec: &Value) -> Value {
    json!({ "apiVersion": "stoa.dev/v1", "kind": kind, "metadata": {}, "spec": spec })
}

#[test]
fn a_hundred_thousand_tasks_that_wait_cost_nothing_while_nothing_changes() {
    let (mut rig, why) = (ExplainerFixture::new(), summarise(Vec::new(), ""));
    rig.add_pending_tasks(100_000, Some(&why));
    assert_eq!(rig.settle(), 0, "every task already has the explanation");
    let steps = rig.waits.steps();
    assert!(
        steps < 300_000,
        "each is looked at once, and compared once: {steps}"
    );
    assert_eq!(rig.waits.next_ms(&rig.queue), None);
    rig.now_ms += 60_000;
    let (writes, records) = rig.look();
    assert_eq!((writes.len(), records.len()), (0, 0));
    assert_eq!(rig.waits.steps(), steps);
    // A change that does not affect the explanation costs one check of the class.
    rig.see("resourcepools", "q", kind("ResourcePool", &json!({})));
    assert_eq!(rig.settle(), 0);
    assert!(rig.waits.steps() < steps + 10);
}

#[test]
fn each_task_is_updated_once_and_again_when_the_reason_changes() {
    let mut rig = ExplainerFixture::new();
    rig.add_pending_tasks(300, None);
    assert_eq!(rig.settle(), 300);
    assert_eq!(rig.settle(), 0);
    let mut agent = kind("Agent", &json!({ "unschedulable": true }));
    agent["status"] = json!({ "phase": "Registering", "allocatable": { "cpus": "4" } });
    rig.see("agents", "n1", agent);
    assert!(!rig.allocator.ledger.account(&"n1".into()).is_open());
    assert_eq!(rig.settle(), 300);
}
