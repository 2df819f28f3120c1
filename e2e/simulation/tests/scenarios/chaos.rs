//! Property test over random event orders: the accounting stays correct, no agent is overcommitted,
//! and once the faults stop, every task that can run does.

use proptest::prelude::*;
use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_simulation::allocator::{ControllerSimulation, SimScenario, resources};

/// A random action. It is paired with a number that selects its target.
#[derive(Clone, Copy, Debug)]
enum ChaosAction {
    Deliver,
    Serve,
    Response,
    Step,
    Settle,
    Create,
    Delete,
    Advance,
    Accept,
    Decline,
    Cordon,
    Reserve,
    Unreserve,
    Limit,
    Pass,
    Relist,
    Depose,
    Gang,
    Touch,
    Change,
    Silence,
    Return,
}

fn act() -> impl Strategy<Value = (ChaosAction, usize)> {
    let act = prop_oneof![
        40 => Just(ChaosAction::Deliver),
        12 => Just(ChaosAction::Serve),
        12 => Just(ChaosAction::Response),
        15 => Just(ChaosAction::Step),
        2 => Just(ChaosAction::Settle),
        8 => Just(ChaosAction::Create),
        2 => Just(ChaosAction::Delete),
        8 => Just(ChaosAction::Advance),
        4 => Just(ChaosAction::Accept),
        2 => Just(ChaosAction::Decline),
        1 => Just(ChaosAction::Cordon),
        1 => Just(ChaosAction::Reserve),
        1 => Just(ChaosAction::Unreserve),
        1 => Just(ChaosAction::Limit),
        3 => Just(ChaosAction::Pass),
        1 => Just(ChaosAction::Relist),
        1 => Just(ChaosAction::Depose),
        1 => Just(ChaosAction::Gang),
        2 => Just(ChaosAction::Touch),
        3 => Just(ChaosAction::Change),
        1 => Just(ChaosAction::Silence),
        1 => Just(ChaosAction::Return),
    ];
    (act, 0_usize..1_000)
}

struct ChaosFixture {
    sim: ControllerSimulation,
    made: usize,
    epoch: u64,
}

impl ChaosFixture {
    fn new() -> Self {
        let mut chaos = Self {
            sim: ControllerSimulation::default(),
            made: 0,
            epoch: 1,
        };
        chaos.play(
            "pool a
             pool b weight=3
             framework f pool=a
             framework g pool=b
             framework e pool=b pools=a external
             agent n1 cpus=4 ports=1-4
             agent n2 cpus=4 ports=1-4
             agent n3 cpus=4 ports=1-4",
        );
        chaos
    }

    fn play(&mut self, script: &str) {
        let scenario: SimScenario = script.parse().unwrap();
        for (_, command) in &scenario.commands {
            self.sim.execute(command).unwrap();
        }
    }

