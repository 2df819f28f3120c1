//! The auditor: adds up what the objects say is given away, and compares it with the allocator's
//! books. It calls none of the allocator's arithmetic.
//!
//! Rules:
//!
//! 1. A new offer, or a task's binding, fits beside all other claims: on its agent, in its reservation, under the limits of
//!    its pools.
//! 2. The books never hold less than is claimed. An allocator that has not seen something yet
//!    charges more, not less. Frameworks that share offers are judged by their pools until then.
//! 3. At rest, when the core has seen everything, the books hold what is claimed and nothing else.
//! 4. A task has one attempt at a time, and none is replaced before its time (`runs.rs`).
//! 5. In a round, nobody is given more than one task beyond what water-filling gives it (`fair.rs`).

mod fair;
mod runs;

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::AgentPhase;
use manifests::lifecycle::TaskState;
use manifests::resources::{Milli, Ranges, Resources};
use serde_json::Value;

pub(super) use fair::{flying, misdeal};
pub(super) use runs::misstep;

use super::server::{exact, key_of, spec, state, taken};
use crate::core::Core;
use crate::model::{Agent, Key, Name};

/// A part of an agent that is taken, or can be taken by accepting an offer: an active task, an open
/// offer, or an offer or a binding on its way to the server.
#[derive(Clone, Debug)]
pub struct Claim {
    key: Key,
    agent: Name,
    framework: Key,
    /// The pool that is charged; `None`: the framework's first.
    pool: Option<Name>,
    reservation: Option<Key>,
    resources: Resources,
}

impl Claim {
    /// What a task holds, which is what it was bound with; `None` for one that runs nowhere.
    #[must_use]
    pub fn of_task(task: &Value) -> Option<Self> {
        let claim = Self::new(task).filter(|_| state(task).is_active())?;
        let process = &task["status"]["process"];
        if process.is_null() {
            return Some(claim);
        }
        let resources = exact(&process["resources"]).ok()?;
        Some(Self { resources, ..claim })
    }

    /// What an offer promises; `None` for one that was answered.
    #[must_use]
    pub fn of_offer(offer: &Value) -> Option<Self> {
        let phase = offer["status"]["phase"].as_str().unwrap_or("Open");
        Self::new(offer).filter(|_| phase == "Open")
    }

    /// What a task will hold once it is bound like this; `None` if that will be refused.
    #[must_use]
    pub fn of_binding(task: &Value, binding: &Value) -> Option<Self> {
        if binding["resourceVersion"] != task["metadata"]["resourceVersion"] {
            return None;
        }
        let mut bound = task.clone();
        for field in ["agent", "reservation", "pool"] {
            bound["spec"][field] = binding[field].clone();
        }
        let taken = taken(&spec(task).ok()?, binding).ok()?;
        let claim = Self::new(&bound).filter(|_| state(task) == TaskState::Pending)?;
        Some(Self {
            resources: taken.resources,
            ..claim
        })
    }

    fn new(object: &Value) -> Option<Self> {
        let (key, spec) = (key_of(object), &object["spec"]);
        Some(Self {
            agent: spec["agent"].as_str()?.into(),
            framework: key.sibling(spec["framework"].as_str()?),
            pool: spec["pool"].as_str().map(Name::from),
            reservation: spec["reservation"].as_str().and_then(Key::parse),
            resources: exact(&spec["resources"]).ok()?,
            key,
        })
    }
}

/// Judges the books of a core against all claims there are. `fresh` names the offers among them that
/// were planned just now; `rest` says that nothing is under way and the core has seen everything.
///
/// # Errors
/// Everything that does not hold, in sentences.
pub fn audit<'a>(
    core: &'a Core,
    claims: impl IntoIterator<Item = &'a Claim>,
    fresh: &BTreeSet<Key>,
    rest: bool,
) -> Result<(), Vec<String>> {
    let mut auditor = Auditor {
        core,
        rest,
        agents: BTreeMap::new(),
        frameworks: BTreeMap::new(),
        payers: BTreeMap::new(),
        faults: Vec::new(),
    };
    let mut offers = Vec::new();
    for claim in claims {
        let claims = auditor.agents.entry(&claim.agent).or_default();
        claims.push(claim);
        let sums = auditor.frameworks.entry(&claim.framework).or_default();
        add(sums, &claim.resources);
        let payer = (&claim.framework, claim.pool.as_ref());
        add(auditor.payers.entry(payer).or_default(), &claim.resources);
        offers.extend(fresh.contains(&claim.key).then_some(claim));
    }
    for offer in offers {
        auditor.offer(offer);
    }
    auditor.accounts();
    auditor.shares();
    match auditor.faults {
        faults if faults.is_empty() => Ok(()),
        faults => Err(faults),
    }
}

