//! `CachedFramework`: a framework's scheduler, its pools, and the offers it wants.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Toleration;
use serde_json::Value;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::framework::ReleaseReason;
use stoa_manifests::kinds::{
    self, Connection, Constraint, Demand, QueuePolicy, Scheduler, TaskDemand,
};
use stoa_manifests::resources::Resources;

use super::amount::exact_resources;
use super::{Cacheable, CachedAgent, CachedMeta, ObjectKey, ObjectKeyExt, ObjectName};
use crate::time::UnixMillis;

/// The Mesos capability that a framework needs to receive offers from agents with GPUs.
const GPU_CAPABILITY: &str = "GPU_RESOURCES";

/// The Mesos capability that a framework needs to receive offers from other regions than its
/// server's.
const REGION_CAPABILITY: &str = "REGION_AWARE";

/// The condition type that a framework has while its scheduler's Lease is released with a reason.
pub(crate) const SCHEDULER_RELEASED: &str = "SchedulerReleased";

/// A parsed Framework.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedFramework {
    /// Namespace and name.
    pub key: ObjectKey,
    /// Object metadata.
    pub meta: CachedMeta,
    /// The pool that is charged unless a task names another.
    pub pool: ObjectName,
    /// Additional pools.
    pub pools: Vec<ObjectName>,
    /// Whether the built-in or an external scheduler places its tasks.
    pub scheduler: Scheduler,
    /// Overrides the pool's queue policy.
    pub policy: Option<QueuePolicy>,
    /// Offer timeout. `None` means the cluster default.
    pub offer_timeout: Option<Span>,
    /// Whether the framework uses the Mesos API. If so, it receives offers only while its scheduler
    /// is connected.
    pub is_mesos: bool,
    /// How long the framework's tasks survive without a scheduler, if they end with it.
    pub failover_timeout: Span,
    /// Whether a framework that does not use the Mesos API ends after `failover_timeout`.
    pub failover_teardown: bool,
    /// How long its ended tasks are kept, unless they set that themselves.
    pub task_ttl: Option<Span>,
    /// The taints that its tasks and offers tolerate.
    pub tolerations: Vec<Toleration>,
    /// The offers that an external framework wants.
    pub demand: OfferDemand,
    /// The reason of its condition `SchedulerReleased`.
    pub release: Option<ReleaseReason>,
    /// Status as stored.
    pub status: kinds::FrameworkStatus,
}

/// The offers that an external framework wants (`spec.demand`).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OfferDemand {
    /// All offers are suppressed.
    pub suppressed: bool,
    /// Offers are suppressed, except for pending tasks that have to compete for capacity. The scheduler
    /// chooses agents for the others.
    pub chooses_agents: bool,
    /// Pools for which offers are suppressed.
    pub suppressed_pools: BTreeSet<ObjectName>,
    /// Incremented whenever the framework revives offers.
    pub revived: i64,
    /// Requirements that each offer must meet.
    pub requirements: OfferRequirements,
    /// The tasks that it wants to run.
    pub tasks: Option<DeclaredTasks>,
    /// The tasks that it wants in addition to those that it runs.
    pub requested: Option<DeclaredTasks>,
}

/// Tasks of one size that an external framework has declared.
#[derive(Clone, Debug, PartialEq)]
pub struct DeclaredTasks {
    /// The scalars of one task.
    pub size: Resources,
    /// The number of tasks, if it is bounded.
    pub count: Option<u32>,
}

impl DeclaredTasks {
    pub(super) fn parse(demand: &TaskDemand) -> Self {
        Self {
            size: exact_resources(&demand.size).without_ports(),
            count: demand.count,
        }
    }
}

/// Requirements that offers must meet. A change makes the outstanding offers obsolete.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OfferRequirements {
    /// Minimum size of an offer.
    pub minimum: Resources,
    /// Alternative minimum sizes by pool. They replace `minimum`.
    pub pool_minimums: BTreeMap<ObjectName, Vec<Resources>>,
    /// Cap on the sum of outstanding offers, if any.
    pub total: Option<Resources>,
    /// Whether agents with GPUs may be offered.
    pub gpus: bool,
    /// Whether revocable CPUs may be offered in any pool.
    pub revocable: bool,
    /// If set, agents of other regions may not be offered.
    pub region: Option<String>,
    /// Whether offers may be shared with other frameworks that opt in.
    pub shared: bool,
    /// Constraint groups by pool. An agent must satisfy all constraints of at least one group.
    /// Pools without an entry accept any agent.
    pub constraints: BTreeMap<ObjectName, Vec<Vec<Constraint>>>,
}

