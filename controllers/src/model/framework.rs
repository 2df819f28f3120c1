//! `Framework`: who schedules, for which pools, and of which agents it wants offers.

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::{self, Connection, Constraint, Demand, QueuePolicy, Scheduler};
use manifests::resources::Resources;
use serde_json::Value;

use super::from::{exact, key, meta};
use super::{Agent, Kept, Key, Meta, Name, Object};

/// The capability without which Mesos keeps a framework off machines with GPUs.
const GPUS: &str = "GPU_RESOURCES";

/// A parsed Framework.
#[derive(Clone, Debug, PartialEq)]
pub struct Framework {
    /// Name.
    pub key: Key,
    /// Common part.
    pub meta: Meta,
    /// The pool that is charged unless a task names another.
    pub pool: Name,
    /// Further pools.
    pub pools: Vec<Name>,
    /// Who schedules.
    pub scheduler: Scheduler,
    /// The order of its tasks, if it is not its pool's.
    pub policy: Option<QueuePolicy>,
    /// How long its offers stand; `None`: the cluster's default.
    pub offer_timeout_ms: Option<u64>,
    /// Speaks Mesos's API: offers are for a scheduler that is connected.
    pub speaks_mesos: bool,
    /// How long its tasks outlive a scheduler that went away, if it speaks Mesos's API.
    pub failover_ms: u64,
    /// What an external one wants.
    pub appetite: Appetite,
    /// Status as stored.
    pub status: kinds::FrameworkStatus,
}

/// What an external framework wants to be offered.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Appetite {
    /// Nothing at all for now.
    pub suppressed: bool,
    /// Nothing for these pools.
    pub suppressed_pools: BTreeSet<Name>,
    /// Grows whenever the framework asks anew for what it declined.
    pub revived: i64,
    /// What an offer has to be like.
    pub terms: Terms,
}

/// What an offer has to be like. When it changes, what stands was made for other terms.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Terms {
    /// Not worth less than this.
    pub minimum: Resources,
    /// Outstanding offers never exceed this; `None`: no bound.
    pub total: Option<Resources>,
    /// Of agents with GPUs too.
    pub gpus: bool,
    /// Shared with other frameworks that say so.
    pub shared: bool,
    /// By pool, groups of constraints: an agent has to meet one group. Other pools want any agent.
    pub constraints: BTreeMap<Name, Vec<Vec<Constraint>>>,
}

impl Framework {
    /// The pools it works for, the first one first.
    pub fn all_pools(&self) -> impl Iterator<Item = &Name> {
        std::iter::once(&self.pool).chain(&self.pools)
    }

    /// The pools for which it wants offers now.
    pub fn open_pools(&self) -> impl Iterator<Item = &Name> {
        let listens = self.listens() && !self.appetite.suppressed;
        let pools = self.all_pools().filter(move |_| listens);
        pools.filter(|pool| !self.appetite.suppressed_pools.contains(*pool))
    }

    /// True unless it is over, or nobody is there who could answer an offer.
    #[must_use]
    pub fn listens(&self) -> bool {
        let connected = |connection: &Connection| connection.connected;
        !self.has_ended()
            && (!self.speaks_mesos || self.status.connection.as_ref().is_some_and(connected))
    }

    /// True once it is over for good.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.status.ended_at.is_some()
    }

    /// The stream over which it hears of offers.
    #[must_use]
    pub fn stream(&self) -> Option<&str> {
        let connection = self.status.connection.as_ref();
        connection.map(|connection| &*connection.stream)
    }

    /// Whether it wants offers of this agent for this pool.
    #[must_use]
    pub fn fancies(&self, agent: &Agent, pool: &Name) -> bool {
        let terms = &self.appetite.terms;
        let meets = |c: &Constraint| c.holds(&agent.name, &agent.attributes);
        let groups = terms.constraints.get(pool);
        (terms.gpus || agent.allocatable.get("gpus").is_zero())
            && groups.is_none_or(|groups| groups.iter().any(|group| group.iter().all(meets)))
    }
}

