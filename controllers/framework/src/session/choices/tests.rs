//! Rounds in which the allocator's scores show free capacity.

use serde_json::{Value, json};
use stoa_client::ListWatchUpdate::{Item, Synced};
use stoa_manifests::accept::PlacementScores;
use stoa_manifests::codec::from_value;
use stoa_manifests::kinds::{Framework, TaskSpec, VolumeObject};

use super::*;
use crate::{AcceptRefusal, Round, TaskUnit};

struct ScriptedScheduler {
    script: fn(&mut Round<'_>),
    refusals: Vec<String>,
}

impl FrameworkScheduler for ScriptedScheduler {
    fn schedule(&mut self, round: &mut Round<'_>) {
        (self.script)(round);
    }

    fn on_refusal(&mut self, name: &str, refusal: &AcceptRefusal) {
        self.refusals.push(format!("{name}: {refusal}"));
    }
}

fn best_fit(round: &mut Round<'_>) {
    for unit in &round.pending {
        unit.best_fit(&mut round.offers).ok();
    }
}

struct ChoiceFixture {
    session: DriverSession,
    scheduler: ScriptedScheduler,
    /// The pool's headroom.
    headroom: Value,
}

impl ChoiceFixture {
    fn new(script: fn(&mut Round<'_>)) -> Self {
        let mut session = DriverSession::new(&Framework::new("f", Default::default()));
        let mut scheduler = ScriptedScheduler {
            script,
            refusals: Vec::new(),
        };
        session.on_offer(&Synced(String::new()));
        session.on_group(&Synced(String::new()));
        session.on_reservation(&Synced(String::new()));
        session.on_volume(&Synced(String::new()));
        session.on_task(&Synced(String::new()), &mut scheduler);
        Self {
            session,
            scheduler,
            headroom: json!({}),
        }
    }

    fn task(&mut self, name: &str, status: &Value) {
        let task = json!({
            "metadata": {"name": name, "uid": name},
            "spec": {"framework": "f", "resources": {"cpus": 1}},
            "status": status,
        });
        let update = Item(from_value(&task).unwrap());
        self.session.on_task(&update, &mut self.scheduler);
    }

    fn pending(&mut self, names: &str) {
        for name in names.split(' ') {
            self.task(name, &json!({"state": "Pending"}));
        }
    }

    fn waiting(&mut self, name: &str, choice: &Value) {
        let waiting = json!({"summary": "it is held"});
        let status = json!({"state": "Pending", "choice": choice, "waiting": waiting});
        self.task(name, &status);
    }

    fn offer(&mut self, agent: &str, cpus: u32) {
        let offer = json!({"metadata": {"name": agent}, "spec": offer_spec(agent, cpus)});
        self.session.on_offer(&Item(from_value(&offer).unwrap()));
    }

    /// Runs a round with this queue and these free CPUs. Applies its requests, and describes their operations.
    fn step(&mut self, second: i64, queue: &str, free: &[(&str, u32)]) -> Vec<String> {
        let units = queue.split_whitespace();
        let units = units.map(|name| json!([{"name": name, "class": 0}]));
        let by_agent = free.iter().map(|(agent, _)| (*agent, json!({})));
        let capacity = free
            .iter()
            .map(|(agent, cpus)| json!({"offer": offer_spec(agent, *cpus), "load": 0.5}));
        let scores: PlacementScores = from_value(&json!({
            "units": Vec::from_iter(units),
            "classes": [Value::from_iter(by_agent)],
            "capacity": Vec::from_iter(capacity),
            "headroom": {"p": self.headroom},
        }))
        .unwrap();

        let now = Timestamp::from_second(second).unwrap();
        let mut described = Vec::new();
        for request in self.session.step(&mut self.scheduler, scores, now) {
            self.session.on_applied(&request, now);
            described.extend(request.operations.iter().map(|operation| {
                let name = &operation.target.name;
                let body = &operation.body;
                match operation.subresource.as_deref() {
                    Some("choice") => match body["choice"]["agent"].as_str() {
                        Some(agent) if body["choice"]["asOffer"] == true => {
                            format!("offer {agent} for {name}")
                        }
                        Some(agent) => format!("{name} on {agent}"),
                        None => format!("withdraw {name}"),
                    },
                    Some(verb) => format!("{verb} {name}"),
                    None => format!("suppressed {}", body["spec"]["demand"]["suppressed"]),
                }
            }));
        }
        described
    }
}

fn offer_spec(agent: &str, cpus: u32) -> Value {
    json!({"framework": "f", "pool": "p", "agent": agent, "resources": {"cpus": cpus}})
}

#[test]
fn tasks_are_chosen_in_the_order_of_the_queue_and_offers_are_off() {
    let mut fixture = ChoiceFixture::new(best_fit);
    fixture.pending("a b c");
    let sent = fixture.step(0, "c a b", &[("n1", 1), ("n2", 1)]);
    assert_eq!(sent, ["suppressed true", "c on n1", "a on n2"]);
}

#[test]
fn a_task_end_stays_due_until_a_round_reaches_the_scheduler() {
    let mut fixture = ChoiceFixture::new(best_fit);
    fixture.task("old", &json!({"state": "Running"}));
    fixture.pending("a b");
    fixture.step(0, "a b", &[("n1", 1)]);

    fixture.task("old", &json!({"state": "Finished"}));
    assert_eq!(fixture.step(0, "b", &[("n1", 1)]), [""; 0]);
    assert!(fixture.session.has_task_end());

    fixture.task("a", &json!({"state": "Staging"}));
    assert_eq!(fixture.step(0, "b", &[("n1", 1)]), ["b on n1"]);
    assert!(!fixture.session.has_task_end());
}

#[test]
fn choices_stop_at_the_cap_and_at_the_limit() {
    for headroom in [json!({"tasks": 1}), json!({"resources": {"cpus": "1.5"}})] {
        let mut fixture = ChoiceFixture::new(best_fit);
        fixture.headroom = headroom;
        fixture.pending("a b");
        let sent = fixture.step(0, "a b", &[("n1", 4)]);
        assert_eq!(sent, ["suppressed true", "a on n1"]);
    }
}

#[test]
fn accepts_stop_at_the_cap() {
    let mut fixture = ChoiceFixture::new(best_fit);
    fixture.headroom = json!({"tasks": 1});
    fixture.pending("a b");
    fixture.offer("n1", 1);
    fixture.offer("n2", 1);
    let sent = fixture.step(0, "a b", &[("n1", 1), ("n2", 1)]);
    assert_eq!(sent, ["suppressed true", "decline n2", "accept n1"]);
}

#[test]
fn a_choice_can_use_the_part_of_a_limit_that_an_offer_has() {
    let mut fixture = ChoiceFixture::new(|round| {
        for unit in &round.pending {
            let on_n2 = |_: &Task, offer: &AgentOffer| Some(f64::from(offer.spec().agent == "n2"));
            unit.best_fit_by(&mut round.offers, on_n2).ok();
        }
    });
    fixture.headroom = json!({"resources": {"cpus": "0"}});
    fixture.pending("a b");
    fixture.offer("n1", 1);
    let sent = fixture.step(0, "a b", &[("n1", 4), ("n2", 4)]);
    assert_eq!(sent, ["suppressed true", "decline n1", "a on n2"]);
}

#[test]
fn an_offer_is_accepted_for_what_it_covers_or_else_declined_at_once() {
    let mut fixture = ChoiceFixture::new(best_fit);
    fixture.pending("a b");
    fixture.offer("n1", 1);
    fixture.offer("n2", 1);
    let sent = fixture.step(0, "a b", &[("n1", 2), ("n2", 1)]);
    let expected = ["suppressed true", "decline n2", "accept n1", "b on n1"];
    assert_eq!(sent, expected);
}

#[test]
fn no_round_runs_while_a_choice_is_being_bound() {
    let mut fixture = ChoiceFixture::new(best_fit);
    fixture.pending("a b");
    fixture.step(0, "a b", &[("n1", 1)]);
    fixture.task("a", &json!({"state": "Pending", "choice": {"agent": "n1"}}));
    assert!(fixture.step(1, "b", &[("n2", 1)]).is_empty());

    fixture.task("a", &json!({"state": "Staging"}));
    assert_eq!(fixture.step(1, "b", &[("n2", 1)]), ["b on n2"]);
}

#[test]
fn a_launch_that_waits_is_repeated_changed_withdrawn_and_reported() {
    let mut fixture = ChoiceFixture::new(best_fit);
    fixture.pending("a");
    fixture.step(0, "a", &[("n1", 1)]);
    fixture.waiting("a", &json!({"agent": "n1"}));
    assert!(fixture.step(1, "a", &[("n1", 1)]).is_empty());
    assert_eq!(fixture.step(2, "a", &[("n1", 1), ("n2", 1)]), ["a on n2"]);
    assert_eq!(
        fixture.scheduler.refusals,
        ["a: it was not bound to agent n1: it is held"]
    );

    fixture.waiting("a", &json!({"agent": "n2"}));
    assert_eq!(fixture.step(3, "a", &[]), ["withdraw a"]);
}

#[test]
fn a_choice_of_a_full_agent_lasts_until_it_is_withdrawn() {
    let mut fixture = ChoiceFixture::new(|round| {
        let unit = &round.pending[0];
        match (unit.choice(), round.now().as_second()) {
            (None, _) => round.choose(unit, "full").unwrap(),
            (Some("full"), 60) => round.withdraw(unit),
            (Some(_), _) => {}
        }
    });
    fixture.pending("a");
    assert_eq!(fixture.step(0, "a", &[]), ["suppressed true", "a on full"]);
    fixture.waiting("a", &json!({"agent": "full", "mayPreempt": true}));
    assert!(fixture.step(30, "a", &[("n1", 1)]).is_empty());
    assert_eq!(fixture.step(60, "a", &[]), ["withdraw a"]);
}

#[test]
fn a_launch_that_creates_something_turns_offers_on_until_none_is_needed() {
    let scripts: [fn(&mut Round<'_>); 2] = [
        |round| {
            if round.now().as_second() == 1 {
                let unit = TaskUnit::new(Task::new("new", TaskSpec::default()));
                unit.best_fit(&mut round.offers).unwrap_err();
            }
        },
        |round| {
            if round.now().as_second() == 1 {
                let mut unit = round.pending.remove(0);
                unit.create(VolumeObject::new("data", Default::default()));
                unit.best_fit(&mut round.offers).unwrap_err();
            }
        },
    ];
    for script in scripts {
        let mut fixture = ChoiceFixture::new(script);
        fixture.pending("a");
        let sent = [0, 1, 2, 3].map(|second| fixture.step(second, "a", &[("n1", 1)]).join(" "));
        assert_eq!(
            sent,
            ["suppressed true", "suppressed false", "", "suppressed true"]
        );
    }
}

#[test]
fn a_launch_that_creates_an_object_asks_for_an_offer_of_its_best_agent() {
    let mut fixture = ChoiceFixture::new(|round| {
        for mut unit in std::mem::take(&mut round.pending) {
            unit.create(Task::new("helper", TaskSpec::default()));
            let prefers_n2 =
                |_: &Task, offer: &AgentOffer| Some((offer.spec().agent == "n2").into());
            unit.best_fit_by(&mut round.offers, prefers_n2).ok();
        }
    });
    let free = [("n1", 4), ("n2", 4), ("n3", 4)];
    fixture.pending("a b");
    assert_eq!(fixture.step(0, "a b", &free), ["suppressed false"]);
    fixture.offer("n3", 4);
    assert_eq!(fixture.step(1, "a b", &free), ["offer n2 for a"]);

    let request = json!({"agent": "n2", "pool": "p", "asOffer": true});
    fixture.waiting("a", &request);
    assert!(fixture.step(2, "a b", &free).is_empty());

    // Without that agent, one that is offered is as good as any other.
    let sent = fixture.step(2, "a b", &[("n1", 4), ("n3", 4)]);
    assert!(sent.contains(&"accept n3".to_owned()), "{sent:?}");
    assert!(fixture.scheduler.refusals.is_empty());
}

#[test]
fn launches_that_wait_for_offers_do_not_all_wait_for_one_agent() {
    let mut fixture = ChoiceFixture::new(|round| {
        for mut unit in std::mem::take(&mut round.pending) {
            unit.create(Task::new("helper", TaskSpec::default()));
            unit.best_fit(&mut round.offers).ok();
        }
    });
    let free = [("n1", 1), ("n2", 1), ("n3", 1)];
    fixture.pending("a b c");
    let mut sent = fixture.step(0, "a b c", &free);
    sent.extend(fixture.step(1, "a b c", &free));
    sent.retain(|request| request.starts_with("offer"));
    assert_eq!(sent, ["offer n1 for a", "offer n2 for b", "offer n3 for c"]);
}

#[test]
fn a_task_beyond_the_bounds_of_the_scores_gets_offers() {
    let mut fixture = ChoiceFixture::new(best_fit);
    fixture.pending("unlisted");
    assert_eq!(fixture.step(0, "", &[("n1", 1)]), ["suppressed true"]);
    assert_eq!(fixture.step(2, "", &[("n1", 1)]), ["suppressed false"]);
    fixture.offer("n1", 1);
    assert_eq!(fixture.step(3, "", &[("n1", 1)]), ["accept n1"]);
}