impl OfferRequirements {
    /// Returns the minimum sizes of an offer for the pool. It must contain one of them.
    #[must_use]
    pub(crate) fn minimums(&self, pool: &str) -> &[Resources] {
        let own = self
            .pool_minimums
            .get(pool)
            .filter(|minimums| !minimums.is_empty());
        own.map_or(std::slice::from_ref(&self.minimum), Vec::as_slice)
    }
}

impl CachedFramework {
    /// Whether the two versions differ only in what the allocator does not read.
    #[must_use]
    pub(crate) fn is_served_like(&self, old: &Self) -> bool {
        (&self.pool, &self.pools, self.scheduler, self.policy)
            == (&old.pool, &old.pools, old.scheduler, old.policy)
            && (&self.tolerations, &self.demand) == (&old.tolerations, &old.demand)
            && (self.meta.deleting, self.can_receive_offers())
                == (old.meta.deleting, old.can_receive_offers())
            && (self.offer_timeout, self.stream_id()) == (old.offer_timeout, old.stream_id())
            && self.has_no_scheduler() == old.has_no_scheduler()
    }

    /// Whether its scheduler is lost, and no successor has acted.
    #[must_use]
    pub const fn has_dead_scheduler(&self) -> bool {
        self.status.scheduler_lost_at.is_some()
    }

    /// Whether its scheduler is lost, or has released its Lease. Nothing waits for capacity then. It still
    /// gets one offer at a time, because a successor without a Lease shows itself by responding to one.
    #[must_use]
    pub const fn has_no_scheduler(&self) -> bool {
        self.has_dead_scheduler() || self.release.is_some()
    }

    /// Whether this is not an object, but the placeholder of a reservation that waits.
    #[must_use]
    pub(crate) fn is_reservation(&self) -> bool {
        self.meta.uid.is_empty() && self.key.placeholder_owner().is_some()
    }

    /// Returns the framework's pools, the default pool first.
    pub(crate) fn all_pools(&self) -> impl Iterator<Item = &ObjectName> {
        std::iter::once(&self.pool).chain(&self.pools)
    }

    /// Returns the pools for which the framework currently wants offers, if only for its pending tasks.
    pub(crate) fn unsuppressed_pools(&self) -> impl Iterator<Item = &ObjectName> {
        let wants_offers = !self.demand.suppressed || self.demand.chooses_agents;
        let listens = self.can_receive_offers() && wants_offers;
        self.all_pools()
            .filter(move |pool| listens && !self.demand.suppressed_pools.contains(*pool))
    }

    /// Whether the framework is offered free resources for tasks that the allocator does not know.
    #[must_use]
    pub(crate) fn wants_grants(&self) -> bool {
        self.scheduler == Scheduler::External && !self.demand.suppressed
    }

    /// Whether the framework can receive offers: it has not terminated and, if it uses the Mesos
    /// API, is connected.
    #[must_use]
    pub(crate) fn can_receive_offers(&self) -> bool {
        let connected = |connection: &Connection| connection.connected;
        !self.has_ended()
            && (!self.is_mesos || self.status.connection.as_ref().is_some_and(connected))
    }

