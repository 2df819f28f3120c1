//! A session against a model of the stored objects, with lost writes and changes of server.

use std::collections::VecDeque;

use manifests::kinds::Task;
use mesos::message::FrameworkInfo;
use serde_json::json;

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
    /// The last update of each task that was sent, and the last that was acknowledged.
    progress: BTreeMap<String, (u32, u32)>,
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
            progress: BTreeMap::new(),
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
            let SessionEffect::Send(event) = effect else {
                continue;
            };
            let uuid = event["update"]["status"]["uuid"].as_str().unwrap();
            let (name, number) = uuid.split_once(':').unwrap();
            let number = number.parse().unwrap();
            let (sent, acknowledged) = self.progress.entry(name.to_owned()).or_default();
            assert!(number >= *sent, "{uuid} follows a later update");
            assert!(number <= *acknowledged + 1, "{uuid} skips an update");
            assert!(
                number > *acknowledged || self.has_crashed,
                "{uuid} is repeated"
            );
            *sent = number;
            self.received.push((name.to_owned(), number));
        }
    }

    fn acknowledge(&mut self, at: usize) {
        let (name, number) = self.received.remove(at);
        let acknowledged = &mut self.progress.get_mut(&name).unwrap().1;
        *acknowledged = number.max(*acknowledged);
        let uuid = format!("{name}:{number}");
        self.session.on_acknowledge(&name, &uuid, self.now_ms);
        assert_eq!(self.session.on_acknowledge(&name, &uuid, self.now_ms), None);
    }

    fn store(&mut self, is_kept: bool) {
        let writes = self.session.take_acknowledgement_writes(self.now_ms);
        let writes = writes.unwrap_or_default();
        self.remove(writes.removals);
        let trims = self.session.take_trims(self.now_ms);
        self.remove(trims);
        if let Some(revision) = writes.revision {
            let stored = is_kept.then_some(revision);
            self.recorded = stored.unwrap_or(self.recorded);
            self.session.on_revision_written(stored);
        }
    }

    fn remove(&mut self, removals: Vec<(String, String)>) {
        for (name, uuid) in removals {
            let queued = &mut self.tasks.get_mut(&name).unwrap().1;
            if queued
                .first()
                .is_some_and(|number| uuid == format!("{name}:{number}"))
            {
                queued.remove(0);
                self.removal_count += 1;
                self.publish(&name);
            }
        }
    }

    fn is_trimmed(&self) -> bool {
        self.tasks.values().all(|(_, queued, _)| queued.is_empty())
    }

    /// Lets the framework acknowledge everything in order, and checks that it has got every update.
    fn finish(&mut self, is_revision_kept: bool, round_ms: u64) {
        for _ in 0..100 {
            while self.deliver() {}
            (0..self.received.len()).for_each(|_| self.acknowledge(0));
            self.store(is_revision_kept);
            self.now_ms += round_ms;
        }
        for (name, (revision, queued, next)) in &self.tasks {
            assert_eq!(
                self.progress.get(name).map_or(0, |it| it.1),
                next - 1,
                "{name}"
            );
            assert!(queued.len() <= usize::from(*revision <= self.recorded));
        }
    }
}

#[test]
fn acknowledgements_in_order_rewrite_each_task_once_and_late() {
    let mut model = AcknowledgementModel::new();
    for name in ["a", "b", "c"] {
        model.report(name, 1, false);
    }
    model.finish(true, 10);
    model.report("a", 1, true);
    model.finish(true, 5);
    assert_eq!(model.removal_count, 0);
    assert_eq!(model.tasks["a"].1, [2]);
    model.finish(true, 50);
    assert_eq!(model.removal_count, 3);
    assert!(model.is_trimmed());
}

#[test]
fn a_busy_framework_delays_a_trim_only_up_to_a_limit() {
    let mut model = AcknowledgementModel::new();
    model.report("a", 1, true);
    while model.now_ms <= BUSY_TRIM_DELAY_MS {
        assert_eq!(model.removal_count, 0);
        model.report("busy", 1, false);
        model.finish(true, 10);
    }
    assert!(model.tasks["a"].1.is_empty());
}

#[test]
fn a_lost_trim_is_repeated() {
    let mut model = AcknowledgementModel::new();
    model.report("a", 1, true);
    model.finish(true, 1);
    model.now_ms += IDLE_TRIM_DELAY_MS;
    assert_eq!(model.session.take_trims(model.now_ms).len(), 1);
    assert!(model.session.take_trims(model.now_ms).is_empty());
    model.finish(true, 100);
    assert!(model.is_trimmed());
}

#[test]
fn the_end_of_a_stream_removes_each_acknowledged_update_once() {
    let mut model = AcknowledgementModel::new();
    model.report("stored", 1, true);
    model.finish(true, 1);
    model.report("unstored", 1, true);
    model.deliver();
    model.acknowledge(0);
    let removal = |name: &str| (name.to_owned(), format!("{name}:1"));
    assert_eq!(model.session.take_final_removals(), [removal("unstored")]);
    assert_eq!(model.session.take_final_trims(), [removal("stored")]);
}

#[test]
fn an_ignored_update_delays_no_other_task() {
    let mut model = AcknowledgementModel::new();
    model.report("ignored", 1, false);
    model.report("b", 2, true);
    while model.deliver() {}
    model.acknowledge(1);
    model.store(true);
    model.deliver();
    assert_eq!(model.received[1], ("b".to_owned(), 2));
    model.acknowledge(1);
    model.now_ms += REORDER_DELAY_MS;
    model.store(true);
    assert!(model.tasks["b"].1.is_empty());
}

#[test]
fn updates_are_removed_from_their_tasks_if_an_older_release_drops_the_revision() {
    let mut model = AcknowledgementModel::new();
    model.report("a", 3, true);
    model.finish(false, 500);
    assert!(model.tasks["a"].1.is_empty());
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
                    while model.deliver() {}
                    let removals = model.session.take_final_removals();
                    model.remove(removals);
                    model.subscribe();
                }
                19 if seed.is_multiple_of(2) => {
                    model.has_crashed = true;
                    // A server of 0.2.0 does not know the revision.
                    if draw(2) == 0 {
                        model.recorded = 0;
                    }
                    model.subscribe();
                }
                _ => model.store(draw(5) > 0),
            }
        }
        model.finish(true, 500);
        assert!(model.is_trimmed(), "seed {seed}");
    }
}
