//! A session against a model of the stored objects, with lost writes and changes of server.

use std::collections::VecDeque;

use serde_json::json;
use stoa_mesos_types::message::FrameworkInfo;

use super::*;

/// The objects, a session, and what its framework has seen. The uuid of an update is `TASK:NUMBER`.
struct AcknowledgementModel {
    revision: u64,
    /// The revision, the queued numbers and the next number of each task.
    tasks: BTreeMap<String, (u64, Vec<u32>, u32)>,
    /// The tasks that get no more reports.
    finished: BTreeSet<String>,
    recorded: u64,
    watch: VecDeque<Task>,
    session: SchedulerSession,
    /// The updates that the framework has yet to acknowledge.
    received: Vec<(String, u32)>,
    /// The last update of each task that the framework has acknowledged.
    acknowledged: BTreeMap<String, u32>,
    /// The last update of each task that any session has sent.
    sent: BTreeMap<String, u32>,
    /// Whether a server has crashed, so that an update may be repeated.
    has_crashed: bool,
    removal_count: usize,
    now_ms: u64,
}

impl AcknowledgementModel {
    fn new() -> Self {
        let mut model = Self {
            revision: 0,
            tasks: BTreeMap::new(),
            finished: BTreeSet::new(),
            recorded: 0,
            watch: VecDeque::new(),
            session: SchedulerSession::new("s", &FrameworkInfo::default()),
            received: Vec::new(),
            acknowledged: BTreeMap::new(),
            sent: BTreeMap::new(),
            has_crashed: false,
            removal_count: 0,
            now_ms: 0,
        };
        model.subscribe();
        model
    }

    fn subscribe(&mut self) {
        self.session =
            SchedulerSession::new("s", &FrameworkInfo::default()).with_acknowledged(self.recorded);
        self.received.clear();
        self.watch = self.tasks.keys().map(|name| self.object(name)).collect();
        self.session.start_task_list();
        self.session.release_updates(self.now_ms);
        while self.deliver() {}
        self.session.finish_task_list();
    }

    fn object(&self, name: &str) -> Task {
        let (revision, queued, _) = &self.tasks[name];
        let update = |number| json!({"state": "TASK_RUNNING", "uuid": format!("{name}:{number}")});
        let state = if self.finished.contains(name) {
            "Finished"
        } else {
            "Running"
        };
        let task = json!({
            "metadata": {"name": name, "resourceVersion": revision.to_string()},
            "spec": {"framework": "f"},
            "status": {"state": state, "updates": Vec::from_iter(queued.iter().map(update))},
        });
        serde_json::from_value(task).unwrap()
    }

    /// Writes a task as the server does.
    fn report(&mut self, name: &str, count: u32, is_last: bool) {
        if self.finished.contains(name) {
            return;
        }
        self.finished.extend(is_last.then(|| name.to_owned()));
        let (revision, queued, next) =
            self.tasks
                .entry(name.to_owned())
                .or_insert((0, Vec::new(), 1));
        if *revision <= self.recorded {
            queued.clear();
        }
        queued.extend(*next..*next + count);
        *next += count;
        self.publish(name);
    }

    fn publish(&mut self, name: &str) {
        self.revision += 1;
        self.tasks.get_mut(name).unwrap().0 = self.revision;
        self.watch.push_back(self.object(name));
    }

    fn deliver(&mut self) -> bool {
        let Some(task) = self.watch.pop_front() else {
            return false;
        };
        let effects = self.session.on_task(&task, self.now_ms);
        self.receive(effects);
        true
    }

    fn receive(&mut self, effects: Vec<SessionEffect>) {
        for effect in effects {
            if let SessionEffect::Send(event) = &effect {
                self.receive_update(event["update"]["status"]["uuid"].as_str().unwrap());
            } else if let SessionEffect::RemoveUpdate { task, uuid } = &effect {
                self.remove(task, uuid);
            }
        }
    }

    fn receive_update(&mut self, uuid: &str) {
        let (name, number) = uuid.split_once(':').unwrap();
        let number: u32 = number.parse().unwrap();
        let acknowledged = self.acknowledged.get(name).copied().unwrap_or(0);
        let sent = self.sent.insert(name.to_owned(), number).unwrap_or(0);
        assert!(number >= sent, "{uuid} follows a later update");
        assert!(number <= acknowledged + 1, "{uuid} skips an update");
        assert!(
            number > acknowledged || self.has_crashed,
            "{uuid} is repeated"
        );
        self.received.push((name.to_owned(), number));
    }

    fn acknowledge(&mut self, at: usize) {
        let (name, number) = self.received.remove(at);
        let acknowledged = self.acknowledged.entry(name.clone()).or_default();
        *acknowledged = number.max(*acknowledged);
        let uuid = format!("{name}:{number}");
        let effects = self.session.on_acknowledge(&name, &uuid, self.now_ms);
        self.receive(effects);
        assert!(
            self.session
                .on_acknowledge(&name, &uuid, self.now_ms)
                .is_empty()
        );
    }

