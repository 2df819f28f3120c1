//! Measures the explainer's cost in steps: the number of tasks, classes and agents examined.

use serde_json::{Value, json};
use stoa_manifests::duration::Span;
use stoa_manifests::explain::Explanation;

use super::summary::summarise;
use super::{ExpectedStarts, Explainer};
use crate::allocator::Allocator;
use crate::effect::{EventRecord, QueuedWrite};
use crate::model::ObjectKey;
use crate::object_cache::{
    CacheChange, ListWatchEvent, ObjectCache, ObjectDelta, RESOURCE_TYPES, WatchedEvent,
};
use crate::preempt::Preemptor;
use crate::queue::SchedulingQueue;
use crate::time::UnixMillis;

/// The explainer and its inputs, without the scheduler.
struct ExplainerFixture {
    cache: ObjectCache,
    allocator: Allocator,
    preemptor: Preemptor,
    queue: SchedulingQueue,
    waits: Explainer,
    now: UnixMillis,
}

impl ExplainerFixture {
    fn new() -> Self {
        Self {
            cache: ObjectCache::default(),
            allocator: Allocator::new(1, 1, Span::from_secs(30)),
            preemptor: Preemptor::default(),
            queue: SchedulingQueue::default(),
            waits: Explainer::default(),
            now: UnixMillis::from_ms(1_000_000),
        }
    }

    fn observe(&mut self, plural: &str, name: &str, mut object: Value) {
        object["metadata"]["name"] = name.into();
        let resource_type = RESOURCE_TYPES
            .iter()
            .find(|resource_type| resource_type.plural == plural);
        if resource_type.unwrap().namespaced {
            object["metadata"]["namespace"] = "default".into();
        }
        let seen = WatchedEvent::read(plural, ListWatchEvent::Item(Box::new(&object)));
        for change in self.cache.apply(seen.unwrap().unwrap(), self.now) {
            if let CacheChange::Task(delta) = &change {
                self.queue.observe(&self.cache, delta, self.now);
            }
            self.waits.observe(&change, self.now);
        }
    }

    /// Adds a framework whose tasks are pending because there is no agent. If `explanation` is
    /// given, they already carry that explanation.
    fn add_pending_tasks(&mut self, count: usize, explanation: Option<&Explanation>) {
        let spec = json!({ "pool": "p" });
        self.observe("resourcepools", "p", manifest("ResourcePool", &json!({})));
        self.observe("frameworks", "f", manifest("Framework", &spec));
        let spec = json!({ "framework": "f", "command": ["true"], "resources": { "cpus": "1" } });
        let mut task = manifest("Task", &spec);
        if let Some(explanation) = explanation {
            task["status"] = json!({ "waiting": explanation });
        }
        for n in 0..count {
            self.observe("tasks", &format!("t-{n}"), task.clone());
        }
        let classes = self.queue.classes();
        let classes = classes.map(|(framework, class, ..)| (framework.clone(), class.clone()));
        for (framework, class) in classes.collect::<Vec<_>>() {
            self.queue.block(&framework, &class, 0, true);
        }
    }

    /// Adds agents of one CPU. Each runs a task, and these end a second apart.
    fn add_busy_agents(&mut self, count: usize) {
        for n in 0..count {
            let name = format!("n{n}");
            let mut agent = manifest("Agent", &json!({}));
            agent["status"] = json!({ "phase": "Ready", "allocatable": { "cpus": "1" } });
            self.observe("agents", &name, agent);
            let new = self.cache.agents.get(name.as_str()).cloned();
            self.allocator
                .observe_agent(&self.cache, &ObjectDelta { old: None, new });
            let spec = json!({
                "framework": "f", "resources": { "cpus": "1" }, "agent": name, "pool": "p",
                "maxRunTime": format!("{}s", 3_600 + n),
            });
            let mut task = manifest("Task", &spec);
            task["metadata"]["uid"] = name.as_str().into();
            task["status"] = json!({ "state": "Running" });
            self.observe("tasks", &name, task);
            let new = self
                .cache
                .tasks
                .get(&ObjectKey::new("default", &name))
                .cloned();
            self.allocator
                .observe_task(&self.cache, &ObjectDelta { old: None, new });
        }
        let shares = self.allocator.shares_mut();
        shares.set_pool(&"p".into(), self.cache.pools.get("p"));
        shares.set_default_pool(&ObjectKey::new("default", "f"), Some(&"p".into()));
    }

