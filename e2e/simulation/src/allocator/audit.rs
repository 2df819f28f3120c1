//! The auditor: sums the allocations in the objects and compares them with the allocator's
//! accounting. It uses none of the allocator's arithmetic.
//!
//! Rules:
//!
//! 1. A new offer or binding fits alongside all other claims: on its agent, in its reservation, and
//!    within its pools' limits.
//! 2. The allocator never charges less than is claimed. While its cache lags, it may only
//!    overcharge. Until then, frameworks that share offers are checked per pool.
//! 3. At quiescence, when the core has seen everything, the charges equal the claims exactly.
//! 4. A task has one attempt at a time, and none is replaced early (`runs.rs`).
//! 5. A round gives no framework or pool more than one task above its water-filling share
//!    (`fair.rs`).

mod fair;
mod runs;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::{Milli, REVOCABLE_CPUS, Ranges, Resources};
use stoa_simulator::server::ModelBinding;

pub(super) use fair::{fairness_violations, pending_bindings};
pub(super) use runs::attempt_violation;

use super::server::{key_of, parse_resources, spec, state};
use stoa_controllers::core::ControllerCore;
use stoa_controllers::model::{CachedAgent, CachedTask, ObjectKey, ObjectName};

/// Resources of an agent that are in use or could be taken. A claim comes from an active task, an
/// open offer, or an in-flight offer or binding.
#[derive(Clone, Debug)]
pub struct ResourceClaim {
    key: ObjectKey,
    agent: ObjectName,
    framework: ObjectKey,
    /// The pool that is charged. `None` means the framework's default pool.
    pool: Option<ObjectName>,
    reservation: Option<ObjectKey>,
    /// What each reservation provides, if there are several sources.
    parts: Vec<(Option<ObjectKey>, Resources)>,
    resources: Resources,
}

impl ResourceClaim {
    /// Returns the resources that a task claims on its agent, or `None` if the task is not active.
    #[must_use]
    pub fn from_task(task: &Value) -> Option<Self> {
        let claim = Self::new(task).filter(|_| state(task).is_active())?;
        let process = &task["status"]["process"];
        if process.is_null() {
            return Some(claim);
        }
        let resources = as_charged(parse_resources(&process["resources"]).ok()?, process);
        let reserved = process["reserved"].as_object().into_iter().flatten();
        Some(Self { resources, ..claim }.with_parts(reserved.map(|(key, part)| (&**key, part))))
    }

    /// Returns a Volume's claim, or `None` if nothing is allocated to it yet.
    #[must_use]
    pub(crate) fn from_volume(volume: &Value) -> Option<Self> {
        let mut charged = volume.clone();
        charged["spec"]["framework"] = "".into();
        charged["spec"]["resources"]["disk"] = volume["status"]["allocated"].as_str()?.into();
        Self::new(&charged)
    }

    /// Returns an offer's claim, or `None` if it is no longer open.
    #[must_use]
    pub(crate) fn from_offer(offer: &Value) -> Option<Self> {
        let phase = offer["status"]["phase"].as_str().unwrap_or("Open");
        let claim = Self::new(offer).filter(|_| phase == "Open")?;
        let resources = as_charged(claim.resources.clone(), &offer["spec"]);
        let reserved = offer["spec"]["reserved"].as_array().into_iter().flatten();
        let parts = reserved.filter_map(|it| Some((it["reservation"].as_str()?, &it["resources"])));
        Some(Self { resources, ..claim }.with_parts(parts))
    }

    /// Returns the claim that this binding would create, or `None` if the server will reject the
    /// binding.
    #[must_use]
    pub(crate) fn from_binding(task: &Value, binding: &Value) -> Option<Self> {
        if binding["resourceVersion"] != task["metadata"]["resourceVersion"] {
            return None;
        }
        let mut bound = task.clone();
        for field in ["agent", "reservation", "pool"] {
            bound["spec"][field] = binding[field].clone();
        }
        let parsed: ModelBinding<'_> = stoa_manifests::codec::from_value(binding).ok()?;
        let taken = parsed.allocation(&spec(task)?).ok()?;
        let claim = Self::new(&bound).filter(|_| state(task) == TaskState::Pending)?;
        let resources = as_charged(taken.resources, binding);
        // A waiting launch keeps the reservations of its accept.
        let accepted = task["status"]["process"]["reserved"].as_object();
        let parts = accepted.filter(|_| task["spec"]["mesos"].is_object());
        let parts = parts.into_iter().flatten();
        Some(Self { resources, ..claim }.with_parts(parts.map(|(key, part)| (&**key, part))))
    }