    fn act(&mut self, act: ChaosAction, choice: usize) {
        let kind = resources().nth(choice % resources().count()).unwrap();
        match act {
            ChaosAction::Deliver => _ = self.sim.deliver(kind),
            ChaosAction::Serve => _ = self.sim.serve(),
            ChaosAction::Response => _ = self.sim.deliver_response(),
            ChaosAction::Step => _ = self.sim.step().unwrap(),
            ChaosAction::Settle => self.sim.run_until_idle().unwrap(),
            ChaosAction::Create => self.create(choice),
            ChaosAction::Delete => self.delete("tasks", choice),
            ChaosAction::Advance => self.advance(choice),
            ChaosAction::Accept => self.accept(choice),
            ChaosAction::Decline => {
                if let Some(offer) = self.pick("offers", choice) {
                    // Rejected if the offer was already accepted or declined.
                    _ = self
                        .sim
                        .reply(&offer, "decline", json!({ "refuseSeconds": 1 }));
                }
            }
            ChaosAction::Cordon => {
                let agent = ObjectKey::new("", &format!("n{}", choice % 3 + 1));
                let cordon = json!({ "spec": { "unschedulable": choice.is_multiple_of(2) } });
                self.sim.server.patch("agents", &agent, &cordon).unwrap();
            }
            ChaosAction::Reserve => self.reserve(choice),
            ChaosAction::Unreserve => self.delete("reservations", choice),
            ChaosAction::Limit => {
                self.play(["pool b weight=3 limits=cpus:5", "pool b weight=3"][choice % 2])
            }
            ChaosAction::Pass => {
                let ms = u64::try_from(choice).unwrap() * 10;
                self.sim.set_clock(self.sim.now_ms() + ms);
            }
            ChaosAction::Relist => self.sim.server.relist(kind),
            ChaosAction::Depose => {
                self.epoch += 1;
                self.sim.change_leader(self.epoch);
            }
            ChaosAction::Gang => self.gang(choice),
            ChaosAction::Touch => {
                if let Some(task) = self.pick("tasks", choice) {
                    let label = json!({ "touched": choice.to_string() });
                    let label = json!({ "metadata": { "labels": label } });
                    self.sim.server.patch("tasks", &task, &label).unwrap();
                }
            }
            ChaosAction::Silence => self.play(&format!("silence n{}", choice % 3 + 1)),
            ChaosAction::Return => self.play(&format!("beat n{}", choice % 3 + 1)),
            ChaosAction::Change => {
                if let Some(task) = self.pick("tasks", choice) {
                    let cpus = ["0.5", "1", "2"][choice / 7 % 3];
                    let spec = json!({ "spec": { "resources": { "cpus": cpus } } });
                    self.sim.server.patch("tasks", &task, &spec).unwrap();
                }
            }
        }
    }

    fn keys(&self, resource: &str, which: impl Fn(&Value) -> bool) -> Vec<ObjectKey> {
        let found = self.sim.server.all(resource).filter(|object| which(object));
        let name = |object: &Value| object["metadata"]["name"].as_str().unwrap().to_owned();
        found
            .map(|object| ObjectKey::new("default", &name(object)))
            .collect()
    }

    fn pick(&self, resource: &str, choice: usize) -> Option<ObjectKey> {
        let keys = self.keys(resource, |_| true);
        (!keys.is_empty()).then(|| keys[choice % keys.len()].clone())
    }

    fn delete(&mut self, resource: &str, choice: usize) {
        if let Some(key) = self.pick(resource, choice) {
            self.sim.server.delete(resource, &key).unwrap();
        }
    }

    fn name(&mut self) -> String {
        self.made += 1;
        format!("x{}", self.made)
    }

    fn create(&mut self, choice: usize) {
        let (name, framework) = (self.name(), ["f", "g"][choice % 2]);
        let cpus = ["1", "0.5", "2"][choice % 3];
        let restart = ["Never", "Always"][choice / 7 % 2];
        let replace = ["", "replace=5s"][choice / 11 % 2];
        let ports = match choice % 5 {
            0 => ["ports=1", "ports=2-3"][choice / 5 % 2],
            _none => "",
        };
        self.play(&format!(
            "task {name} framework={framework} cpus={cpus} restart={restart} {replace} {ports}"
        ));
    }

    fn gang(&mut self, choice: usize) {
        let (name, size) = (self.name(), 2 + choice % 3);
        let same = ["", "same"][choice % 2];
        self.play(&format!(
            "group {name} framework=f size={size} cpus=1 {same}"
        ));
    }

    fn reserve(&mut self, choice: usize) {
        let (name, pool, count) = (self.name(), ["a", "b"][choice % 2], 1 + choice % 2);
        let exclusive = ["exclusive", "", ""][choice % 3];
        self.play(&format!(
            "reservation {name} pool={pool} count={count} cpus=1 {exclusive}"
        ));
    }

    /// Advances a bound task to its next state, as its agent would.
    fn advance(&mut self, choice: usize) {
        let bound = self.keys("tasks", |task| task["spec"]["agent"].is_string());
        if bound.is_empty() {
            return;
        }
        let key = &bound[choice % bound.len()];
        let word = match (
            state(self.sim.server.get("tasks", key).unwrap()),
            choice % 3,
        ) {
            ("Staging", 0 | 1) => "run",
            ("Staging", _) | ("Running", 0) => "fail",
            ("Running", _) => "finish",
            _over => return,
        };
        self.play(&format!("{word} {}", key.name));
    }