    /// Makes the writes that are due. `is_recorded` says whether that of the Framework succeeds.
    fn store(&mut self, is_recorded: bool) {
        if is_recorded && let Some(revision) = self.session.revision_to_record() {
            self.recorded = revision;
            self.session.on_revision_recorded(revision);
        }
        let removals = self.session.due_removals(self.now_ms);
        self.receive(removals);
    }

    fn remove(&mut self, name: &str, uuid: &str) {
        let queued = &mut self.tasks.get_mut(name).unwrap().1;
        if queued
            .first()
            .is_some_and(|number| format!("{name}:{number}") == uuid)
        {
            queued.remove(0);
            self.removal_count += 1;
            self.publish(name);
        }
    }

    fn end_stream(&mut self) {
        while self.deliver() {}
        let removals = self.session.take_final_removals();
        self.receive(removals);
    }

    fn is_trimmed(&self) -> bool {
        self.tasks.values().all(|(_, queued, _)| queued.is_empty())
    }

    /// Lets the framework acknowledge everything in order, and checks that it has got every update.
    fn finish(&mut self, is_recorded: bool, round_ms: u64) {
        for _ in 0..100 {
            while self.deliver() {}
            while !self.received.is_empty() {
                self.acknowledge(0);
            }
            self.store(is_recorded);
            self.now_ms += round_ms;
        }
        for (name, (_, _, next)) in &self.tasks {
            assert_eq!(
                self.acknowledged.get(name).unwrap_or(&0) + 1,
                *next,
                "{name}"
            );
        }
    }
}

#[test]
fn the_last_update_of_a_task_is_removed_late() {
    let mut model = AcknowledgementModel::new();
    for name in ["a", "b", "c"] {
        model.report(name, 2, true);
    }
    model.finish(true, 10);
    assert_eq!((model.removal_count, model.recorded), (3, 6));
    model.subscribe();
    assert!(model.received.is_empty());
    model.finish(true, 50);
    assert_eq!(model.removal_count, 6);
    assert!(model.is_trimmed());
}

#[test]
fn a_busy_framework_delays_a_removal_only_up_to_a_limit() {
    let mut model = AcknowledgementModel::new();
    model.report("a", 1, true);
    while model.now_ms <= BUSY_REMOVAL_DELAY_MS {
        assert_eq!(model.removal_count, 0);
        model.report("busy", 1, false);
        model.finish(true, 10);
    }
    assert!(model.tasks["a"].1.is_empty());
}

#[test]
fn a_lost_removal_is_repeated() {
    let mut model = AcknowledgementModel::new();
    model.report("a", 1, true);
    model.finish(true, 1);
    model.now_ms += REMOVAL_DELAY_MS;
    assert_eq!(model.session.due_removals(model.now_ms).len(), 1);
    assert!(model.session.due_removals(model.now_ms).is_empty());
    model.finish(true, 100);
    assert!(model.is_trimmed());
}

#[test]
fn the_end_of_a_stream_removes_only_the_acknowledged_updates() {
    let mut model = AcknowledgementModel::new();
    model.report("recorded", 2, true);
    model.finish(true, 1);
    model.report("open", 2, true);
    model.deliver();
    model.acknowledge(0);
    model.end_stream();
    assert!(model.tasks["recorded"].1.is_empty());
    assert_eq!(model.tasks["open"].1, [2]);
    assert!(model.session.take_final_removals().is_empty());
}

#[test]
fn an_ignored_update_delays_no_other_task() {
    let mut model = AcknowledgementModel::new();
    model.report("ignored", 1, false);
    model.report("b", 2, true);
    while model.deliver() {}
    model.acknowledge(1);
    model.deliver();
    assert_eq!(model.received[1], ("b".to_owned(), 2));
    model.acknowledge(1);
    model.now_ms += REMOVAL_DELAY_MS;
    model.store(true);
    assert!(model.tasks["b"].1.is_empty());
    assert_eq!(model.recorded, 0);
}

#[test]
fn no_update_is_lost_or_reordered_at_a_change_of_server() {
    for seed in 0..300_u64 {
        let mut state = seed;
        let mut draw = |bound: usize| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) as usize % bound
        };
        let mut model = AcknowledgementModel::new();
        for _ in 0..60 {
            model.now_ms += draw(400) as u64;
            match draw(20) {
                0..4 => model.report(["a", "b", "c"][draw(3)], draw(3) as u32, draw(4) == 0),
                4..9 => _ = model.deliver(),
                9..14 if !model.received.is_empty() => {
                    model.acknowledge(draw(model.received.len()))
                }
                18 => {
                    model.end_stream();
                    model.subscribe();
                }
                19 if seed.is_multiple_of(2) => {
                    model.has_crashed = true;
                    model.subscribe();
                }
                _ => model.store(draw(5) > 0),
            }
        }
        model.finish(true, 500);
        assert!(model.is_trimmed(), "seed {seed}");
    }
}
