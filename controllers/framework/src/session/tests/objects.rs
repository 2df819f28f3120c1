//! Gangs, watched objects and preemption costs.

use k8s_openapi::api::core::v1::ConfigMap;

use super::*;
use crate::testing::{RoundBuilder, RoundOutcome};
use crate::watched::WatchedKind;

fn gang() -> TaskGroup {
    let member = |name| json!({"name": name, "spec": {"resources": {"cpus": 1}}});
    let spec = json!({"framework": "", "tasks": [member("a"), member("b")]});
    from_value(&json!({"metadata": {"name": "g"}, "spec": spec})).unwrap()
}

#[test]
fn a_gang_is_created_once_and_can_be_deleted() {
    let mut it = SchedulerSessionFixture::new();
    it.scheduler.script = Some(|round| round.create(gang()));
    assert_eq!(it.step(0), ["Create g"]);
    let creation = &it.requests[0].operations[0];
    assert_eq!(creation.target.resource, "taskgroups");
    assert_eq!(creation.body["spec"]["framework"], "f");

    it.session.on_applied(&it.requests[0], at(0));
    assert!(it.step(0).is_empty(), "the watch is behind");
    it.group(GroupPlacement::Spread);
    assert!(it.step(0).is_empty());

    it.scheduler.script = Some(|round| round.groups().for_each(|group| round.delete(group)));
    assert_eq!(it.step(0), ["Delete g"]);
}

#[test]
fn a_created_gang_is_one_unit_in_the_next_test_round() {
    let builder = RoundBuilder::new().offer("a1", "{resources: {cpus: 2}}");
    let mut round = builder.build();
    round.create(gang());
    let created = RoundOutcome::of(round).created.remove(0);

    let builder = builder.object(created);
    assert!(builder.build().group("g").is_some());
    assert_eq!(builder.build().pending.len(), 1);
    let launched = builder.run(&mut RecordingScheduler::default()).launched;
    assert_eq!(Vec::from_iter(launched.keys()), ["g-a", "g-b"]);
}

/// Kills the tasks that the ConfigMaps name.
fn kill_named(round: &mut Round<'_>) {
    for map in round.objects::<ConfigMap>() {
        round.kill(&map.data.as_ref().unwrap()["kill"]);
    }
}

#[test]
fn rounds_wait_for_a_watched_kind_and_leave_out_an_invalid_object() {
    let mut it = SchedulerSessionFixture::new();
    let kind = WatchedKind::of::<ConfigMap>();
    it.session.await_list(kind);
    it.task("t", &Value::Null, json!({"state": "Running"}));
    it.scheduler.script = Some(kill_named);
    let map = |name, data| from_value(&json!({"metadata": {"name": name}, "data": data})).unwrap();
    for (update, expected) in [
        (ListWatchUpdate::Item(map("good", json!({"kill": "t"}))), 0),
        (ListWatchUpdate::Item(map("bad", json!([1]))), 0),
        (ListWatchUpdate::Synced("1".into()), 1),
        (ListWatchUpdate::Item(map("good", json!({"kill": "u"}))), 0),
        (ListWatchUpdate::Item(map("good", json!({"kill": "t"}))), 1),
        (ListWatchUpdate::Deleted(map("good", json!({}))), 0),
    ] {
        it.session.on_watched(kind, &update, &mut it.scheduler);
        assert_eq!(it.step(0).len(), expected, "{update:?}");
    }
    assert!(it.scheduler.events[1].starts_with("rounds do not show configmaps/bad: "));
}

#[test]
fn a_test_round_shows_watched_objects() {
    let builder = RoundBuilder::new().watched::<ConfigMap>("settings", "{data: {kill: t}}");
    let mut round = builder.build();
    assert!(round.object::<ConfigMap>("settings").is_some());
    assert!(round.object::<Task>("settings").is_none());
    kill_named(&mut round);
    assert_eq!(Vec::from_iter(RoundOutcome::of(round).killed), ["t"]);
}

#[test]
fn only_a_changed_preemption_cost_is_written_and_that_of_a_pod_to_the_pod() {
    let mut it = SchedulerSessionFixture::new();
    let running = json!({"state": "Running"});
    it.task("same", &Value::Null, running.clone());
    it.task("task", &Value::Null, running.clone());
    it.task("pod", &json!({"pod": {"uid": "of-pod"}}), running);
    it.scheduler.script = Some(|round| {
        for (name, cost) in [
            ("same", 3),
            ("same", 0),
            ("task", -2),
            ("pod", 7),
            ("gone", 1),
        ] {
            round.set_preemption_cost(name, cost);
        }
    });
    assert_eq!(it.step(0), ["Patch pod", "Patch task"]);
    for (request, (resource, uid, cost)) in it
        .requests
        .iter()
        .zip([("pods", "of-pod", "7"), ("tasks", "task", "-2")])
    {
        let patch = &request.operations[0];
        let annotations = json!({"stoa.dev/preemption-cost": cost});
        assert_eq!(patch.target.resource, resource);
        assert_eq!(
            patch.body["metadata"],
            json!({"uid": uid, "annotations": annotations})
        );
    }
}
