//! Rounds of a first-fit scheduler on given objects.

use serde_json::{Value, json};
use stoa_client::FailureStatus;
use stoa_manifests::codec::from_value;
use stoa_manifests::kinds::{GroupPlacement, ReservationSpec, VolumeSpec};

use super::*;
use crate::request::DriverRequest;
use crate::{RefusalCause, Round};

#[derive(Default)]
struct RecordingScheduler {
    causes: BTreeMap<String, RefusalCause>,
    events: Vec<String>,
    script: Option<fn(&mut Round<'_>)>,
}

impl FrameworkScheduler for RecordingScheduler {
    fn schedule(&mut self, round: &mut Round<'_>) {
        for unit in &round.pending {
            let refusal = unit.first_fit(&mut round.offers).err();
            self.causes
                .extend(refusal.map(|it| (unit.name(), it.cause)));
        }
        self.script.inspect(|script| script(round));
    }

    fn on_warning(&mut self, message: &str) {
        self.events.push(message.to_owned());
    }

    fn on_update(&mut self, task: &Task) {
        self.events
            .push(format!("{} {}", task.name_any(), progress(task).state));
    }

    fn on_refusal(&mut self, name: &str, refusal: &AcceptRefusal) {
        self.events.push(format!("{name} {:?}", refusal.cause));
    }
}

struct SchedulerSessionFixture {
    session: DriverSession,
    scheduler: RecordingScheduler,
    requests: Vec<DriverRequest>,
}

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn object(name: &str, mut spec: Value, more: &Value) -> Value {
    spec.as_object_mut()
        .unwrap()
        .extend(more.as_object().cloned().unwrap_or_default());
    json!({"metadata": {"name": name, "namespace": "ns", "uid": name}, "spec": spec})
}

impl SchedulerSessionFixture {
    fn new() -> Self {
        let mut framework = Framework::new("f", Default::default());
        framework.metadata.namespace = Some("ns".into());
        let mut it = Self {
            session: DriverSession::new(&framework),
            scheduler: RecordingScheduler::default(),
            requests: Vec::new(),
        };
        it.session.demand.needs_revive = false;
        it.session.on_volume(&ListWatchUpdate::Synced("1".into()));
        it.session.on_offer(&ListWatchUpdate::Synced("1".into()));
        it.session.on_group(&ListWatchUpdate::Synced("1".into()));
        it.session
            .on_reservation(&ListWatchUpdate::Synced("1".into()));
        it.session
            .on_task(&ListWatchUpdate::Synced("1".into()), &mut it.scheduler);
        it
    }

    fn offer(&mut self, name: &str, agent: &str, cpus: u32) {
        let spec =
            json!({"framework": "f", "pool": "p", "agent": agent, "resources": {"cpus": cpus}});
        let offer = object(
            name,
            spec,
            &json!({"labels": {"disk": "ssd"}, "missingAbilities": ["Images"]}),
        );
        self.session
            .on_offer(&ListWatchUpdate::Item(from_value(&offer).unwrap()));
    }

    fn task(&mut self, name: &str, spec: &Value, status: Value) {
        let mut task = object(
            name,
            json!({"framework": "f", "resources": {"cpus": 1}}),
            spec,
        );
        task["status"] = status;
        let update = ListWatchUpdate::Item(from_value(&task).unwrap());
        self.session.on_task(&update, &mut self.scheduler);
    }

    fn pending(&mut self, name: &str, spec: &Value) {
        self.task(name, spec, json!({"state": "Pending"}));
    }

    fn group(&mut self, placement: GroupPlacement) {
        let tasks = json!([{"name": "a", "spec": {}}, {"name": "b", "spec": {}}]);
        let group = object(
            "g",
            json!({"framework": "f", "tasks": tasks}),
            &json!({"placement": placement}),
        );
        self.session
            .on_group(&ListWatchUpdate::Item(from_value(&group).unwrap()));
    }

    /// Runs a round, and describes each transaction.
    fn step(&mut self, second: i64) -> Vec<String> {
        self.requests = self
            .session
            .step(&mut self.scheduler, Default::default(), at(second));
        self.describe()
    }

    fn describe(&self) -> Vec<String> {
        let describe = |request: &DriverRequest| {
            let first = &request.operations[0];
            let accepts = request.accepted.iter().map(|offer| {
                let tasks = Vec::from_iter(offer.launched().map(|it| it.name_any()));
                format!("{}: {}", offer.names.join("+"), tasks.join(" "))
            });
            match (first.subresource.as_deref(), &*first.target.resource) {
                (Some("accept"), _) => Vec::from_iter(accepts).join(", "),
                (Some(other), _) => format!("{other} {}", first.target.name),
                (None, "frameworks") => {
                    format!("suppressed {}", first.body["spec"]["demand"]["suppressed"])
                }
                (None, _) => format!("{:?} {}", first.verb, first.target.name),
            }
        };
        self.requests.iter().map(describe).collect()
    }