    fn accept(&mut self, choice: usize) {
        let offers = self.keys("offers", |offer| offer["spec"]["framework"] == "e");
        if offers.is_empty() {
            return;
        }
        let spec = json!({ "command": ["true"], "resources": { "cpus": 1 } });
        let tasks: Vec<_> = (0..choice % 3)
            .map(|_| json!({ "metadata": { "name": self.name() }, "spec": spec }))
            .collect();
        let offer = &offers[choice % offers.len()];
        let spec = self.sim.server.get("offers", offer).unwrap()["spec"].clone();
        let like = |other: &Value| {
            let mut fields = ["framework", "pool", "agent", "reservation"].iter();
            let open = other["status"]["phase"].as_str().unwrap_or("Open") == "Open";
            open && fields.all(|field| other["spec"][*field] == spec[*field])
        };
        let further = self.keys("offers", |other| choice.is_multiple_of(2) && like(other));
        let further = further.iter().filter(|other| *other != offer);
        let further: Vec<&str> = further.map(|other| &*other.name).collect();
        let body = json!({ "tasks": tasks, "offers": further, "refuseSeconds": 1 });
        // Rejected if the offer is too small or no longer open.
        _ = self.sim.reply(offer, "accept", body);
    }

    /// Stops the faults. The system must converge, with no placeable task left pending.
    fn heal(&mut self) {
        self.remove_other_demand();
        for _ in 0..200 {
            self.sim.advance(40_000).unwrap();
            let open = self.keys("tasks", |task| {
                ["Staging", "Running", "Unreachable"].contains(&state(task))
            });
            for key in &open {
                let killed = json!({ "status": { "state": "Killed" } });
                self.sim.server.patch("tasks", key, &killed).unwrap();
            }
            let waiting = self.keys("tasks", is_placeable);
            if open.is_empty() && waiting.is_empty() {
                break;
            }
        }
        self.sim.advance(40_000).unwrap();
        self.expect_nothing_left();
    }

    /// Removes all demand other than tasks.
    fn remove_other_demand(&mut self) {
        self.play(
            "framework e pool=b pools=a external suppressed
             pool b weight=3
             beat n1,n2,n3",
        );
        for key in self.keys("reservations", |_| true) {
            self.sim.server.delete("reservations", &key).unwrap();
        }
        let open = json!({ "spec": { "unschedulable": false } });
        for agent in ["n1", "n2", "n3"] {
            let agent = ObjectKey::new("", agent);
            self.sim.server.patch("agents", &agent, &open).unwrap();
        }
    }

    fn expect_nothing_left(&self) {
        let left = self.keys("tasks", is_placeable);
        assert!(left.is_empty(), "{left:?} wait for ever");
        let offers = self.sim.server.all("offers").count();
        assert_eq!(offers, 0, "offers are left over");
        let core = &self.sim.core;
        let entries = core.allocator.offers().iter().count();
        assert_eq!(entries, 0, "entries are left in the book");
        assert_eq!(core.queue.claimed(), 0, "claims are left");
    }
}

/// Whether a pending task should be placed. Excludes tasks of external frameworks, and gang
/// members, since a gang that loses a member after starting is not completed again.
fn is_placeable(task: &Value) -> bool {
    let external = task["spec"]["framework"] == "e";
    state(task) == "Pending" && !external && !task["spec"]["group"].is_string()
}

fn state(task: &Value) -> &str {
    task["status"]["state"].as_str().unwrap_or("Pending")
}

fn check_order(acts: impl IntoIterator<Item = (ChaosAction, usize)>) {
    let mut chaos = ChaosFixture::new();
    for (act, choice) in acts {
        chaos.act(act, choice);
    }
    chaos.heal();
}

