//! `CachedFramework`: a framework's scheduler, its pools, and the offers it wants.

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::{self, Connection, Constraint, Demand, QueuePolicy, Scheduler};
use manifests::resources::Resources;
use serde_json::Value;

use super::from::{exact_resources, key, meta};
use super::{Cacheable, CachedAgent, CachedMeta, HasMeta, ObjectKey, ObjectName};

/// The Mesos capability that a framework needs to receive offers from agents with GPUs.
const GPU_CAPABILITY: &str = "GPU_RESOURCES";

/// The Mesos capability that a framework needs to receive offers from other regions than its
/// server's.
const REGION_CAPABILITY: &str = "REGION_AWARE";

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
    pub offer_timeout_ms: Option<u64>,
    /// Whether the framework uses the Mesos API. If so, it receives offers only while its scheduler
    /// is connected.
    pub is_mesos: bool,
    /// Mesos failover timeout: how long the framework's tasks survive after its scheduler
    /// disconnects.
    pub failover_ms: u64,
    /// The offers that an external framework wants.
    pub demand: OfferDemand,
    /// Status as stored.
    pub status: kinds::FrameworkStatus,
}

/// The offers that an external framework wants (`spec.demand`).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OfferDemand {
    /// All offers are suppressed.
    pub suppressed: bool,
    /// Pools for which offers are suppressed.
    pub suppressed_pools: BTreeSet<ObjectName>,
    /// Incremented whenever the framework revives offers.
    pub revived: i64,
    /// Requirements that each offer must meet.
    pub requirements: OfferRequirements,
}

/// Requirements that offers must meet. A change makes the outstanding offers obsolete.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OfferRequirements {
    /// Minimum size of an offer.
    pub minimum: Resources,
    /// Cap on the sum of outstanding offers, if any.
    pub total: Option<Resources>,
    /// Whether agents with GPUs may be offered.
    pub gpus: bool,
    /// If set, agents of other regions may not be offered.
    pub region: Option<String>,
    /// Whether offers may be shared with other frameworks that opt in.
    pub shared: bool,
    /// Constraint groups by pool. An agent must satisfy all constraints of at least one group.
    /// Pools without an entry accept any agent.
    pub constraints: BTreeMap<ObjectName, Vec<Vec<Constraint>>>,
}

impl CachedFramework {
    /// Returns the framework's pools, the default pool first.
    pub(crate) fn all_pools(&self) -> impl Iterator<Item = &ObjectName> {
        std::iter::once(&self.pool).chain(&self.pools)
    }

    /// Returns the pools for which the framework currently wants offers.
    pub(crate) fn unsuppressed_pools(&self) -> impl Iterator<Item = &ObjectName> {
        let listens = self.can_receive_offers() && !self.demand.suppressed;
        let pools = self.all_pools().filter(move |_| listens);
        pools.filter(|pool| !self.demand.suppressed_pools.contains(*pool))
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

    /// Whether the framework accepts offers from this agent for this pool.
    #[must_use]
    pub(crate) fn accepts_agent(&self, agent: &CachedAgent, pool: &ObjectName) -> bool {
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
        let own = &agent.offered_attributes;
        let region = own.get("region").filter(|_| own.contains_key("zone"));
        let groups = terms.constraints.get(pool);
        (terms.gpus || agent.allocatable.get("gpus").is_zero())
            && (terms.region.is_none() || region.is_none() || region == terms.region.as_ref())
            && groups.is_none_or(|groups| groups.iter().any(|group| group.iter().all(meets)))
    }
}

impl OfferDemand {
    fn parse(demand: Demand, mesos: Option<&Value>, connection: Option<&Connection>) -> Self {
        let is_region_aware = mesos.is_none_or(|info| has_capability(info, REGION_CAPABILITY));
        let local = connection.filter(|_| !is_region_aware);
        let constraints = demand.constraints.into_iter();
        let constraints = constraints.map(|one| (one.pool.as_str().into(), one.groups));
        let suppressed = demand.suppressed_pools.iter();
        Self {
            suppressed: demand.suppressed,
            suppressed_pools: suppressed.map(|pool| pool.as_str().into()).collect(),
            revived: demand.revived,
            requirements: OfferRequirements {
                minimum: exact_resources(&demand.minimum),
                total: (!demand.total.is_empty()).then(|| exact_resources(&demand.total)),
                gpus: mesos.is_none_or(|info| has_capability(info, GPU_CAPABILITY)),
                region: local.and_then(|connection| connection.region.clone()),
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

/// Whether a `FrameworkInfo` lists the capability.
fn has_capability(info: &Value, wanted: &str) -> bool {
    let capabilities = info["capabilities"].as_array().into_iter().flatten();
    let mut types = capabilities.map(|capability| &capability["type"]);
    types.any(|capability| capability == wanted)
}

impl HasMeta for CachedFramework {
    type Key = ObjectKey;

    fn key(&self) -> &ObjectKey {
        &self.key
    }

    fn meta(&self) -> &CachedMeta {
        &self.meta
    }
}

impl Cacheable for CachedFramework {
    type Kind = kinds::Framework;

    fn parse(kind: kinds::Framework, _now_ms: u64) -> Self {
        let (spec, status) = (kind.spec, kind.status.unwrap_or_default());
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
            key: key(&kind.metadata),
            meta: meta(&kind.metadata),
            pool,
            pools,
            scheduler: spec.scheduler,
            policy: spec.policy,
            offer_timeout_ms: spec.offer_timeout.map(manifests::duration::Span::ms),
            is_mesos: spec.mesos.is_some(),
            failover_ms: spec
                .failover_timeout
                .map_or(0, manifests::duration::Span::ms),
            demand: OfferDemand::parse(
                spec.demand.unwrap_or_default(),
                spec.mesos.as_ref(),
                status.connection.as_ref(),
            ),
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
        CachedFramework::parse(serde_json::from_value(object).unwrap(), 0)
    }

    fn open(framework: &CachedFramework) -> String {
        let pools: Vec<&str> = framework.unsuppressed_pools().map(|pool| &**pool).collect();
        pools.join(" ")
    }

    #[test]
    fn a_connected_framework_wants_offers_for_every_unsuppressed_pool() {
        let (there, away) = (
            json!({ "stream": "s", "connected": true }),
            json!({ "stream": "s" }),
        );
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
            CachedAgent::parse(serde_json::from_value(object).unwrap(), 0)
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
                framework.accepts_agent(&agent, &pool.into()),
                expected,
                "{spec} {pool}"
            );
        }
    }
}