    fn with_parts<'a>(mut self, parts: impl Iterator<Item = (&'a str, &'a Value)>) -> Self {
        self.parts = parts
            .filter_map(|(key, part)| Some((ObjectKey::parse(key), parse_resources(part).ok()?)))
            .collect();
        self.reservation.take_if(|_| !self.parts.is_empty());
        self
    }

    /// Returns what it takes from each source.
    fn by_source(&self) -> impl Iterator<Item = (&Option<ObjectKey>, Resources)> {
        let parts = self
            .parts
            .iter()
            .map(|(source, part)| (source, part.clone()));
        let rest = parts
            .clone()
            .fold(self.resources.clone(), |rest, (_, part)| {
                rest.saturating_sub(&part)
            });
        parts.chain([(&self.reservation, rest)])
    }

    fn new(object: &Value) -> Option<Self> {
        let (key, spec) = (key_of(object), &object["spec"]);
        Some(Self {
            agent: spec["agent"].as_str()?.into(),
            framework: key.sibling(spec["framework"].as_str()?),
            pool: spec["pool"].as_str().map(ObjectName::from),
            parts: Vec::new(),
            reservation: spec["reservation"].as_str().and_then(ObjectKey::parse),
            resources: parse_resources(&spec["resources"]).ok()?,
            key,
        })
    }
}

/// Revocable CPUs are a resource of their own.
fn as_charged(resources: Resources, source: &Value) -> Resources {
    if source["revocable"] == true {
        resources.into_revocable()
    } else {
        resources
    }
}

/// Checks the core's accounting against all claims. `planned` lists the offers and bindings that
/// were just planned. `quiescent` means that no request is in flight and the core has seen every
/// change.
///
/// # Errors
/// Returns a message for each violation.
pub fn audit<'a>(
    core: &'a ControllerCore,
    claims: impl IntoIterator<Item = &'a ResourceClaim>,
    planned: &BTreeSet<ObjectKey>,
    quiescent: bool,
) -> Result<(), Vec<String>> {
    let mut auditor = AccountingAuditor {
        core,
        quiescent,
        agents: BTreeMap::new(),
        frameworks: BTreeMap::new(),
        by_framework_and_pool: BTreeMap::new(),
        violations: Vec::new(),
    };
    let mut offers = Vec::new();
    for claim in claims {
        let claims = auditor.agents.entry(&claim.agent).or_default();
        claims.push(claim);
        let sums = auditor.frameworks.entry(&claim.framework).or_default();
        add(sums, &claim.resources);
        let payer = (&claim.framework, claim.pool.as_ref());
        add(
            auditor.by_framework_and_pool.entry(payer).or_default(),
            &claim.resources,
        );
        offers.extend(planned.contains(&claim.key).then_some(claim));
    }
    for offer in offers {
        auditor.check_offer(offer);
    }
    auditor.check_agents();
    auditor.check_frameworks_and_pools();
    match auditor.violations {
        violations if violations.is_empty() => Ok(()),
        violations => Err(violations),
    }
}

/// Total amount of each resource, in thousandths of a unit. Ports are excluded, since they cannot
/// be summed across agents.
type ClaimTotals = BTreeMap<String, i64>;

fn add(sums: &mut ClaimTotals, resources: &Resources) {
    for (name, amount) in resources.scalars() {
        *sums.entry(name.to_owned()).or_default() += amount.get();
    }
}

fn amount_of(sums: &ClaimTotals, name: &str) -> i64 {
    sums.get(name).copied().unwrap_or(0)
}

/// Whether `pool` is `ancestor` or one of its descendants.
fn is_in_subtree(pool: &str, ancestor: &str) -> bool {
    pool == ancestor || pool.starts_with(&format!("{ancestor}."))
}

struct AccountingAuditor<'a> {
    core: &'a ControllerCore,
    quiescent: bool,
    agents: BTreeMap<&'a ObjectName, Vec<&'a ResourceClaim>>,
    frameworks: BTreeMap<&'a ObjectKey, ClaimTotals>,
    /// Claim totals for each pair of a framework and the pool that is charged.
    by_framework_and_pool: BTreeMap<(&'a ObjectKey, Option<&'a ObjectName>), ClaimTotals>,
    violations: Vec<String>,
}