impl Appetite {
    fn parse(demand: Demand, mesos: Option<&Value>) -> Self {
        let constraints = demand.constraints.into_iter();
        let constraints = constraints.map(|one| (one.pool.as_str().into(), one.groups));
        let suppressed = demand.suppressed_pools.iter();
        Self {
            suppressed: demand.suppressed,
            suppressed_pools: suppressed.map(|pool| pool.as_str().into()).collect(),
            revived: demand.revived,
            terms: Terms {
                minimum: exact(&demand.minimum),
                total: (!demand.total.is_empty()).then(|| exact(&demand.total)),
                gpus: mesos.is_none_or(|info| is_capable(info, GPUS)),
                // Mesos's API has no word for an offer that another framework may take.
                shared: demand.shared && mesos.is_none(),
                constraints: constraints.collect(),
            },
        }
    }

    /// Whether it asks for anything that it did not ask for `before`.
    #[must_use]
    pub fn asks_more_than(&self, before: &Self) -> bool {
        self.terms != before.terms
            || self.revived != before.revived
            || before.suppressed && !self.suppressed
            || !self.suppressed_pools.is_superset(&before.suppressed_pools)
    }
}

/// Whether a `FrameworkInfo` names the capability.
fn is_capable(info: &Value, wanted: &str) -> bool {
    let capabilities = info["capabilities"].as_array().into_iter().flatten();
    let mut types = capabilities.map(|capability| &capability["type"]);
    types.any(|capability| capability == wanted)
}

impl Object for Framework {
    type Key = Key;

    fn key(&self) -> &Key {
        &self.key
    }

    fn meta(&self) -> &Meta {
        &self.meta
    }
}

impl Kept for Framework {
    type Kind = kinds::Framework;

    fn parse(kind: kinds::Framework, _now_ms: u64) -> Self {
        let spec = kind.spec;
        let pool: Name = spec.pool.as_str().into();
        let mut pools: Vec<Name> = Vec::new();
        for further in spec.pools.iter().map(|pool| Name::from(pool.as_str())) {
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
            speaks_mesos: spec.mesos.is_some(),
            failover_ms: spec
                .failover_timeout
                .map_or(0, manifests::duration::Span::ms),
            appetite: Appetite::parse(spec.demand.unwrap_or_default(), spec.mesos.as_ref()),
            status: kind.status.unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn framework(spec: &Value, status: &Value) -> Framework {
        let mut object = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Framework",
            "metadata": { "name": "f", "namespace": "n" },
            "spec": { "pool": "a", "pools": ["b", "a", "b", "c"], "scheduler": "External" },
            "status": status,
        });
        for (field, value) in spec.as_object().unwrap() {
            object["spec"][field] = value.clone();
        }
        Framework::parse(serde_json::from_value(object).unwrap(), 0)
    }

    fn open(framework: &Framework) -> String {
        let pools: Vec<&str> = framework.open_pools().map(|pool| &**pool).collect();
        pools.join(" ")
    }

    #[test]
    fn offers_are_wanted_for_every_pool_that_is_not_suppressed_by_who_can_answer() {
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
    fn an_agent_has_to_meet_one_group_and_may_have_gpus_only_for_those_who_can_use_them() {
        let agent = |gpus: &str, rack: &str| {
            let object = json!({
                "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": { "name": "n1" },
                "spec": { "attributes": { "rack": rack } },
                "status": { "capacity": { "cpus": "4", "gpus": gpus } },
            });
            Agent::parse(serde_json::from_value(object).unwrap(), 0)
        };
        let rack =
            |value: &str| json!({ "attribute": "rack", "operator": "In", "values": [value] });
        let groups = json!([[rack("r1"), rack("r2")], [rack("r3")]]);
        let picky = json!({ "demand": { "constraints": [{ "pool": "b", "groups": groups }] } });
        let capable = json!({ "mesos": { "capabilities": [{ "type": GPUS }] } });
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
                framework.fancies(&agent, &pool.into()),
                expected,
                "{spec} {pool}"
            );
        }
    }
}
