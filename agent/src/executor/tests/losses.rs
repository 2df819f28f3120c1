//! Scenarios with disconnects and restarts.

use super::*;

#[test]
fn no_field_of_one_status_leaks_into_the_next() {
    let mut fixture = ExecutorFixture::subscribed();
    fixture.add_task("T");
    let status = json!({
        "task_id": {"value": "T"}, "state": "TASK_RUNNING", "uuid": uuid('A'), "data": "aA==",
    });
    fixture.call(ExecutorCallKind::Update(status));
    fixture.say("T", "TASK_FINISHED", 'B');
    assert_eq!(fixture.write(), "f.T Running, f.T Finished");
    let updates = &fixture.status("T")["updates"];
    assert_eq!(updates[0]["data"], "aA==");
    assert_eq!(updates[1].get("data"), None, "{updates}");
}

#[test]
fn tasks_come_back_into_sight_with_their_executor() {
    let mut fixture = ExecutorFixture::subscribed();
    fixture.add_task("T");
    fixture.say("T", "TASK_RUNNING", 'A');
    fixture.write();
    let away = json!({"status": {"state": "Unreachable"}});
    fixture.change(HOST, &away);
    fixture.change("f.T", &away);
    assert_eq!(fixture.write(), "", "the executor may have ended meanwhile");
    fixture.change(HOST, &json!({"status": {"state": "Running"}}));
    assert_eq!(fixture.write(), "f.T Running");
    assert_eq!(fixture.status("T")["reason"], "AgentReregistered");
}

#[test]
fn an_executor_inherits_nothing_from_another_of_its_name() {
    let mut fixture = ExecutorFixture::subscribed();
    fixture.add_task("T");
    fixture.say("T", "TASK_RUNNING", 'A');
    fixture.write();
    let first = object(&fixture.objects[fixture.index(HOST)]);
    assert_eq!(fixture.after(Event::Gone(first)), "close 1");
    assert_eq!(fixture.write(), "f.T Failed");
    fixture.change(HOST, &json!({"metadata": {"uid": "another"}}));
    assert_eq!(
        fixture.say("T", "TASK_RUNNING", 'B'),
        "403",
        "not subscribed"
    );
}

#[test]
fn an_agent_that_has_just_started_makes_no_executor_forget_anything() {
    let mut fixture = ExecutorFixture::subscribed();
    fixture.restart();
    let status = json!({"task_id": {"value": "T"}, "state": "TASK_FINISHED", "uuid": uuid('A')});
    let back = ExecutorCallKind::Subscribe {
        tasks: Vec::new(),
        updates: vec![status],
    };
    assert_eq!(fixture.call(back), "2: stream, SUBSCRIBED, HEARTBEAT");
}

#[test]
fn a_task_ends_with_its_executor_though_its_framework_is_away() {
    let mut fixture = ExecutorFixture::subscribed();
    fixture.add_task("T");
    for letter in ('A'..='Z').chain('a'..='z') {
        fixture.say("T", "TASK_RUNNING", letter);
    }
    fixture.write();
    assert_eq!(fixture.status("T")["updates"].as_array().unwrap().len(), 48);
    fixture.change(HOST, &json!({"status": {"state": "Failed"}}));
    let last = fixture.write();
    assert!(last.ends_with("f.T Failed"), "{last}");
}

#[test]
fn a_task_that_was_deleted_while_its_agent_was_away_is_stopped() {
    let mut fixture = ExecutorFixture::subscribed();
    for id in ["runs", "ended"] {
        fixture.add_task(id);
        fixture.say(id, "TASK_RUNNING", 'A');
    }
    fixture.say("ended", "TASK_FINISHED", 'B');
    for (name, reported) in [("f.runs", "KILL runs"), ("f.ended", "")] {
        let last = object(&fixture.objects[fixture.index(name)]);
        assert_eq!(fixture.after(Event::Gone(last)), reported, "{name}");
    }
    let reported = format!("ACKNOWLEDGED runs {}, taken", uuid('C'));
    assert_eq!(fixture.say("runs", "TASK_KILLED", 'C'), reported);
}

#[test]
fn a_task_that_the_servers_have_given_up_is_stopped() {
    let mut fixture = ExecutorFixture::subscribed();
    fixture.add_task("T");
    fixture.say("T", "TASK_RUNNING", 'A');
    fixture.write();
    let given_up = json!({"status": {"state": "GoneByOperator", "source": "Controller"}});
    assert_eq!(fixture.change("f.T", &given_up), "KILL T");
    assert_eq!(fixture.change("f.T", &given_up), "", "once");
}

#[test]
fn executors_of_the_same_ids_are_all_found_while_they_live() {
    let mut fixture = ExecutorFixture::subscribed();
    let info = json!({"executor_id": {"value": "E"}});
    fixture.add(
        "f.e-1",
        &json!({"command": ["x"], "mesos": {"executor": info}}),
    );
    for (state, wanted) in [("Running", 2), ("Finished", 1)] {
        fixture.change("f.e-1", &json!({"status": {"state": state}}));
        assert_eq!(
            fixture.hosts.find("f", "E").unwrap().len(),
            wanted,
            "{state}"
        );
    }
}

#[test]
fn an_agent_that_starts_writes_down_no_ended_tasks() {
    let mut fixture = ExecutorFixture::subscribed();
    fixture.add_task("T");
    fixture.say("T", "TASK_FINISHED", 'A');
    fixture.write();
    // An earlier agent process has already dropped the task.
    fixture.journal.clear();
    fixture.restart();
    fixture.sync();
    assert!(fixture.journal.is_empty(), "{:?}", fixture.journal);
}
