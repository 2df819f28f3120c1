//! Scenarios of default executors and their tasks. A task's name is also its uid.

use serde_json::Value;

use super::*;

fn version(name: &str, version: u64, state: &str, mut spec: Value) -> ObservedTask {
    let own = if name == "e" {
        json!({"command": [], "mesos": {"executor": {"type": "DEFAULT"}}})
    } else {
        json!({"mesos": {"parent": "e"}, "killPolicy": {"gracePeriod": "1m"}})
    };
    json_merge(&mut spec, &own);
    let more = json!({"metadata": {"name": name, "uid": name}, "spec": spec});
    observed_task(0, version, state, &more)
}

/// A task manager that remembers its checkpoints.
struct GroupFixture {
    inner: ManagerFixture,
    checkpoints: Vec<(RunId, RunSpec)>,
}

impl GroupFixture {
    fn new() -> Self {
        Self {
            inner: ManagerFixture::new(),
            checkpoints: Vec::new(),
        }
    }

    /// Creates the running executor `e` with the running task `a`.
    fn running() -> Self {
        let mut fixture = Self::new();
        assert_eq!(fixture.bind("a"), "", "it waits for its executor");
        assert_eq!(fixture.bind("e"), "checkpoint e");
        assert_eq!(fixture.start("e"), "checkpoint a");
        assert_eq!(fixture.start("a"), "");
        assert_eq!(fixture.reports(), "a Running, e Running");
        fixture
    }

    fn handle(&mut self, event: Event) -> String {
        let now_ms = self.inner.now_ms;
        let mut words = Vec::new();
        for effect in self.inner.manager.handle(event, now_ms) {
            if let Effect::Checkpoint(id, spec) = effect {
                words.push(format!("checkpoint {}", id.uid()));
                self.checkpoints.push((id, spec));
            } else if let Effect::Terminate(id, kill) = effect {
                let grace_ms = kill.deadline_ms - now_ms;
                words.push(format!("stop {} in {grace_ms}", id.uid()));
            } else if let Effect::Abort(id, _, cause) = effect {
                words.push(format!("abort {}", id.uid()));
                let end = RunEvent::Ended(RunExit::without_start(cause, 0));
                words.push(self.handle(Event::Run(id, end)));
            }
        }
        words.retain(|word| !word.is_empty());
        words.join(", ")
    }

    fn observe(&mut self, task: ObservedTask) -> String {
        self.handle(Event::Observed(Box::new(task)))
    }

    fn bind(&mut self, name: &str) -> String {
        self.observe(version(name, 1, "Staging", json!({})))
    }

    fn run(&mut self, name: &str, event: RunEvent) -> String {
        self.handle(Event::Run(RunId::new(name, 0).unwrap(), event))
    }

    fn start(&mut self, name: &str) -> String {
        self.handle(Event::Prepared(RunId::new(name, 0).unwrap(), Vec::new()));
        self.run(name, RunEvent::Started(STARTED))
    }

    fn exit(&mut self, name: &str, code: i32) -> String {
        self.run(name, RunEvent::Ended(exited(code)))
    }

    fn pass(&mut self, ms: u64) -> String {
        self.inner.now_ms += ms;
        self.handle(Event::Tick)
    }

    /// Stores one batch of reports and describes it, with the message of each failure.
    fn reports(&mut self) -> String {
        let batch = self.inner.manager.take_reports(self.inner.now_ms).unwrap();
        let describe = |report: &StatusReport| {
            let message = report.status["message"].as_str();
            let message = message.filter(|_| report.status["state"] == "Failed");
            let message = message.map(|text| format!(": {text}")).unwrap_or_default();
            format!("{} {}{message}", report.name, report.state())
        };
        let mut words: Vec<String> = batch.iter().map(describe).collect();
        words.sort();
        let stored = |report| (report, ReportResponse::Stored { version: 2 });
        self.handle(Event::ReportResponses(
            batch.into_iter().map(stored).collect(),
        ));
        words.join(", ")
    }

    /// Restarts the agent while all checkpointed runs are running.
    fn restart(&mut self) {
        self.inner = ManagerFixture::new();
        for (id, spec) in self.checkpoints.clone() {
            let manager = &mut self.inner.manager;
            manager.adopt(&id, spec, RunDiskState::default(), 0);
            self.handle(Event::Run(id, RunEvent::Started(STARTED)));
        }
    }
}

#[test]
fn an_executor_ends_with_its_last_task() {
    let mut fixture = GroupFixture::running();
    assert_eq!(fixture.bind("b"), "checkpoint b");
    fixture.start("b");
    assert_eq!(fixture.exit("a", 0), "");
    assert_eq!(fixture.pass(60_000), "");
    assert_eq!(fixture.reports(), "a Finished, b Running");
    assert_eq!(fixture.exit("b", 0), "stop e in 1000");
    assert_eq!(fixture.reports(), "b Finished, e Killing", "in one write");
    assert_eq!(fixture.bind("late"), "abort late");
    assert_eq!(fixture.reports(), "late Dropped");
}

#[test]
fn shutdown_stops_the_tasks_first() {
    let mut fixture = GroupFixture::running();
    let killed = version("e", 3, "Running", json!({"killed": true}));
    assert_eq!(fixture.observe(killed), "stop a in 5000");
    assert_eq!(fixture.exit("a", 143), "stop e in 5000");
    assert_eq!(fixture.reports(), "a Killed, e Killing");
}

#[test]
fn tasks_fail_with_their_executor() {
    let mut fixture = GroupFixture::running();
    assert_eq!(fixture.exit("e", 3), "stop a in 0");
    fixture.exit("a", 137);
    let how = "the command exited with code 3";
    let expected = format!("a Failed: its executor has ended: {how}, e Failed: {how}");
    assert_eq!(fixture.reports(), expected);
}

#[test]
fn an_executor_that_cannot_start_fails_its_tasks() {
    let mut fixture = GroupFixture::new();
    fixture.bind("e");
    fixture.bind("a");
    let message = "no network".to_owned();
    let end = RunExit::without_start(ExitCause::NotPrepared { message }, 0);
    assert_eq!(fixture.run("e", RunEvent::Ended(end)), "abort a");
    let expected = "a Failed: its executor could not start: no network, e Failed: no network";
    assert_eq!(fixture.reports(), expected);
}

#[test]
fn a_task_cannot_join_an_executor_of_another_framework() {
    let mut fixture = GroupFixture::new();
    fixture.bind("e");
    fixture.start("e");
    let mut other = version("a", 1, "Staging", json!({}));
    other.task.spec.framework = "g".to_owned();
    assert_eq!(fixture.observe(other), "");
    let mut other = version("b", 1, "Staging", json!({}));
    other.task.metadata.namespace = Some("m".to_owned());
    assert_eq!(fixture.observe(other), "");
    assert_eq!(fixture.pass(10_000), "abort a, abort b, stop e in 1000");
}

#[test]
fn a_restarted_agent_ends_only_idle_executors() {
    let running = |name| version(name, 3, "Running", json!({}));
    let mut fixture = GroupFixture::running();
    fixture.restart();
    assert_eq!(fixture.pass(60_000), "", "before the first task list");
    let all = vec![running("e"), running("a")];
    assert_eq!(fixture.handle(Event::Synced(all.clone())), "");
    assert_eq!(fixture.exit("a", 0), "stop e in 1000");
    fixture.restart();
    fixture.exit("a", 0);
    assert_eq!(fixture.handle(Event::Synced(all)), "stop e in 1000");
}
