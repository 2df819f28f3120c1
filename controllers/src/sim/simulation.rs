//! `Simulation`: a core and a model of the server, joined by streams that its caller may deliver in
//! any order, on virtual time.

use std::collections::{BTreeSet, VecDeque};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use manifests::bundle::{Operation, Target, Verb};
use manifests::kinds::API_VERSION;
use manifests::lifecycle::{KILL_REQUESTED, SPEC_CHANGED, TaskState};
use manifests::wire::{HeartbeatAge, HeartbeatAges};
use serde::Deserialize;
use serde_json::{Value, json};

use super::audit::{Claim, audit, flying, misdeal};
use super::problem::Problem;
use super::script::{Command, Reply};
use super::server::{Server, key_of};
use super::stream::resources;
use crate::core::{Core, Settings};
use crate::effect::{Answer, Batch, Effect};
use crate::event::Event;
use crate::model::{Head, Key, Left, Owner};
use crate::world::SORTS;

/// When scenarios begin: not at zero, so that a time that was never set shows.
const START_MS: u64 = 1_000_000;

/// For how long the first leader has led by then: long enough to know who is silent.
const LED_MS: u64 = 50_000;

/// Rounds of delivery at one point in time after which something must be writing without an end.
const ROUNDS_MAX: usize = 2_000;

/// A core and the server that it speaks to.
#[derive(Debug)]
pub struct Simulation {
    /// The controllers that lead.
    pub core: Core,
    /// The model of the server.
    pub server: Server,
    settings: Settings,
    now_ms: u64,
    /// Since when the present leader hears agents.
    led_since_ms: u64,
    wake_ms: Option<u64>,
    sent: VecDeque<(Batch, Vec<Operation>)>,
    answers: VecDeque<Event>,
    served: usize,
}

/// Controllers with timeouts that suit a short scenario.
impl Default for Simulation {
    fn default() -> Self {
        Self::new(Settings {
            epoch: 1,
            run: 1,
            agent_timeout_ms: 5_000,
            offer_timeout_ms: 30_000,
        })
    }
}

