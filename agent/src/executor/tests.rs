//! Scenario tests of executors and their tasks, with simulated servers.

mod groups;
mod limits;
mod losses;

use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::task::ReportResponse;

/// An agent with simulated servers: the stored objects and a clock.
struct ExecutorFixture {
    hosts: ExecutorManager,
    version: u64,
    objects: Vec<Value>,
    journal: Vec<ExecutorRecord>,
    now: EventTime,
    calls: u64,
}

const EXECUTOR: &str = "f.e";

fn agent_info() -> LocalAgentInfo {
    LocalAgentInfo {
        agent: "a1".to_owned(),
        instance_id: "s".to_owned(),
        ..LocalAgentInfo::default()
    }
}

/// Returns the Base64 UUID that ends with this character.
fn uuid(letter: char) -> String {
    format!("AAAAAAAAAAAAAAAAAAAA{letter}A==")
}

fn merge(into: &mut Value, patch: &Value) {
    match patch {
        Value::Object(patch) => {
            if !into.is_object() {
                *into = json!({});
            }
            for (name, value) in patch {
                merge(&mut into[name], value);
            }
            let fields = into.as_object_mut().unwrap();
            fields.retain(|_, value| !value.is_null());
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            *into = patch.clone()
        }
    }
}

impl ExecutorFixture {
    /// Creates a fixture with a started executor, before the first sync.
    fn new() -> Self {
        let mut fixture = Self {
            hosts: ExecutorManager::new(agent_info()),
            version: 0,
            objects: Vec::new(),
            journal: Vec::new(),
            now: EventTime {
                ms: 1_000,
                us: 1_767_225_600_000_000,
            },
            calls: 0,
        };
        let info = json!({"executor_id": {"value": "E"}, "command": {"value": "x"}});
        fixture.add(
            EXECUTOR,
            &json!({"command": ["x"], "mesos": {"executor": info}}),
        );
        fixture.handle(Event::Synced(Vec::new()));
        fixture.change(EXECUTOR, &json!({"status": {"state": "Running"}}));
        fixture
    }

    /// Like `new`, but the executor has subscribed.
    fn subscribed() -> Self {
        let mut fixture = Self::new();
        assert_eq!(fixture.subscribe(&[]), "1: stream, SUBSCRIBED, HEARTBEAT");
        fixture
    }

