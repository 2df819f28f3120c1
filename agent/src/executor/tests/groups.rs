//! Scenarios with task groups in a custom executor.

use super::*;

fn add_member(fixture: &mut ExecutorFixture, id: &str, position: &str) -> String {
    let (name, info) = (format!("f.{id}"), json!({"task_id": {"value": id}}));
    let spec = json!({"executor": EXECUTOR, "mesos": {"task": info}});
    fixture.add(&name, &spec);
    let annotations = json!({"mesos.stoa.dev/group-position": position});
    fixture.change(&name, &json!({"metadata": {"annotations": annotations}}))
}

#[test]
fn a_group_is_delivered_once_and_as_a_whole() {
    let mut fixture = ExecutorFixture::subscribed();
    assert_eq!(add_member(&mut fixture, "A", "g/1/2"), "");
    assert_eq!(add_member(&mut fixture, "B", "g/0/2"), "LAUNCH_GROUP");
    fixture.restart();
    fixture.sync();
    let again = fixture.subscribe(&["A", "B"]);
    assert_eq!(again, "2: stream, SUBSCRIBED, HEARTBEAT");
    assert_eq!(fixture.write(), "");
}

#[test]
fn a_kill_before_the_launch_ends_the_whole_group() {
    let mut fixture = ExecutorFixture::new();
    add_member(&mut fixture, "A", "g/0/2");
    add_member(&mut fixture, "B", "g/1/2");
    add_member(&mut fixture, "C", "h/0/1");
    fixture.change("f.A", &json!({"spec": {"killed": true}}));
    assert_eq!(fixture.write(), "f.A Killed, f.B Killed");
    let events = fixture.subscribe(&[]);
    assert_eq!(events, "1: stream, SUBSCRIBED, HEARTBEAT, LAUNCH_GROUP");
}