    /// Runs one forecast. Returns the number of tasks whose status must be written.
    fn forecast(&mut self, starts: &mut ExpectedStarts) -> usize {
        starts.invalidate(self.now);
        let until = self.now + Span::from_secs(60);
        let mut changed = 0;
        while let Some(at) = starts.next_wake(&self.queue).filter(|at| *at < until) {
            self.now = at;
            changed += starts
                .update(&self.cache, &self.allocator, &self.queue, at)
                .len();
        }
        changed
    }

    fn run_pass(&mut self) -> (Vec<QueuedWrite>, Vec<EventRecord>) {
        self.waits.run_pass(
            &self.cache,
            &self.allocator,
            (&self.preemptor, &Default::default(), &Default::default()),
            &self.queue,
            self.now,
        )
    }

    /// Runs every due pass until no work is left. Returns the number of explanations written.
    fn run_until_idle(&mut self) -> usize {
        let mut written = 0;
        for _ in 0..10_000 {
            let Some(at) = self.waits.next_wake(&self.queue) else {
                return written;
            };
            self.now = self.now.max(at);
            let (writes, _) = self.run_pass();
            written += writes.len();
            for write in writes {
                let operation = write.operations[0].to_json();
                let key = ObjectKey::new("default", &operation.target.name);
                self.waits.on_write_result(&key);
                let spec = json!({ "framework": "f", "resources": { "cpus": "1" } });
                let mut task = manifest("Task", &spec);
                task["status"] = operation.body["status"].clone();
                self.observe("tasks", &key.name, task);
            }
        }
        panic!("there is always something left");
    }
}

fn manifest(kind: &str, spec: &Value) -> Value {
    json!({ "apiVersion": "stoa.dev/v1", "kind": kind, "metadata": {}, "spec": spec })
}

#[test]
#[ignore = "system tier: large input"]
fn many_pending_tasks_cost_nothing_while_idle() {
    let mut fixture = ExplainerFixture::new();
    let explanation = summarise(Vec::new(), None, "", false);
    fixture.add_pending_tasks(100_000, Some(&explanation));
    assert_eq!(
        fixture.run_until_idle(),
        0,
        "every task already has the explanation"
    );
    let steps = fixture.waits.steps();
    assert!(
        steps < 300_000,
        "each is looked at once, and compared once: {steps}"
    );
    assert_eq!(fixture.waits.next_wake(&fixture.queue), None);
    fixture.now += Span::from_secs(60);
    let (writes, records) = fixture.run_pass();
    assert_eq!((writes.len(), records.len()), (0, 0));
    assert_eq!(fixture.waits.steps(), steps);
    // A change that does not affect the explanation costs one check of the class.
    fixture.observe("resourcepools", "q", manifest("ResourcePool", &json!({})));
    assert_eq!(fixture.run_until_idle(), 0);
    assert!(fixture.waits.steps() < steps + 10);
    // Only the first get an expected start, and the same forecast is not written twice.
    fixture.add_busy_agents(10_000);
    let mut starts = ExpectedStarts::default();
    assert_eq!(fixture.forecast(&mut starts), 256);
    assert_eq!(fixture.forecast(&mut starts), 0);
}

#[test]
fn each_task_is_updated_once_and_again_when_the_reason_changes() {
    let mut fixture = ExplainerFixture::new();
    fixture.add_pending_tasks(300, None);
    assert_eq!(fixture.run_until_idle(), 300);
    assert_eq!(fixture.run_until_idle(), 0);
    let mut agent = manifest("Agent", &json!({ "unschedulable": true }));
    agent["status"] = json!({ "phase": "Registering", "allocatable": { "cpus": "4" } });
    fixture.observe("agents", "n1", agent);
    assert!(!fixture.allocator.ledger().account(&"n1".into()).is_open());
    assert_eq!(fixture.run_until_idle(), 300);
}

#[test]
fn a_pod_is_explained_late_while_its_queue_advances() {
    for (bindings, explained_after_ms) in [(0, 300), (4, 1_500), (20, 3_000)] {
        let mut fixture = ExplainerFixture::new();
        let start = fixture.now;
        fixture.add_pending_tasks(30, None);
        for number in 0.. {
            fixture.now += Span::from_ms(300);
            if number < bindings {
                let spec = json!({ "framework": "f", "agent": "n", "pod": { "uid": "u" } });
                let mut task = manifest("Task", &spec);
                task["status"] = json!({ "state": "Staging" });
                fixture.observe("tasks", &format!("t-{number}"), task);
            }
            if !fixture.run_pass().0.is_empty() || number == 20 {
                break;
            }
        }
        assert_eq!(fixture.now, start + Span::from_ms(explained_after_ms));
    }
}