    fn add(&mut self, name: &str, spec: &Value) {
        let mut spec = spec.clone();
        merge(&mut spec, &json!({"framework": "f", "agent": "a1"}));
        self.objects.push(json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "spec": spec, "status": {"state": "Staging"},
            "metadata": {"name": name, "namespace": "d", "uid": name.replace('.', "-")},
        }));
    }

    fn add_task(&mut self, id: &str) -> String {
        let info = json!({"task_id": {"value": id}, "name": id});
        let name = format!("f.{id}");
        self.add(
            &name,
            &json!({"executor": EXECUTOR, "mesos": {"task": info}}),
        );
        self.change(&name, &json!({}))
    }

    fn index(&self, name: &str) -> usize {
        let named = |object: &Value| object["metadata"]["name"] == name;
        self.objects.iter().position(named).unwrap()
    }

    fn status(&self, id: &str) -> &Value {
        &self.objects[self.index(&format!("f.{id}"))]["status"]
    }

    /// Stores a change and delivers its watch event.
    fn change(&mut self, name: &str, patch: &Value) -> String {
        let index = self.index(name);
        self.version += 1;
        merge(&mut self.objects[index], patch);
        self.objects[index]["metadata"]["resourceVersion"] = self.version.to_string().into();
        self.handle(Event::Observed(object(&self.objects[index])))
    }

    /// Handles one event and describes its effects, except journal records.
    fn handle(&mut self, event: Event) -> String {
        let mut words = Vec::new();
        for effect in self.hosts.handle(event, self.now) {
            match effect {
                Effect::Persist(record) => self.journal.push(record),
                Effect::Respond(call, ExecutorReply::Stream) => {
                    words.push(format!("{call}: stream"))
                }
                Effect::Respond(_, ExecutorReply::Accepted) => words.push("taken".to_owned()),
                Effect::Respond(_, ExecutorReply::Refused(refusal)) => {
                    words.push(refusal.code.to_string())
                }
                Effect::Send(_, event) => words.push(summarize(&event)),
                Effect::Close(stream) => words.push(format!("close {stream}")),
                Effect::Stop(run) => words.push(format!("stop {run}")),
                Effect::Resize(_, to) => words.extend(to.and_then(limits::describe)),
            }
        }
        words.join(", ")
    }

    fn call(&mut self, kind: ExecutorCallKind) -> String {
        self.calls += 1;
        let (executor, _) = self.hosts.find("f", "E").unwrap().remove(0);
        let call = self.calls;
        self.handle(Event::Call {
            call,
            executor,
            kind,
        })
    }

    fn subscribe(&mut self, tasks: &[&str]) -> String {
        let tasks = tasks.iter().map(|&id| id.to_owned()).collect();
        let updates = Vec::new();
        self.call(ExecutorCallKind::Subscribe { tasks, updates })
    }

    fn send_update(&mut self, id: &str, state: &str, letter: char) -> String {
        let status = json!({"task_id": {"value": id}, "state": state, "uuid": uuid(letter)});
        self.call(ExecutorCallKind::Update(status))
    }

    /// Stores the pending writes, delivers their watch events, and describes the effects.
    fn write(&mut self) -> String {
        let mut words = Vec::new();
        while let Some(batch) = self.hosts.take_writes(self.now) {
            let mut responses = Vec::new();
            let mut shown = Vec::new();
            for write in batch {
                let index = self.index(&write.key.name);
                let version = self.objects[index]["metadata"]["resourceVersion"].clone();
                assert_eq!(
                    version,
                    write.version.to_string(),
                    "made against the last version"
                );
                self.version += 1;
                let is_reported = write.status.get("report").is_some();
                let task = &mut self.objects[index];
                merge(task, &json!({"status": write.status}));
                if is_reported {
                    let report = task["status"]["report"].clone();
                    let mut updates = task["status"]["updates"]
                        .as_array()
                        .cloned()
                        .unwrap_or_default();
                    updates.push(report);
                    task["status"]["updates"] = updates.into();
                }
                task["metadata"]["resourceVersion"] = self.version.to_string().into();
                words.push(format!(
                    "{} {}",
                    write.key.name,
                    task["status"]["state"].as_str().unwrap()
                ));
                let version = self.version;
                responses.push((write, ReportResponse::Stored { version }));
                shown.push(object(task));
            }
            let responded = self.handle(Event::WriteResponses(responses));
            words.extend(Some(responded).filter(|text| !text.is_empty()));
            for object in shown {
                let seen = self.handle(Event::Observed(object));
                words.extend(Some(seen).filter(|text| !text.is_empty()));
            }
        }
        words.join(", ")
    }

    /// Restarts the agent with only its journal.
    fn restart(&mut self) {
        let text = serde_json::to_string(&self.journal).unwrap();
        let records: Vec<ExecutorRecord> = serde_json::from_str(&text).unwrap();
        let replay = |records: Vec<ExecutorRecord>, now| {
            let mut hosts = ExecutorManager::new(agent_info());
            for record in records {
                hosts.replay(record, now);
            }
            hosts
        };
        let hosts = replay(records, self.now);
        // A compacted journal yields the same state.
        self.journal = hosts.records();
        self.hosts = replay(self.journal.clone(), self.now);
    }

    fn sync(&mut self) -> String {
        let all = self.objects.iter().map(object).collect();
        self.handle(Event::Synced(all))
    }
}

fn object(task: &Value) -> MesosTaskVersion {
    MesosTaskVersion::new(Arc::new(serde_json::from_value(task.clone()).unwrap())).unwrap()
}

fn summarize(event: &Value) -> String {
    let kind = event["type"].as_str().unwrap();
    let body = &event[kind.to_ascii_lowercase()];
    let task = body
        .pointer("/task/task_id/value")
        .or(body.pointer("/task_id/value"));
    let more = [task, body.get("uuid"), body.get("data")];
    let more = more.into_iter().flatten().filter_map(Value::as_str);
    [kind]
        .into_iter()
        .chain(more)
        .collect::<Vec<&str>>()
        .join(" ")
}

#[test]
fn a_task_from_its_launch_to_the_last_acknowledgement() {
    let mut fixture = ExecutorFixture::subscribed();
    assert_eq!(fixture.add_task("T"), "LAUNCH T");
    assert_eq!(fixture.send_update("T", "TASK_RUNNING", 'A'), "taken");
    assert_eq!(fixture.send_update("T", "TASK_FINISHED", 'B'), "taken");
    assert_eq!(
        fixture.send_update("T", "TASK_FINISHED", 'B'),
        "taken",
        "said again"
    );
    assert_eq!(
        fixture.write(),
        "f.T Running, f.T Finished",
        "one after the other"
    );
    let updates = &fixture.status("T")["updates"];
    assert_eq!(updates[0]["uuid"], uuid('A'));
    assert_eq!(updates[1]["uuid"], uuid('B'));
    assert_eq!(updates[0]["agent_id"]["value"], "a1");
    let second = updates[1].clone();
    let acknowledged = format!("ACKNOWLEDGED T {}", uuid('A'));
    assert_eq!(
        fixture.change("f.T", &json!({"status": {"updates": [second]}})),
        acknowledged
    );
    let acknowledged = format!("ACKNOWLEDGED T {}", uuid('B'));
    assert_eq!(
        fixture.change("f.T", &json!({"status": {"updates": []}})),
        acknowledged
    );
    let again = format!("ACKNOWLEDGED T {}, taken", uuid('C'));
    assert_eq!(
        fixture.send_update("T", "TASK_FINISHED", 'C'),
        again,
        "updates after the terminal one are ignored"
    );
    assert_eq!(fixture.write(), "");
}