    /// Whether the framework has terminated permanently.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.status.ended_at.is_some()
    }

    /// Returns the id of the stream on which the framework receives offers.
    #[must_use]
    pub fn stream_id(&self) -> Option<&str> {
        let connection = self.status.connection.as_ref();
        connection.map(|connection| &*connection.stream)
    }

    /// Checks whether the framework wants offers from this agent for this pool.
    ///
    /// # Errors
    /// Returns a phrase about the agent that says why not.
    pub(crate) fn check_agent(&self, agent: &CachedAgent, pool: &str) -> Result<(), &'static str> {
        let terms = &self.demand.requirements;
        let meets = |c: &Constraint| {
            if c.attribute == kinds::HOSTNAME_ATTRIBUTE {
                let host = [(c.attribute.clone(), agent.hostname.clone())];
                c.is_satisfied_by(&agent.name, &host.into())
            } else {
                c.is_satisfied_by(&agent.name, &agent.attributes)
            }
        };
        // An agent has a fault domain only if it names both a region and a zone.
        let attributes = &agent.offered_attributes;
        let region = if attributes.contains_key("zone") {
            attributes.get("region")
        } else {
            None
        };
        let groups = terms.constraints.get(pool);
        if !terms.gpus && !agent.allocatable.get("gpus").is_zero() {
            Err("has GPUs, and the framework lacks the capability GPU_RESOURCES")
        } else if terms.region.is_some() && region.is_some() && region != terms.region.as_ref() {
            Err("is in another region, and the framework lacks the capability REGION_AWARE")
        } else if groups.is_some_and(|all| !all.iter().any(|group| group.iter().all(meets))) {
            Err("meets none of the framework's offer constraints")
        } else {
            Ok(())
        }
    }
}

impl OfferDemand {
    fn parse(demand: Demand, mesos: Option<&Value>, connection: Option<&Connection>) -> Self {
        let is_region_aware = mesos.is_none_or(|info| has_capability(info, REGION_CAPABILITY));
        let region = if is_region_aware {
            None
        } else {
            connection.and_then(|connection| connection.region.clone())
        };
        let constraints = demand.constraints.into_iter();
        let constraints =
            constraints.map(|constraint| (constraint.pool.as_str().into(), constraint.groups));
        let suppressed = demand.suppressed_pools.iter();
        let minimums = demand.pool_minimums.iter().map(|minimum| {
            let any_of = minimum.any_of.iter().map(exact_resources);
            (minimum.pool.as_str().into(), any_of.collect())
        });
        Self {
            suppressed: demand.suppressed,
            chooses_agents: demand.suppressed && demand.chooses_agents,
            suppressed_pools: suppressed.map(|pool| pool.as_str().into()).collect(),
            revived: demand.revived,
            tasks: demand.tasks.as_ref().map(DeclaredTasks::parse),
            requested: demand.requested.as_ref().map(DeclaredTasks::parse),
            requirements: OfferRequirements {
                minimum: exact_resources(&demand.minimum),
                pool_minimums: minimums.collect(),
                total: (!demand.total.is_empty()).then(|| exact_resources(&demand.total)),
                gpus: mesos.is_none_or(|info| has_capability(info, GPU_CAPABILITY)),
                revocable: mesos.is_some_and(|info| has_capability(info, "REVOCABLE_RESOURCES")),
                region,
                // The Mesos API cannot express an offer that another framework may accept.
                shared: demand.shared && mesos.is_none(),
                constraints: constraints.collect(),
            },
        }
    }

    /// Whether this demand may accept offers that `before` did not.
    #[must_use]
    pub(crate) fn is_wider_than(&self, before: &Self) -> bool {
        self.requirements != before.requirements
            || self.revived != before.revived
            || before.suppressed && !self.suppressed
            || !self.suppressed_pools.is_superset(&before.suppressed_pools)
    }
}

fn recorded_release(status: &kinds::FrameworkStatus) -> Option<ReleaseReason> {
    let mut conditions = status.conditions.iter();
    let released = conditions.find(|condition| condition.kind == SCHEDULER_RELEASED)?;
    match released.reason.as_deref()? {
        "Finished" => Some(ReleaseReason::Finished),
        "Stopped" => Some(ReleaseReason::Stopped),
        "Failed" => Some(ReleaseReason::Failed),
        _ => None,
    }
}

/// Whether a `FrameworkInfo` lists the capability.
fn has_capability(info: &Value, wanted: &str) -> bool {
    let capabilities = info["capabilities"].as_array().into_iter().flatten();
    let mut types = capabilities.map(|capability| &capability["type"]);
    types.any(|capability| capability == wanted)
}

impl Cacheable for CachedFramework {
    type Kind = kinds::Framework;