impl<'a> AccountingAuditor<'a> {
    /// Checks that a new offer fits its agent and its pools' limits (rule 1). An offer is exempt if
    /// it is already marked for rescinding, which happens when its agent or pool changed while the
    /// offer was queued.
    fn check_offer(&mut self, offer: &'a ResourceClaim) {
        let entry = self.core.allocator.offers().get(&offer.key);
        if entry.is_some_and(|entry| entry.must_rescind) {
            return;
        }
        let rules = self
            .tasks_for(offer)
            .filter_map(|task| task.shape.rules.as_deref());
        let mut tolerations = rules.flat_map(|rules| &rules.tolerations);
        let tolerates_cordon =
            tolerations.any(|one| one.key.as_deref() == Some("node.kubernetes.io/unschedulable"));
        let violation = match self.core.cache.agents.get(&offer.agent) {
            None => Some("of an unknown agent".to_owned()),
            Some(agent)
                if agent.phase != AgentPhase::Ready
                    || (agent.unschedulable && !tolerates_cordon)
                    || agent.has_disk_pressure() =>
            {
                Some(format!("of {}, which takes no tasks", agent.name))
            }
            Some(agent) => self
                .capacity_violation(agent, offer)
                .or_else(|| self.limit_violation(offer)),
        };
        let violation = violation.map(|violation| format!("offer {} is {violation}", offer.key));
        self.violations.extend(violation);
    }

    /// Reports an offer that exceeds the agent's capacity, given all claims and reservations.
    fn capacity_violation(&self, agent: &CachedAgent, offer: &ResourceClaim) -> Option<String> {
        let ports = agent.allocatable.ports().union(&self.static_ports(offer));
        if !ports.contains(offer.resources.ports()) {
            return Some(format!("of ports that {} does not have", agent.name));
        }
        let (mut taken, mut from) = (
            ClaimTotals::new(),
            BTreeMap::<&Option<ObjectKey>, ClaimTotals>::new(),
        );
        for claim in &self.agents[&agent.name] {
            add(&mut taken, &claim.resources);
            for (source, part) in claim.by_source() {
                add(from.entry(source).or_default(), &part);
            }
        }
        let reservations = self.core.cache.reservations.iter();
        let here = reservations.filter(|r| r.status.agents.iter().any(|a| **a == *agent.name));
        for reservation in here {
            let source = Some(reservation.key.clone());
            let used = from.remove(&source).unwrap_or_default();
            for (name, held) in reservation.resources.scalars() {
                let unused = held.get() - amount_of(&used, name);
                if offer.reservation == source && unused < 0 {
                    return Some(format!("of more {name} than {} holds", reservation.key));
                }
                // Unused reserved resources are available only to the reservation's own offers.
                if offer.reservation.is_none() && unused > 0 {
                    *taken.entry(name.to_owned()).or_default() += unused;
                }
            }
        }
        let capacity = |name: &str| {
            if name == REVOCABLE_CPUS {
                agent.revocable_cpus
            } else {
                agent.allocatable.get(name)
            }
        };
        let over = |(name, _): &(&str, Milli)| amount_of(&taken, name) > capacity(name).get();
        let (name, _) = offer.resources.scalars().find(over)?;
        Some(format!("of more {name} than {} has left", agent.name))
    }