fn check_random_orders(cases: u32) {
    let config = ProptestConfig {
        cases,
        max_shrink_time: 60_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    proptest!(config, |(acts in proptest::collection::vec(act(), 50..400))| check_order(acts));
}

#[test]
fn any_order_is_safe_and_heals() {
    check_random_orders(12);
}

#[test]
#[ignore = "system tier: large input"]
fn more_orders_are_safe_and_heal() {
    check_random_orders(192);
}

/// An offer that is made while a reservation takes an agent brings the pool above its limit. The offer
/// must go, or the reservation would drop and take the agent by turns.
#[test]
fn an_offer_and_a_reservation_race_for_a_pools_limit() {
    use ChaosAction::*;
    #[rustfmt::skip]
    let acts = [
    (Deliver, 353), (Delete, 809), (Serve, 182), (Step, 584), (Cordon, 72), (Step, 535), (Step, 685), (Response, 51),
    (Decline, 545), (Change, 416), (Advance, 506), (Deliver, 813), (Advance, 296), (Deliver, 799), (Relist, 687),
    (Advance, 548), (Limit, 140), (Return, 403), (Response, 891), (Deliver, 373), (Deliver, 527), (Advance, 506),
    (Pass, 395), (Step, 638), (Step, 259), (Response, 115), (Serve, 91), (Deliver, 531), (Deliver, 518), (Deliver, 478),
    (Deliver, 35), (Response, 769), (Deliver, 274), (Reserve, 411), (Deliver, 907), (Response, 697), (Create, 435),
    (Deliver, 739), (Deliver, 80), (Create, 206), (Touch, 791), (Pass, 308), (Return, 773), (Deliver, 936),
    (Decline, 281), (Step, 310), (Step, 433), (Deliver, 990), (Deliver, 677), (Create, 673), (Response, 27),
    (Step, 837), (Step, 154), (Deliver, 340), (Touch, 538), (Response, 326), (Response, 851), (Step, 811),
    (Advance, 523), (Create, 998), (Deliver, 820), (Deliver, 451), (Deliver, 523), (Deliver, 358), (Accept, 610),
    (Response, 756), (Delete, 229), (Deliver, 418), (Serve, 256), (Advance, 418), (Deliver, 616), (Step, 569),
    (Accept, 378), (Deliver, 204), (Deliver, 542), (Step, 288), (Response, 662), (Accept, 560), (Deliver, 621),
    (Serve, 741), (Deliver, 33), (Serve, 794), (Step, 509), (Response, 836), (Step, 628), (Step, 711), (Deliver, 973),
    (Response, 816), (Deliver, 617), (Deliver, 217), (Serve, 434), (Touch, 705), (Deliver, 454), (Deliver, 548),
    (Response, 81), (Return, 695), (Deliver, 38), (Deliver, 936), (Accept, 630), (Deliver, 980), (Touch, 645),
    (Deliver, 484), (Response, 793), (Deliver, 516), (Deliver, 219), (Deliver, 255), (Serve, 680), (Step, 501),
    (Reserve, 856), (Change, 902), (Deliver, 910), (Serve, 663), (Touch, 402), (Reserve, 633), (Deliver, 451),
    (Deliver, 819), (Response, 449), (Deliver, 275), (Relist, 352), (Accept, 658), (Deliver, 260), (Return, 157),
    (Deliver, 670), (Advance, 124), (Accept, 643), (Deliver, 401), (Step, 531), (Deliver, 82), (Advance, 847),
    (Deliver, 11), (Serve, 586), (Step, 680), (Deliver, 469), (Accept, 494), (Pass, 108), (Step, 356), (Response, 842),
    (Serve, 883), (Deliver, 323), (Response, 948), (Response, 2), (Deliver, 468), (Response, 765), (Response, 491),
    (Serve, 399), (Limit, 576), (Decline, 288), (Step, 566), (Step, 419), (Unreserve, 64), (Deliver, 205), (Serve, 667),
    (Silence, 884), (Serve, 783),
    ];
    check_order(acts);
}