#[test]
fn tasks_wait_for_their_executor_and_keep_their_order() {
    let mut fixture = ExecutorFixture::new();
    for id in ["b", "a", "c"] {
        assert_eq!(fixture.add_task(id), "");
    }
    let all = "1: stream, SUBSCRIBED, HEARTBEAT, LAUNCH b, LAUNCH a, LAUNCH c";
    assert_eq!(fixture.subscribe(&[]), all);
    // A new stream closes the previous one, and nothing is launched twice.
    fixture.send_update("c", "TASK_RUNNING", 'A');
    let again = fixture.subscribe(&["a", "b"]);
    assert_eq!(again, "3: stream, close 1, SUBSCRIBED, HEARTBEAT");
}

#[test]
fn a_task_that_its_executor_never_received_is_dropped() {
    let mut fixture = ExecutorFixture::subscribed();
    fixture.add_task("heard");
    fixture.add_task("lost");
    fixture.subscribe(&["heard"]);
    assert_eq!(fixture.write(), "f.lost Dropped");
    assert_eq!(fixture.status("lost")["reason"], "AgentRestarted");
}

#[test]
fn a_kill_is_sent_once_per_stream() {
    let mut fixture = ExecutorFixture::subscribed();
    fixture.add_task("T");
    let kill = json!({"spec": {"killed": true}});
    assert_eq!(fixture.change("f.T", &kill), "KILL T");
    assert_eq!(fixture.change("f.T", &kill), "");
    assert!(fixture.subscribe(&["T"]).ends_with("KILL T"));
    let sooner = json!({"spec": {"killPolicy": {"gracePeriod": "1s"}}});
    assert_eq!(
        fixture.change("f.T", &sooner),
        "KILL T",
        "with another grace"
    );
    fixture.send_update("T", "TASK_KILLED", 'A');
    assert_eq!(fixture.write(), "f.T Killed");
}

#[test]
fn a_kill_before_the_launch_needs_no_executor() {
    let mut fixture = ExecutorFixture::new();
    fixture.add_task("T");
    fixture.change("f.T", &json!({"spec": {"killed": true}}));
    assert_eq!(fixture.write(), "f.T Killed");
    assert_eq!(fixture.status("T")["reason"], "KillRequested");
}

#[test]
fn tasks_end_with_their_executor() {
    let mut fixture = ExecutorFixture::subscribed();
    fixture.add_task("ran");
    fixture.send_update("ran", "TASK_RUNNING", 'A');
    fixture.write();
    fixture.add_task("last");
    fixture.send_update("last", "TASK_FINISHED", 'B');
    let over = json!({"status": {"state": "Failed", "message": "exited with code 1"}});
    assert_eq!(fixture.change(EXECUTOR, &over), "close 1");
    assert_eq!(fixture.add_task("late"), "");
    assert_eq!(
        fixture.write(),
        "f.last Finished, f.ran Failed, f.late Dropped",
        "what was said comes first"
    );
    assert_eq!(fixture.status("ran")["reason"], "ExecutorTerminated");
    let message = fixture.status("ran")["message"].as_str().unwrap();
    assert!(message.ends_with("exited with code 1"), "{message}");
}

#[test]
fn an_executor_that_never_subscribes_is_stopped() {
    let mut fixture = ExecutorFixture::new();
    fixture.add_task("T");
    fixture.now.ms += 59_000;
    assert_eq!(fixture.handle(Event::Tick), "");
    fixture.now.ms += 1_000;
    assert_eq!(fixture.handle(Event::Tick), "stop f-e.0");
    assert_eq!(fixture.write(), "f.T Failed");
    assert_eq!(fixture.status("T")["reason"], "ExecutorRegistrationTimeout");
    assert_eq!(fixture.subscribe(&[]), "1: stream, SHUTDOWN, close 1");
}