    fn parse(kind: kinds::Framework, _now: UnixMillis) -> Self {
        let spec = kind.spec;
        let status = kind.status.unwrap_or_default();
        let pool: ObjectName = spec.pool.as_str().into();
        let mut pools: Vec<ObjectName> = Vec::new();
        for further in spec
            .pools
            .iter()
            .map(|pool| ObjectName::from(pool.as_str()))
        {
            if further != pool && !pools.contains(&further) {
                pools.push(further);
            }
        }
        Self {
            key: ObjectKey::from_metadata(&kind.metadata),
            meta: CachedMeta::from_metadata(&kind.metadata),
            pool,
            pools,
            scheduler: spec.scheduler,
            policy: spec.policy,
            tolerations: spec.tolerations,
            offer_timeout: spec.offer_timeout,
            is_mesos: spec.mesos.is_some(),
            failover_teardown: spec.failover_teardown,
            task_ttl: spec.task_ttl_after_finished,
            failover_timeout: spec.failover_timeout.unwrap_or(Span::ZERO),
            demand: OfferDemand::parse(
                spec.demand.unwrap_or_default(),
                spec.mesos.as_ref(),
                status.connection.as_ref(),
            ),
            release: recorded_release(&status),
            status,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn framework(spec: &Value, status: &Value) -> CachedFramework {
        let mut object = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Framework",
            "metadata": { "name": "f", "namespace": "n" },
            "spec": { "pool": "a", "pools": ["b", "a", "b", "c"], "scheduler": "External" },
            "status": status,
        });
        for (field, value) in spec.as_object().unwrap() {
            object["spec"][field] = value.clone();
        }
        CachedFramework::parse(serde_json::from_value(object).unwrap(), UnixMillis::EPOCH)
    }

    fn open(framework: &CachedFramework) -> String {
        let pools: Vec<&str> = framework.unsuppressed_pools().map(|pool| &**pool).collect();
        pools.join(" ")
    }

    #[test]
    fn a_connected_framework_wants_offers_for_every_unsuppressed_pool() {
        let there = json!({ "stream": "s", "connected": true });
        let away = json!({ "stream": "s" });
        let ended = "2026-01-01T00:00:00.000000Z";
        for (spec, status, expected) in [
            (json!({}), json!({}), "a b c"),
            (json!({ "scheduler": "Builtin" }), json!({}), "a b c"),
            (json!({ "demand": { "suppressed": true } }), json!({}), ""),
            (
                json!({ "demand": { "suppressedPools": ["a", "c"] } }),
                json!({}),
                "b",
            ),
            (json!({ "mesos": {} }), json!({}), ""),
            (json!({ "mesos": {} }), json!({ "connection": away }), ""),
            (
                json!({ "mesos": {} }),
                json!({ "connection": there }),
                "a b c",
            ),
            (
                json!({ "mesos": {} }),
                json!({ "connection": there, "endedAt": ended }),
                "",
            ),
            (json!({}), json!({ "endedAt": ended }), ""),
        ] {
            assert_eq!(
                open(&framework(&spec, &status)),
                expected,
                "{spec} {status}"
            );
        }
    }

    #[test]
    fn agent_must_match_a_constraint_group_and_gpu_capability() {
        let agent = |gpus: &str, rack: &str| {
            let object = json!({
                "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": { "name": "n1" },
                "spec": { "attributes": { "rack": rack } },
                "status": { "capacity": { "cpus": "4", "gpus": gpus } },
            });
            CachedAgent::parse(serde_json::from_value(object).unwrap(), UnixMillis::EPOCH)
        };
        let rack =
            |value: &str| json!({ "attribute": "rack", "operator": "In", "values": [value] });
        let groups = json!([[rack("r1"), rack("r2")], [rack("r3")]]);
        let picky = json!({ "demand": { "constraints": [{ "pool": "b", "groups": groups }] } });
        let capable = json!({ "mesos": { "capabilities": [{ "type": GPU_CAPABILITY }] } });
        for (spec, pool, agent, expected) in [
            (json!({}), "a", agent("1", "r1"), true),
            (json!({ "mesos": {} }), "a", agent("1", "r1"), false),
            (json!({ "mesos": {} }), "a", agent("0", "r1"), true),
            (capable, "a", agent("1", "r1"), true),
            (picky.clone(), "a", agent("0", "r1"), true),
            (picky.clone(), "b", agent("0", "r1"), false),
            (picky, "b", agent("0", "r3"), true),
        ] {
            let framework = framework(&spec, &json!({}));
            assert_eq!(
                framework.check_agent(&agent, pool).is_ok(),
                expected,
                "{spec} {pool}"
            );
        }
    }
}