    fn reject(&mut self, reason: &str, field: &str) {
        let status = json!({"details": {"causes": [{"reason": reason, "field": field}]}});
        let failure = FailureStatus::from_response(409, status.to_string().as_bytes());
        let rest = self.session.on_rejected(
            self.requests.remove(0),
            &failure,
            &mut self.scheduler,
            at(0),
        );
        self.requests = Vec::from_iter(rest);
    }
}

#[test]
fn a_task_that_cannot_start_does_not_hold_up_others() {
    let mut it = SchedulerSessionFixture::new();
    let on =
        |disk| json!({"constraints": [{"attribute": "disk", "operator": "In", "values": [disk]}]});
    it.offer("o", "a1", 4);
    it.task(
        "a",
        &Value::Null,
        json!({"state": "Pending", "attempt": 1, "notBefore": at(1).to_string()}),
    );
    it.pending("b", &json!({"resources": {"cpus": 5}}));
    it.pending("c", &json!({"image": "busybox"}));
    it.pending("d", &on("hdd"));
    it.pending("e", &on("ssd"));
    assert_eq!(it.step(0), ["o: e"]);
    let causes = Vec::from_iter(it.scheduler.causes.values().map(|it| it.reason()));
    assert_eq!(
        causes,
        [
            "TaskInBackoff",
            "InsufficientResources",
            "AgentUnsuitable",
            "AgentUnsuitable"
        ]
    );
    assert_eq!(it.step(1), ["o: a e"]);
}

#[test]
fn a_gang_starts_whole_in_one_transaction() {
    let mut it = SchedulerSessionFixture::new();
    let member = json!({"group": "g"});
    it.group(GroupPlacement::Spread);
    it.offer("o1", "a1", 1);
    it.pending("g-a", &member);
    assert!(it.step(0).is_empty());
    assert_eq!(it.scheduler.causes["g-a"], RefusalCause::IncompleteGang);
    it.pending("g-b", &member);
    assert!(it.step(0).is_empty());
    it.offer("o2", "a2", 1);
    assert_eq!(it.step(0), ["o1: g-a, o2: g-b"]);
    it.group(GroupPlacement::SameAgent);
    assert!(it.step(0).is_empty());
    it.offer("o3", "a2", 1);
    assert_eq!(it.step(0), ["o2+o3: g-a g-b"]);
    it.task(
        "g-a",
        &json!({"group": "g", "agent": "a2"}),
        json!({"state": "Running"}),
    );
    assert_eq!(it.step(0), ["o2+o3: g-b"]);
}

#[test]
fn the_next_round_leaves_out_what_the_server_has_refused() {
    let mut it = SchedulerSessionFixture::new();
    it.offer("o1", "a1", 2);
    it.offer("o2", "a1", 2);
    it.pending("a", &Value::Null);
    it.pending("b", &Value::Null);
    assert_eq!(it.step(0), ["o1+o2: a b"]);
    it.reject("ClaimUnavailable", "operations[0].tasks[1]");
    assert_eq!(it.step(0), ["o1+o2: a"]);
    it.reject("OfferEnded", "operations[0].offers[0]");
    assert_eq!(it.step(10), ["o1: a b"]);
    assert_eq!(
        it.scheduler.events[2..],
        ["b ClaimUnavailable", "o2 OfferEnded"]
    );
}

#[test]
fn a_launched_task_is_not_pending_while_the_watch_is_behind() {
    let mut it = SchedulerSessionFixture::new();
    it.offer("o1", "a1", 1);
    it.pending("a", &Value::Null);
    it.pending("b", &Value::Null);
    assert_eq!(it.step(0), ["o1: a"]);
    it.session.on_applied(&it.requests[0], at(0));
    it.offer("o2", "a2", 1);
    it.task(
        "a",
        &Value::Null,
        json!({"state": "Pending", "message": "older"}),
    );
    assert!(it.step(0).is_empty());
    it.task("a", &Value::Null, json!({"state": "Staging"}));
    assert_eq!(it.step(0), ["o2: b"]);
    assert_eq!(it.scheduler.events, ["a Pending", "b Pending", "a Staging"]);
}

#[test]
fn offers_are_suppressed_until_a_task_can_start() {
    let mut it = SchedulerSessionFixture::new();
    it.offer("o", "a1", 1);
    assert!(it.step(0).is_empty());
    assert_eq!(it.step(2), ["suppressed true", "decline o"]);
    it.pending("a", &Value::Null);
    assert_eq!(it.step(3), ["suppressed false"]);
    it.reject("Conflict", "");
    assert_eq!(it.step(4), ["suppressed false"]);
    assert!(it.step(5).is_empty());
}

#[test]
fn reserving_and_killing_can_be_repeated_in_every_round() {
    let mut it = SchedulerSessionFixture::new();
    it.pending("a", &Value::Null);
    it.scheduler.script = Some(|round| {
        round.reserve("r", ReservationSpec::default());
        round.unreserve("absent");
        round.kill("a");
    });
    assert_eq!(it.step(0), ["Create r", "Patch a"]);
    let created = from_value(&it.requests[0].operations[0].body).unwrap();
    it.session.on_reservation(&ListWatchUpdate::Item(created));
    it.pending("a", &json!({"killed": true}));
    assert!(it.step(0).is_empty());
}

#[test]
fn a_task_gets_reserved_and_unreserved_resources_and_a_port_outside_them() {
    let mut it = SchedulerSessionFixture::new();
    it.offer("rest", "a1", 1);
    let spec = json!({"framework": "f", "pool": "p", "agent": "a1", "resources": {"cpus": 2}});
    let reserved = object("reserved", spec, &json!({"reservation": "default/r"}));
    it.session
        .on_offer(&ListWatchUpdate::Item(from_value(&reserved).unwrap()));
    it.pending(
        "db",
        &json!({"resources": {"cpus": 3}, "ports": [{"containerPort": 5432}]}),
    );
    let requests = it
        .session
        .step(&mut it.scheduler, Default::default(), at(0));
    let operations = Vec::from_iter(requests.iter().flat_map(|it| &it.operations));
    assert_eq!(operations.len(), 1);
    assert_eq!(operations[0].target.name, "reserved");
    assert_eq!(operations[0].body["offers"], json!(["rest"]));
}

#[test]
fn the_rest_of_a_refused_accept_is_sent_at_once_without_the_whole_gang() {
    let mut it = SchedulerSessionFixture::new();
    it.group(GroupPlacement::Spread);
    it.offer("o", "a1", 8);
    for name in ["a", "b", "c"] {
        it.pending(name, &Value::Null);
    }
    for name in ["g-a", "g-b"] {
        it.pending(name, &json!({"group": "g"}));
    }
    assert_eq!(it.step(0), ["o: a b c g-a g-b"]);
    it.reject("MaxRunningReached", "operations[0].tasks[4]");
    assert_eq!(it.describe(), ["o: a b c"]);
    it.reject("Forbidden", "operations[0].tasks[1]");
    assert_eq!(it.describe(), ["o: a"]);
    it.session.round_time = std::time::Duration::from_secs(6);
    it.reject("OfferEnded", "operations[0]");
    assert!(it.requests.is_empty());
    assert!(
        it.scheduler
            .events
            .iter()
            .any(|it| it.contains("took 6 s and outlasted its offers"))
    );
}

#[test]
fn a_reservation_and_a_volume_commit_with_their_task() {
    let mut it = SchedulerSessionFixture::new();
    it.offer("small", "a1", 1);
    it.offer("large", "a2", 2);
    it.scheduler.script = Some(|round| {
        let task = object("db", json!({"resources": {"cpus": 1}}), &Value::Null);
        let mut unit = crate::TaskUnit::new(from_value(&task).unwrap());
        let mut spec = ReservationSpec::default();
        spec.resources.insert("cpus", "2");
        unit.create(VolumeObject::new("v", VolumeSpec::default()));
        unit.create(Reservation::new("r", spec));
        unit.first_fit(&mut round.offers).ok();
    });
    it.step(0);
    let [reservation, volume, accept] = &it.requests[0].operations[..] else {
        panic!("{:?}", it.requests)
    };
    assert_eq!(reservation.body["spec"]["framework"], "f");
    assert_eq!(volume.body["spec"]["agent"], "a2");
    assert_eq!(accept.body["conversions"][1]["name"], "v");
    assert_eq!(
        accept.body["tasks"][0]["reserved"],
        json!({"ns/r": {"cpus": "1"}})
    );
    it.reject("AlreadyExists", "operations[1]");
    assert_eq!(it.scheduler.events, ["db AlreadyExists"]);
    assert!(it.step(0).is_empty());
}

#[test]
fn reasons_for_waiting_are_written_once_and_removed() {
    let mut it = SchedulerSessionFixture::new();
    it.pending("a", &Value::Null);
    it.scheduler.script = Some(|round| round.wait(&round.pending[0], "shard 7"));
    let written = |it: &mut SchedulerSessionFixture, second| {
        it.step(second);
        Some(
            it.requests.pop()?.operations[0].body["metadata"]["annotations"]
                [WaitReasons::ANNOTATION]
                .clone(),
        )
    };
    assert_eq!(written(&mut it, 10), Some(r#"{"shard 7":["a"]}"#.into()));
    assert_eq!(written(&mut it, 20), None);
    it.scheduler.script = None;
    assert_eq!(written(&mut it, 30), Some(Value::Null));
}

#[test]
fn a_refused_creation_is_not_repeated_in_every_round() {
    let mut it = SchedulerSessionFixture::new();
    it.scheduler.script = Some(|round| round.create(Task::new("t", Default::default())));
    assert_eq!(it.step(0), ["Create t"]);
    it.reject("Forbidden", "operations[0]");
    assert!(it.step(9).is_empty());
    assert_eq!(it.step(10), ["Create t"]);
}

mod objects;