    /// Returns the task of a binding, or the tasks for which an offer may have been made.
    fn tasks_for<'o>(
        &self,
        offer: &'o ResourceClaim,
    ) -> impl Iterator<Item = &'a CachedTask> + use<'a, 'o> {
        let tasks = &self.core.cache.tasks;
        let bound = tasks.get(&offer.key);
        let all = bound.is_none().then(|| tasks.iter()).into_iter().flatten();
        let own = all.filter(|task| task.framework == offer.framework);
        own.chain(bound).map(|task| &**task)
    }

    /// Returns their static ports, which need not be in the agent's advertised range.
    fn static_ports(&self, offer: &ResourceClaim) -> Ranges {
        self.tasks_for(offer).fold(Ranges::default(), |all, task| {
            all.union(&task.shape.ports.fixed)
        })
    }

    /// Reports an offer that exceeds a limit of its pool or an ancestor.
    fn limit_violation(&self, offer: &ResourceClaim) -> Option<String> {
        let first = self.core.cache.frameworks.get(&offer.framework);
        let charged = offer.pool.as_ref().or_else(|| Some(&first?.pool))?;
        let mut pools = self.core.cache.pools.iter();
        pools.find_map(|pool| {
            let has =
                is_in_subtree(charged, &pool.name).then(|| self.subtree_claims(&pool.name))?;
            let mut limits = pool.limits.iter();
            let over = |(name, limit): &(&String, &i64)| {
                !offer.resources.get(name).is_zero() && amount_of(&has, name) > **limit
            };
            let (name, _) = limits.find(over)?;
            Some(format!("of more {name} than {} may have", pool.name))
        })
    }

    /// Returns the total claims of a pool and its descendants. Claims on a pool that does not exist
    /// are ignored.
    fn subtree_claims(&self, root: &str) -> ClaimTotals {
        let cache = &self.core.cache;
        let mut sums = ClaimTotals::new();
        for ((framework, named), claimed) in &self.by_framework_and_pool {
            let framework = cache.frameworks.get(*framework);
            let pool = named.or(framework.map(|framework| &framework.pool));
            let pool = pool.filter(|pool| cache.pools.get(*pool).is_some());
            if pool.is_some_and(|pool| is_in_subtree(pool, root)) {
                for (name, amount) in claimed {
                    *sums.entry(name.clone()).or_default() += amount;
                }
            }
        }
        sums
    }

    /// Checks that the charges on each agent match the claims, in total and per reservation (rules
    /// 2 and 3).
    fn check_agents(&mut self) {
        let ledger = self.core.allocator.ledger();
        let known = ledger.iter().map(|(agent, _)| agent);
        let names: BTreeSet<&ObjectName> = self.agents.keys().copied().chain(known).collect();
        for name in names {
            let claims = self.agents.get(name).cloned().unwrap_or_default();
            let mut sources: BTreeMap<&Option<ObjectKey>, Resources> = BTreeMap::new();
            let mut all = Resources::default();
            let parts = claims
                .iter()
                .flat_map(|claim| claim.by_source().map(move |part| (claim, part)));
            for (claim, (source, mut part)) in parts {
                // No accept of a withdrawn offer is allowed, so a task may have one of its ports.
                let offer = self.core.allocator.offers().get(&claim.key);
                if !self.quiescent && offer.is_some_and(|it| it.must_rescind) {
                    part = part.without_ports();
                }

                for sum in [&mut all, sources.entry(source).or_default()] {
                    match sum.checked_add(&part) {
                        Ok(more) => *sum = more,
                        Err(twice) => self
                            .violations
                            .push(format!("{} on {name}: {twice}", claim.key)),
                    }
                }
            }
            let account = ledger.get(name).cloned().unwrap_or_default();
            self.compare(&format!("agent {name}"), &account.total_charged(), &all);
            for (source, claimed) in sources {
                let from = source
                    .as_ref()
                    .map_or("nothing".to_owned(), ObjectKey::to_string);
                let whose = format!("agent {name}, reserved by {from},");
                self.compare(&whose, &account.charged(source), &claimed);
            }
        }
    }

    /// Checks that the charges of each framework and pool match the claims (rules 2 and 3).
    fn check_frameworks_and_pools(&mut self) {
        let (cache, usage) = (&self.core.cache, self.core.allocator.shares());
        let known = cache.frameworks.iter().map(|framework| &framework.key);
        let keys: BTreeSet<&ObjectKey> = self.frameworks.keys().copied().chain(known).collect();
        for key in keys {
            let framework = cache.frameworks.get(key);
            if !self.quiescent && framework.is_some_and(|of| of.demand.requirements.shared) {
                continue;
            }
            let claimed = to_resources(self.frameworks.get(key).unwrap_or(&ClaimTotals::new()));
            self.compare(
                &format!("framework {key}"),
                &usage.framework_allocation(key),
                &claimed,
            );
        }
        for pool in cache.pools.iter() {
            let claimed = to_resources(&self.subtree_claims(&pool.name));
            self.compare(
                &format!("pool {}", pool.name),
                &usage.subtree_allocation(&pool.name),
                &claimed,
            );
        }
    }

    fn compare(&mut self, subject: &str, charged: &Resources, claimed: &Resources) {
        if !charged.contains(claimed) || self.quiescent && charged != claimed {
            let violation = format!("{subject} is charged {charged}, and {claimed} is claimed");
            self.violations.push(violation);
        }
    }
}

fn to_resources(sums: &ClaimTotals) -> Resources {
    let amounts = sums.iter().filter(|(_, sum)| **sum > 0);
    Resources::new(amounts.map(|(name, sum)| (name, Milli::new(*sum).unwrap_or(Milli::MAX))))
}