/// Thousandths by resource. Ports are left out: those of different agents are different things.
type Sums = BTreeMap<String, i64>;

fn add(sums: &mut Sums, resources: &Resources) {
    for (name, amount) in resources.scalars() {
        *sums.entry(name.to_owned()).or_default() += amount.get();
    }
}

fn of(sums: &Sums, name: &str) -> i64 {
    sums.get(name).copied().unwrap_or(0)
}

/// True when `pool` is `above`, or below it in the tree.
fn is_below(pool: &str, above: &str) -> bool {
    pool == above || pool.starts_with(&format!("{above}."))
}

struct Auditor<'a> {
    core: &'a Core,
    rest: bool,
    agents: BTreeMap<&'a Name, Vec<&'a Claim>>,
    frameworks: BTreeMap<&'a Key, Sums>,
    /// By framework and the pool that is charged.
    payers: BTreeMap<(&'a Key, Option<&'a Name>), Sums>,
    faults: Vec<String>,
}

impl<'a> Auditor<'a> {
    /// Rule 1. An offer whose agent or pool changed while it waited to be sent is about to be
    /// withdrawn, and excused.
    fn offer(&mut self, offer: &'a Claim) {
        let entry = self.core.allocator.book.get(&offer.key);
        if entry.is_some_and(|entry| entry.doomed) {
            return;
        }
        let fault = match self.core.world.agents.get(&offer.agent) {
            None => Some("of an unknown agent".to_owned()),
            Some(agent)
                if agent.phase != AgentPhase::Ready
                    || agent.unschedulable
                    || agent.is_pressed() =>
            {
                Some(format!("of {}, which takes no tasks", agent.name))
            }
            Some(agent) => self.excess(agent, offer).or_else(|| self.limit(offer)),
        };
        let fault = fault.map(|fault| format!("offer {} is {fault}", offer.key));
        self.faults.extend(fault);
    }

    /// More than the agent has beside all that is claimed of it and reserved on it.
    fn excess(&self, agent: &Agent, offer: &Claim) -> Option<String> {
        let ports = agent.allocatable.ports().union(&self.named(offer));
        if !ports.contains(offer.resources.ports()) {
            return Some(format!("of ports that {} has not", agent.name));
        }
        let (mut taken, mut from) = (Sums::new(), BTreeMap::<&Option<Key>, Sums>::new());
        for claim in &self.agents[&agent.name] {
            add(&mut taken, &claim.resources);
            add(
                from.entry(&claim.reservation).or_default(),
                &claim.resources,
            );
        }
        let reservations = self.core.world.reservations.iter();
        let here = reservations.filter(|r| r.status.agents.iter().any(|a| **a == *agent.name));
        for reservation in here {
            let source = Some(reservation.key.clone());
            let used = from.remove(&source).unwrap_or_default();
            for (name, held) in reservation.resources.scalars() {
                let unused = held.get() - of(&used, name);
                if offer.reservation == source && unused < 0 {
                    return Some(format!("of more {name} than {} holds", reservation.key));
                }
                // What a reservation holds and does not use is free for its own offers only.
                if offer.reservation.is_none() && unused > 0 {
                    *taken.entry(name.to_owned()).or_default() += unused;
                }
            }
        }
        let over = |(name, _): &(&str, Milli)| of(&taken, name) > agent.allocatable.get(name).get();
        let (name, _) = offer.resources.scalars().find(over)?;
        Some(format!("of more {name} than {} has left", agent.name))
    }

    /// Ports that a task asks for by number. The agent need not offer them.
    fn named(&self, offer: &Claim) -> Ranges {
        let task = self.core.world.tasks.get(&offer.key);
        task.map_or_else(Ranges::default, |task| task.shape.ports.named.clone())
    }

