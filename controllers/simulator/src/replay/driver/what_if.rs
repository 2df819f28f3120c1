//! What a new pool weight would change. The controllers run twice on the objects of a real cluster,
//! with and without the weight, and the outcomes are compared.
//!
//! Unlike in a replay, placed tasks keep their agents, and no task arrives or ends by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::Serialize;
use serde_json::{Value, json};
use stoa_controllers::event::Event;
use stoa_controllers::model::{ObjectKey, ResourceType};
use stoa_controllers::object_cache::RESOURCE_TYPES;
use stoa_manifests::codec;
use stoa_manifests::entitlement::pool_entitlements;
use stoa_manifests::kinds::{API_VERSION, ResourcePool};
use stoa_manifests::resources::Resources;

use super::{ReplayDriver, TIMER_RESOLUTION_MS};
use crate::replay::ReplayError;
use crate::replay::agents::charged_pool;
use crate::replay::meter::weight;
use crate::replay::report::ReportSample;
use crate::server::key_of;

/// How long each run lasts. Preemption acts within seconds.
const DURATION_MS: u64 = 60_000;

/// Maximum number of tasks in each list of the result.
const TASKS_LISTED_MAX: usize = 100;

/// As in the schema of a ResourcePool.
const WEIGHTS: RangeInclusive<f64> = 0.001..=1_000_000.0;

/// A pool and its new weight.
#[derive(Clone, Debug, PartialEq)]
pub struct WeightChange {
    pool: String,
    weight: f64,
}

/// The objects of a cluster at one time.
#[derive(Debug, Default)]
pub struct AllocatorSnapshot {
    /// When the objects were read, in Unix milliseconds.
    now_ms: u64,
    /// The resources that do not count towards shares.
    unshared: BTreeSet<String>,
    /// Each object with its resource name. Text takes a tenth of the memory of a `Value`.
    objects: Vec<(&'static str, String)>,
    /// How the preview differs from the cluster.
    pub notes: Vec<String>,
}

/// The effect of a [`WeightChange`].
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub struct WhatIf {
    api_version: &'static str,
    /// All pools, by name.
    pub pools: Vec<WhatIfPool>,
    /// The tasks that run only with the new weight.
    pub started: WhatIfTasks,
    /// The tasks that are stopped only with the new weight.
    pub preempted: WhatIfTasks,
}

/// A pool in both runs.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct WhatIfPool {
    /// Its name.
    pub name: String,
    /// With the current weight.
    pub before: WhatIfShare,
    /// With the new weight.
    pub after: WhatIfShare,
}

/// A pool in one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WhatIfShare {
    /// Its weight.
    pub weight: f64,
    /// Its dominant share at the end of the run.
    pub share: f64,
    /// Its fair share at the start of the run.
    pub fair_share: f64,
    /// Its entitlement at the start of the run, as the overview shows it.
    pub entitlement: f64,
}

/// The number of some tasks, and the first of them by namespace and name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WhatIfTasks {
    /// The number of all.
    pub count: usize,
    /// At most 100.
    pub tasks: Vec<WhatIfTask>,
}

/// A placed task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WhatIfTask {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The pool that is charged for it.
    pub pool: String,
    /// The agent on which it starts or is stopped.
    pub agent: String,
    #[serde(skip)]
    attempt: u32,
}

/// The pools and the placed tasks of one run.
struct WhatIfRun {
    pools: BTreeMap<String, WhatIfShare>,
    placed: BTreeMap<ObjectKey, WhatIfTask>,
}

impl WeightChange {
    /// Parses a weight.
    ///
    /// # Errors
    /// Fails if a pool cannot have it.
    pub fn new(pool: &str, weight: &str) -> Result<Self, String> {
        let parsed = weight.parse().ok().filter(|one| WEIGHTS.contains(one));
        let (min, max) = WEIGHTS.into_inner();
        let wrong =
            || format!("the weight is {weight:?}, but must be a number from {min} to {max}");
        Ok(Self {
            pool: pool.to_owned(),
            weight: parsed.ok_or_else(wrong)?,
        })
    }
}