impl Simulation {
    /// An empty cluster.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let mut server = Server::default();
        server.now_ms = START_MS;
        Self {
            core: Core::new(settings),
            server,
            settings,
            now_ms: START_MS,
            led_since_ms: START_MS - LED_MS,
            wake_ms: None,
            sent: VecDeque::new(),
            answers: VecDeque::new(),
            served: 0,
        }
    }

    /// The time in the simulation.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// How many transactions the server took from the controllers.
    #[must_use]
    pub fn served(&self) -> usize {
        self.served
    }

    /// Carries out one command; returns the lines it shows.
    ///
    /// # Errors
    /// When the server refuses it, or the controllers fail the audit.
    pub fn execute(&mut self, command: &Command) -> Result<Vec<String>, Problem> {
        match command {
            Command::Write { resource, objects } => {
                for object in objects {
                    let written = self.server.put(resource, object.clone());
                    written.map_err(Problem::Refused)?;
                }
            }
            Command::Delete(resource, key) => {
                let deleted = self.server.delete(resource, key);
                deleted.map_err(Problem::Refused)?;
            }
            Command::Report(task, state) => {
                let mut status = json!({ "status": { "state": state } });
                if *state == TaskState::Running {
                    status["status"]["startedAt"] = crate::ops::micro_time(self.now_ms).into();
                }
                if *state == TaskState::Killed {
                    // As an agent says it: whether a person asked for the end, or the run was not the right one.
                    let known = self.server.get("tasks", task);
                    let killed = known.is_some_and(|task| task["spec"]["killed"] == true);
                    status["status"]["reason"] =
                        if killed { KILL_REQUESTED } else { SPEC_CHANGED }.into();
                }
                let reported = self.server.patch("tasks", task, &status);
                reported.map_err(Problem::Refused)?;
            }
            Command::Answer(answer) => {
                self.settle()?;
                self.answer_offer(answer)?;
            }
            Command::Mesos(news) => news.write(&mut self.server).map_err(Problem::Refused)?,
            Command::Heard(agents, ago_ms) => {
                self.settle()?;
                self.hear(agents, *ago_ms);
                self.settle()?;
            }
            Command::Pass(ms) => self.pass(*ms)?,
            Command::Lead(epoch) => self.depose(*epoch),
            Command::Show(view) => {
                self.settle()?;
                return Ok(view.of(&self.server));
            }
        }
        Ok(Vec::new())
    }

    /// Another leader takes over: it remembers nothing, and what was under way is lost.
    pub fn depose(&mut self, epoch: u64) {
        self.settings = Settings {
            epoch,
            run: epoch,
            ..self.settings
        };
        self.core = Core::new(self.settings);
        self.led_since_ms = self.now_ms;
        self.sent.clear();
        self.answers.clear();
        for resource in resources() {
            self.server.relist(resource);
        }
    }

    /// Delivers the next event of the kind; false when there is none.
    pub fn deliver(&mut self, resource: &str) -> bool {
        let event = self.server.deliver(resource);
        event
            .map(|event| self.core.handle(event, self.now_ms))
            .is_some()
    }

    /// The server takes the next transaction; false when there is none.
    pub fn serve(&mut self) -> bool {
        let Some((batch, operations)) = self.sent.pop_front() else {
            return false;
        };
        self.served += 1;
        let answer = self.server.transact(&operations);
        self.answers.push_back(Event::Done(batch, answer));
        true
    }

    /// The core hears the next answer; false when there is none.
    pub fn answer(&mut self) -> bool {
        let event = self.answers.pop_front();
        event
            .map(|event| self.core.handle(event, self.now_ms))
            .is_some()
    }

    /// The core looks at the present state and plans; its books are audited. False when it has
    /// nothing to do.
    ///
    /// # Errors
    /// What is wrong with the books.
    pub fn step(&mut self) -> Result<bool, Problem> {
        let before = flying(&self.core);
        let step = self.core.step(self.now_ms);
        let unfair = misdeal(&self.core, &before);
        if !unfair.is_empty() {
            return Err(Problem::Books(unfair));
        }
        self.wake_ms = step.wake_ms;
        let busy = !step.effects.is_empty();
        let mut fresh = BTreeSet::new();
        for effect in step.effects {
            match effect {
                Effect::Submit(batch, operations) => {
                    fresh.extend(offers(&operations).map(|offer| key_of(&offer.body)));
                    // What is left of a refused transaction is sent again. It was judged when it was planned.
                    let tasks = bindings(&operations).map(bound);
                    fresh.extend(tasks.filter(|task| !before.contains(task)));
                    self.sent.push_back((batch, operations));
                }
                Effect::Verify(owners) => {
                    let verified = owners.into_iter().map(|owner| self.verify(owner));
                    self.answers.push_back(Event::Verified(verified.collect()));
                }
                // The scenario says when an agent was heard.
                Effect::Listen(_) => {}
                Effect::Empty(namespace) => {
                    let left = self.empty(&namespace);
                    self.answers.push_back(Event::Emptied(namespace, left));
                }
            }
        }
        self.audit(&fresh, false)?;
        Ok(busy)
    }

    /// Everything is delivered, served and answered, until nothing is left to do now.
    ///
    /// # Errors
    /// When the books are wrong, or there is always something left.
    pub fn settle(&mut self) -> Result<(), Problem> {
        let mut last = String::new();
        for _ in 0..ROUNDS_MAX {
            let mut busy = false;
            for resource in resources() {
                while self.deliver(resource) {
                    busy = true;
                }
            }
            while self.answer() {
                busy = true;
            }
            busy |= self.step()?;
            if let Some((_, operations)) = self.sent.back() {
                last = describe(operations);
            }
            while self.serve() {
                busy = true;
            }
            if !busy {
                return self.audit(&BTreeSet::new(), true);
            }
        }
        Err(Problem::Restless(last))
    }

    /// Time passes; timers ring on their way.
    ///
    /// # Errors
    /// As [`Simulation::settle`].
    pub fn pass(&mut self, ms: u64) -> Result<(), Problem> {
        let end = self.now_ms.saturating_add(ms);
        self.settle()?;
        while let Some(at) = self.wake_ms.filter(|at| *at <= end) {
            self.jump(at.max(self.now_ms + 1));
            self.core.handle(Event::Tick, self.now_ms);
            self.settle()?;
        }
        self.jump(end);
        self.settle()
    }

    /// It is so late now; nobody was woken meanwhile. Time never goes back.
    pub fn jump(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        self.server.now_ms = self.now_ms;
    }

    /// An external framework answers an offer: `accept` or `decline`.
    ///
    /// # Errors
    /// When the server refuses the answer.
    pub fn reply(&mut self, offer: &Key, verb: &str, body: Value) -> Result<(), Problem> {
        let operation = Operation {
            target: Target {
                api_version: API_VERSION.to_owned(),
                resource: "offers".to_owned(),
                namespace: Some(offer.namespace.to_string()),
                name: offer.name.to_string(),
            },
            subresource: Some(verb.to_owned()),
            verb: Verb::Create,
            body,
        };
        match self.server.transact(&[operation]) {
            Answer::Applied(_) => Ok(()),
            Answer::Refused(refusal) => Err(Problem::Refused(refusal)),
        }
    }

    fn answer_offer(&mut self, answer: &Reply) -> Result<(), Problem> {
        let mut offers = self.open_offers(answer).into_iter();
        let missing = || Problem::NoOffer(answer.agent.clone());
        let (offer, mut body) = (offers.next().ok_or_else(missing)?, answer.body.clone());
        if answer.all {
            body["offers"] = offers.map(|further| further.name.to_string()).collect();
        }
        self.reply(&offer, answer.verb, body)
    }

    /// The first open offer that the answer is for, and all others like it.
    fn open_offers(&self, answer: &Reply) -> Vec<Key> {
        let open = |offer: &&Value| {
            let spec = &offer["spec"];
            let pool = answer.pool.as_ref();
            spec["agent"] == answer.agent
                && pool.is_none_or(|pool| spec["pool"] == *pool)
                && Claim::of_offer(offer).is_some()
        };
        let open: Vec<&Value> = self.server.all("offers").filter(open).collect();
        let like = |offer: &&&Value| {
            let same = |field: &&str| offer["spec"][*field] == open[0]["spec"][*field];
            ["framework", "pool", "reservation"].iter().all(same)
        };
        open.iter()
            .filter(like)
            .map(|offer| key_of(offer))
            .collect()
    }

    /// A report of heartbeats: these agents were heard so long ago, and the others that are Ready just now.
    fn hear(&mut self, agents: &[String], age_ms: u64) {
        let item = |agent: &str, age_ms| HeartbeatAge {
            agent: agent.to_owned(),
            age_ms,
            boot_id: String::new(),
        };
        let ready = |agent: &&Value| agent["status"]["phase"] == "Ready";
        let others = self.server.all("agents").filter(ready);
        let others = others.filter_map(|agent| agent["metadata"]["name"].as_str());
        let others = others.filter(|other| !agents.iter().any(|named| named == other));
        let named = agents.iter().map(|agent| item(agent, age_ms));
        let items = named.chain(others.map(|agent| item(agent, 0))).collect();
        let beats = HeartbeatAges {
            epoch: self.settings.epoch,
            leading_ms: self.now_ms.saturating_sub(self.led_since_ms),
            cluster: "1".to_owned(),
            items,
        };
        self.core.handle(Event::Heartbeats(beats), self.now_ms);
    }

    /// Whether the owner is there.
    fn verify(&self, owner: Owner) -> (Owner, Option<bool>) {
        let object = self.server.get(&owner.thing.sort.plural, &owner.thing.key);
        let live = object.is_some_and(|object| object["metadata"]["uid"] == *owner.uid);
        (owner, Some(live))
    }

    /// Deletes everything in a namespace, and says what is left of it.
    fn empty(&mut self, namespace: &str) -> Left {
        let mut left = Left::default();
        for sort in SORTS.iter() {
            let inside = self.server.all(&sort.plural).map(key_of);
            let inside: Vec<Key> = inside.filter(|key| *key.namespace == *namespace).collect();
            for key in inside {
                if let Err(refusal) = self.server.delete(&sort.plural, &key) {
                    left.failures.push(refusal.message);
                }
                let found = self.server.get(&sort.plural, &key);
                if let Some(metadata) = found.and_then(metadata) {
                    let resource = format!("{}.{}", sort.plural, sort.group());
                    let heap = left.heaps.entry(resource).or_default();
                    heap.count += 1;
                    heap.heads.push(Head::of(&metadata));
                }
            }
        }
        if left.is_empty() {
            self.server.finalize(namespace);
        }
        left
    }

    fn audit(&self, fresh: &BTreeSet<Key>, rest: bool) -> Result<(), Problem> {
        let faults = self.server.faults();
        if !faults.is_empty() {
            return Err(Problem::Books(faults.to_vec()));
        }
        if !self.core.world.is_complete() {
            return Ok(());
        }
        let sent = self
            .sent
            .iter()
            .flat_map(|(_, operations)| offers(operations));
        let promised = sent.filter_map(|operation| Claim::of_offer(&operation.body));
        let sent = self
            .sent
            .iter()
            .flat_map(|(_, operations)| bindings(operations));
        let departed = sent.filter_map(|operation| {
            let task = self.server.get("tasks", &bound(operation))?;
            Claim::of_binding(task, &operation.body)
        });
        let promised: Vec<Claim> = promised.chain(departed).collect();
        let claims = self.server.claims().chain(&promised);
        audit(&self.core, claims, fresh, rest).map_err(Problem::Books)
    }
}

fn metadata(object: &Value) -> Option<ObjectMeta> {
    ObjectMeta::deserialize(&object["metadata"]).ok()
}

/// The operations that make offers.
fn offers(operations: &[Operation]) -> impl Iterator<Item = &Operation> {
    operations.iter().filter(|operation| {
        operation.target.resource == "offers"
            && operation.verb == Verb::Create
            && operation.subresource.is_none()
    })
}

/// The operations that bind tasks.
fn bindings(operations: &[Operation]) -> impl Iterator<Item = &Operation> {
    let binding = |operation: &&Operation| operation.subresource.as_deref() == Some("binding");
    operations.iter().filter(binding)
}

/// The task that an operation binds.
fn bound(operation: &Operation) -> Key {
    let target = &operation.target;
    Key::new(
        target.namespace.as_deref().unwrap_or_default(),
        &target.name,
    )
}

/// What a transaction writes, in few words.
fn describe(operations: &[Operation]) -> String {
    let one = |o: &Operation| format!("{:?} {} {}", o.verb, o.target.resource, o.target.name);
    operations
        .iter()
        .take(4)
        .map(one)
        .collect::<Vec<_>>()
        .join(", ")
}