    /// More than a limit of its pool, or of one above, allows.
    fn limit(&self, offer: &Claim) -> Option<String> {
        let first = self.core.world.frameworks.get(&offer.framework);
        let charged = offer.pool.as_ref().or_else(|| Some(&first?.pool))?;
        let mut pools = self.core.world.pools.iter();
        pools.find_map(|pool| {
            let has = is_below(charged, &pool.name).then(|| self.pool(&pool.name))?;
            let mut limits = pool.limits.iter();
            let over = |(name, limit): &(&String, &i64)| {
                !offer.resources.get(name).is_zero() && of(&has, name) > **limit
            };
            let (name, _) = limits.find(over)?;
            Some(format!("of more {name} than {} may have", pool.name))
        })
    }

    /// What is claimed for a pool and for all pools below it. A pool that does not exist pays for nothing.
    fn pool(&self, above: &str) -> Sums {
        let world = &self.core.world;
        let mut sums = Sums::new();
        for ((framework, named), claimed) in &self.payers {
            let framework = world.frameworks.get(*framework);
            let pool = named.or(framework.map(|framework| &framework.pool));
            let pool = pool.filter(|pool| world.pools.get(*pool).is_some());
            if pool.is_some_and(|pool| is_below(pool, above)) {
                for (name, amount) in claimed {
                    *sums.entry(name.clone()).or_default() += amount;
                }
            }
        }
        sums
    }

    /// Rules 2 and 3 for agents, all together and by reservation.
    fn accounts(&mut self) {
        let ledger = &self.core.allocator.ledger;
        let known = ledger.iter().map(|(agent, _)| agent);
        let names: BTreeSet<&Name> = self.agents.keys().copied().chain(known).collect();
        for name in names {
            let claims = self.agents.get(name).cloned().unwrap_or_default();
            let mut sources: BTreeMap<&Option<Key>, Resources> = BTreeMap::new();
            let mut all = Resources::default();
            for claim in claims {
                for sum in [&mut all, sources.entry(&claim.reservation).or_default()] {
                    match sum.checked_add(&claim.resources) {
                        Ok(more) => *sum = more,
                        Err(twice) => self
                            .faults
                            .push(format!("{} on {name}: {twice}", claim.key)),
                    }
                }
            }
            let account = ledger.get(name).cloned().unwrap_or_default();
            self.compare(&format!("agent {name}"), &account.charged_in_all(), &all);
            for (source, claimed) in sources {
                let from = source.as_ref().map_or("nothing".to_owned(), Key::to_string);
                let whose = format!("agent {name}, reserved by {from},");
                self.compare(&whose, &account.charged(source), &claimed);
            }
        }
    }

    /// Rules 2 and 3 for frameworks and pools.
    fn shares(&mut self) {
        let (world, usage) = (&self.core.world, &self.core.allocator.shares);
        let known = world.frameworks.iter().map(|framework| &framework.key);
        let keys: BTreeSet<&Key> = self.frameworks.keys().copied().chain(known).collect();
        for key in keys {
            let framework = world.frameworks.get(key);
            if !self.rest && framework.is_some_and(|of| of.appetite.terms.shared) {
                continue;
            }
            let claimed = total(self.frameworks.get(key).unwrap_or(&Sums::new()));
            self.compare(&format!("framework {key}"), &usage.framework(key), &claimed);
        }
        for pool in world.pools.iter() {
            let claimed = total(&self.pool(&pool.name));
            self.compare(
                &format!("pool {}", pool.name),
                &usage.subtree(&pool.name),
                &claimed,
            );
        }
    }

    fn compare(&mut self, whose: &str, charged: &Resources, claimed: &Resources) {
        if !charged.contains(claimed) || self.rest && charged != claimed {
            let fault = format!("{whose} is charged {charged}, and {claimed} is claimed");
            self.faults.push(fault);
        }
    }
}

fn total(sums: &Sums) -> Resources {
    let amounts = sums.iter().filter(|(_, sum)| **sum > 0);
    Resources::new(amounts.map(|(name, sum)| (name, Milli::new(*sum).unwrap_or(Milli::MAX))))
}