#[test]
fn messages_are_delivered_once_in_both_directions() {
    let mut fixture = ExecutorFixture::new();
    let inbox = json!({"status": {"inbox": [{"id": "1", "data": "aA=="}]}});
    assert_eq!(
        fixture.change(EXECUTOR, &inbox),
        "",
        "it waits for the stream"
    );
    assert!(fixture.subscribe(&[]).ends_with("MESSAGE aA=="));
    assert_eq!(
        fixture.call(ExecutorCallKind::Message("Yg==".to_owned())),
        "taken"
    );
    assert_eq!(fixture.write(), "f.e Running");
    let status = fixture.status("e").clone();
    assert_eq!(status["inbox"], json!([]));
    assert_eq!(status["outbox"], json!([{"id": "s-2", "data": "Yg=="}]));
    assert_eq!(fixture.write(), "", "nothing is sent twice");
}

#[test]
fn a_restarted_agent_resumes_from_its_journal() {
    let mut fixture = ExecutorFixture::subscribed();
    fixture.add_task("T");
    fixture.add_task("U");
    fixture.send_update("T", "TASK_RUNNING", 'A');
    fixture.write();
    fixture.send_update("T", "TASK_FINISHED", 'B');
    fixture.restart();
    // The executor resubscribes while no server is reachable.
    let back = fixture.subscribe(&["T", "U"]);
    assert!(back.ends_with("SUBSCRIBED, HEARTBEAT"), "{back}");
    assert_eq!(fixture.send_update("U", "TASK_RUNNING", 'C'), "taken");
    assert_eq!(
        fixture.write(),
        "",
        "nobody knows yet what the servers have"
    );
    assert_eq!(fixture.sync(), "");
    assert_eq!(fixture.write(), "f.T Finished, f.U Running");
}

#[test]
fn unknown_callers_are_rejected_as_in_mesos() {
    let mut fixture = ExecutorFixture::new();
    assert_eq!(
        fixture.send_update("T", "TASK_RUNNING", 'A'),
        "403",
        "not subscribed"
    );
    assert_eq!(fixture.call(ExecutorCallKind::Unknown), "501");
    let code =
        |hosts: &ExecutorManager, framework, executor| hosts.find(framework, executor).unwrap_err();
    assert_eq!(
        code(&fixture.hosts, "f", "other").reason,
        "Executor cannot be found"
    );
    assert_eq!(
        code(&fixture.hosts, "g", "E").reason,
        "Framework cannot be found"
    );
    assert_eq!(
        code(&ExecutorManager::new(agent_info()), "f", "E").code,
        503
    );
}

#[test]
fn an_oversized_status_loses_its_data_with_a_note() {
    // The `TaskInfo` counts against the size limit.
    for (info, data, is_whole) in [(1, 600, true), (1, 800, false), (400, 600, false)] {
        let mut fixture = ExecutorFixture::subscribed();
        let text = |kibibytes: usize| "A".repeat(kibibytes << 10);
        let info = json!({"task_id": {"value": "T"}, "data": text(info)});
        fixture.add(
            "f.T",
            &json!({"executor": EXECUTOR, "mesos": {"task": info}}),
        );
        fixture.change("f.T", &json!({}));
        let status = json!({
            "task_id": {"value": "T"}, "state": "TASK_FINISHED", "uuid": uuid('A'), "data": text(data),
        });
        fixture.call(ExecutorCallKind::Update(status));
        assert_eq!(fixture.write(), "f.T Finished");
        let report = &fixture.status("T")["report"];
        assert_eq!(report.get("data").is_some(), is_whole, "{data}");
        let message = report["message"].as_str().unwrap_or_default();
        assert_eq!(
            message.contains("data was left out"),
            !is_whole,
            "{message}"
        );
    }
}

#[test]
fn a_terminal_update_is_resent_after_a_cluster_restore() {
    let mut fixture = ExecutorFixture::subscribed();
    fixture.add_task("T");
    fixture.send_update("T", "TASK_RUNNING", 'A');
    assert_eq!(fixture.write(), "f.T Running");
    let snapshot = fixture.status("T").clone();
    fixture.send_update("T", "TASK_FINISHED", 'B');
    assert_eq!(fixture.write(), "f.T Finished");
    fixture.change("f.T", &json!({"status": {"updates": []}}));
    let index = fixture.index("f.T");
    fixture.objects[index]["status"] = snapshot;
    fixture.change("f.T", &json!({}));
    assert_eq!(fixture.write(), "f.T Finished");
    assert_eq!(fixture.status("T")["report"]["uuid"], uuid('B'));
}