/// Parses `POOL=WEIGHT`.
impl FromStr for WeightChange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (pool, weight) = text.split_once('=').ok_or("must be POOL=WEIGHT")?;
        Self::new(pool, weight)
    }
}

impl AllocatorSnapshot {
    /// Creates an empty snapshot. `unshared` is the server's flag of that name.
    #[must_use]
    pub const fn new(now_ms: u64, unshared: BTreeSet<String>) -> Self {
        Self {
            now_ms,
            unshared,
            objects: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Returns the kinds that a snapshot holds. Offers, Leases and ResourceQuotas matter only to external
    /// schedulers, which are not simulated, and Services do not affect shares. No agents are added or removed,
    /// and no volumes provisioned.
    pub fn resource_types() -> impl Iterator<Item = &'static ResourceType> {
        let all = RESOURCE_TYPES.iter().map(|one| &**one);
        all.filter(|one| {
            !matches!(
                one.kind.as_str(),
                "Offer"
                    | "Lease"
                    | "ResourceQuota"
                    | "Service"
                    | "AgentGroup"
                    | "DaemonSet"
                    | "CSIDriver"
                    | "CSIStorageCapacity"
            )
        })
    }

    /// Adds an object as a server returns it, and returns the bytes that it takes.
    ///
    /// # Errors
    /// Fails if a snapshot does not hold its kind.
    pub fn add(&mut self, mut object: Value) -> Result<usize, ReplayError> {
        let resource = Self::resource_types().find(|one| object["kind"] == *one.kind);
        let resource = resource.ok_or_else(|| ReplayError::Rejected {
            what: format!("the kind {}", object["kind"]),
            why: "the allocator does not read it; leave it out".to_owned(),
        })?;
        if resource.kind == "Framework" && object["spec"]["scheduler"] == "External" {
            self.notes.push(format!(
                "in a preview, the built-in scheduler places the tasks of the external framework {}",
                key_of(&object)
            ));
        }
        let unused: &[_] = match resource.kind.as_str() {
            // Placement would wait for the agent's heartbeat.
            "Agent" => &[("status", "cluster"), ("spec", "group")],
            // The built-in scheduler replaces an external one.
            "Framework" => &[("spec", "scheduler"), ("spec", "mesos"), ("spec", "demand")],
            _as_stored => &[],
        };
        for (part, field) in unused.iter().chain(&[("metadata", "managedFields")]) {
            if let Some(Value::Object(fields)) = object.get_mut(*part) {
                fields.remove(*field);
            }
        }
        let text = object.to_string();
        let bytes = text.len();
        self.objects.push((&resource.plural, text));
        Ok(bytes)
    }

    /// Returns the effect of a change. `is_cancelled` is called between steps.
    ///
    /// # Errors
    /// Fails if the pool does not exist, an object is invalid, or `is_cancelled` returns true.
    pub fn what_if(
        &self,
        change: &WeightChange,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<WhatIf, ReplayError> {
        let after = self.run(Some(change), is_cancelled)?;
        let before = self.run(None, is_cancelled)?;
        let names: BTreeSet<_> = before.pools.keys().chain(after.pools.keys()).collect();
        let pools = names.into_iter().map(|name| WhatIfPool {
            name: name.clone(),
            before: before.pools.get(name).copied().unwrap_or_default(),
            after: after.pools.get(name).copied().unwrap_or_default(),
        });
        let started = after.placed.iter();
        let started = started.filter(|(key, _)| !before.placed.contains_key(*key));
        // A victim may already run again, on another agent.
        let preempted = before.placed.iter().filter(|(key, task)| {
            let later = after.placed.get(*key);
            later.is_none_or(|later| later.attempt > task.attempt)
        });
        Ok(WhatIf {
            api_version: API_VERSION,
            pools: pools.collect(),
            started: listed(started.map(|(_, task)| task)),
            preempted: listed(preempted.map(|(_, task)| task)),
        })
    }

    fn run(
        &self,
        change: Option<&WeightChange>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<WhatIfRun, ReplayError> {
        let mut driver = ReplayDriver::new(self.now_ms, is_cancelled);
        driver
            .core
            .allocator
            .shares_mut()
            .exclude(self.unshared.clone());
        for (resource, text) in &self.objects {
            driver.check_cancelled()?;
            driver.write(resource, codec::from_str(text).unwrap_or_default())?;
            // The queued events of all objects would double the memory.
            driver.deliver_events();
        }
        driver.run_until_idle()?;
        if let Some(WeightChange { pool, weight }) = change {
            let key = ObjectKey::new("", pool);
            let patch = json!({ "spec": { "weight": weight } });
            let patched = driver.server.patch("resourcepools", &key, &patch);
            patched.map_err(|_not_found| ReplayError::Rejected {
                what: format!("ResourcePool {pool}"),
                why: "it is not among the objects".to_owned(),
            })?;
            driver.deliver_events();
        }
        // A victim that does not restart takes its demand with it, which would hide the change.
        let fair_shares = driver.sample().dues;
        let entitlements = self.entitlements(change, driver.core.allocator.ledger().total());
        driver.run_until_idle()?;
        let end_ms = self.now_ms.saturating_add(DURATION_MS);
        while let Some(at_ms) = driver.wake_ms.filter(|at_ms| *at_ms <= end_ms) {
            driver.advance_to(at_ms.next_multiple_of(TIMER_RESOLUTION_MS));
            driver.core.handle(Event::Tick, driver.now_ms);
            driver.run_until_idle()?;
        }
        Ok(driver.outcome(&fair_shares, &entitlements))
    }

    /// Computes them from the stored pools, so that they equal those of the overview.
    fn entitlements(
        &self,
        change: Option<&WeightChange>,
        total: &Resources,
    ) -> BTreeMap<String, f64> {
        let stored = self
            .objects
            .iter()
            .filter(|(resource, _)| *resource == "resourcepools");
        let mut pools: Vec<ResourcePool> = stored
            .filter_map(|(_, text)| codec::from_str(text).ok())
            .collect();
        for pool in &mut pools {
            if let Some(change) = change
                && pool.metadata.name.as_ref() == Some(&change.pool)
            {
                pool.spec.weight = change.weight;
                pool.spec.weight_range = None;
            }
        }
        let all = pool_entitlements(&pools, total).into_iter();
        all.map(|(name, part)| (name.to_owned(), part)).collect()
    }
}

impl ReplayDriver<'_> {
    fn sample(&self) -> ReportSample {
        let total = self.core.allocator.ledger().total();
        self.agents.meter.recompute(&self.core.cache, total).0
    }

    fn outcome(
        &self,
        fair_shares: &BTreeMap<String, f64>,
        entitlements: &BTreeMap<String, f64>,
    ) -> WhatIfRun {
        let cache = &self.core.cache;
        let shares = self.sample().shares;
        let pools = cache.pools.iter().map(|pool| {
            let share = WhatIfShare {
                weight: weight(cache, &pool.name),
                share: shares.get(&*pool.name).copied().unwrap_or_default(),
                fair_share: fair_shares.get(&*pool.name).copied().unwrap_or_default(),
                entitlement: entitlements.get(&*pool.name).copied().unwrap_or_default(),
            };
            (pool.name.to_string(), share)
        });
        let placed = cache.tasks.iter().filter(|task| task.is_active());
        let placed = placed.map(|task| {
            let listed = WhatIfTask {
                namespace: task.key.namespace.to_string(),
                name: task.key.name.to_string(),
                pool: charged_pool(cache, task).to_string(),
                agent: task.agent.as_deref().unwrap_or_default().to_owned(),
                attempt: task.attempt,
            };
            (task.key.clone(), listed)
        });
        WhatIfRun {
            pools: pools.collect(),
            placed: placed.collect(),
        }
    }
}

fn listed<'a>(tasks: impl Iterator<Item = &'a WhatIfTask> + Clone) -> WhatIfTasks {
    WhatIfTasks {
        count: tasks.clone().count(),
        tasks: tasks.take(TASKS_LISTED_MAX).cloned().collect(),
    }
}

#[cfg(test)]
mod tests;
