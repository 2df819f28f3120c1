//! `GangTopology`: the domains, such as racks or zones, that a gang's affinity to itself lets it use.
//!
//! The affinity alone would let the first member choose the domain, whether or not the others fit there.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use k8s_openapi::api::core::v1::PodAffinity;

use super::{ColocatedRequest, PackingSlot};
use crate::model::{CachedAgent, CachedTask, sum_scalars};
use crate::object_cache::ObjectCache;
use crate::select::{self, NamespaceLabels, TaskSelector};

/// The most preferred keys that are tried, such as host, rack and zone. Each costs a search.
const PREFERRED_KEYS_MAX: usize = 3;

/// The agents that have these values of these labels. Without labels, all agents.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TopologyDomain(Vec<(String, String)>);

/// The keys in which the agents of a gang agree.
#[derive(Debug, Default)]
pub(crate) struct GangTopology<'a> {
    /// The required keys, and then the preferred ones by descending weight.
    keys: Vec<&'a str>,
    required: usize,
    /// For each member, whether the keys apply to it. They may not apply to a launcher.
    is_confined: Vec<bool>,
}

impl TopologyDomain {
    /// Returns the agent's domain, or `None` if it lacks one of the keys.
    pub(crate) fn of(agent: &CachedAgent, keys: &[&str]) -> Option<Self> {
        let label = |key: &&str| Some(((*key).to_owned(), select::domain(agent, key)?.to_owned()));
        keys.iter().map(label).collect::<Option<_>>().map(Self)
    }

    /// Returns the domain to which the running members of its gang confine the task, if any.
    pub(crate) fn of_gang(cache: &ObjectCache, task: &CachedTask) -> Option<Self> {
        let mut members = cache.members_of(cache.gang_of(task)?);
        let mut terms = own_terms(task);
        terms.retain(|(weight, ..)| weight.is_none());
        let (.., selector) = terms.first()?;
        let running = members.find(|member| member.is_active() && selects(selector, member))?;
        let keys: Vec<_> = terms.iter().map(|(_, key, _)| *key).collect();
        Self::of(cache.agents.get(running.agent.as_ref()?)?, &keys)
    }

    /// Whether this domain is the other one, or a part of it.
    pub(crate) fn is_within(&self, other: &Self) -> bool {
        other.0.iter().all(|label| self.0.contains(label))
    }

    pub(crate) fn contains(&self, agent: &CachedAgent) -> bool {
        let mut labels = self.0.iter();
        labels.all(|(key, value)| select::domain(agent, key) == Some(value))
    }
}

/// Formats the domain as `zone a and rack r1`.
impl fmt::Display for TopologyDomain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels = self.0.iter().map(|(key, value)| format!("{key} {value}"));
        f.write_str(&labels.collect::<Vec<_>>().join(" and "))
    }
}

impl<'a> GangTopology<'a> {
    /// Returns `None` unless the members have an affinity to each other. Parts of a gang with
    /// different selectors may use different domains, so only the first selector counts.
    pub(crate) fn of(members: &[ColocatedRequest<'a>]) -> Option<Self> {
        if members.len() < 2 {
            return None;
        }
        let kinds = members.chunk_by(ColocatedRequest::is_like);
        let tasks = kinds.filter_map(|like| like.first()?.tasks.first().copied());
        let mut terms: Vec<_> = tasks.flat_map(|task| own_terms(task)).collect();
        terms.sort_by_key(|(weight, ..)| weight.map(Reverse));
        let (.., first) = terms.first()?;
        let mut topology = Self::default();
        for (weight, key, selector) in &terms {
            if selector == first && !topology.keys.contains(key) {
                topology.keys.push(key);
                topology.required += usize::from(weight.is_none());
            }
        }
        topology
            .keys
            .truncate(topology.required + PREFERRED_KEYS_MAX);
        let is_selected =
            |member: &ColocatedRequest<'_>| member.tasks.iter().any(|task| selects(first, task));
        topology.is_confined = members.iter().map(is_selected).collect();
        Some(topology)
    }

    /// Returns the keys in which the agents must agree.
    pub(crate) fn required_keys(&self) -> &[&'a str] {
        &self.keys[..self.required]
    }

    /// Returns the sets of keys to try: all, and then ever fewer of the preferred ones.
    pub(crate) fn levels(&self) -> impl Iterator<Item = &[&'a str]> {
        (self.required..=self.keys.len())
            .rev()
            .map(|count| &self.keys[..count])
    }

    /// Returns the members with requests that only the agents of the domain satisfy.
    pub(crate) fn confine<'m>(
        &self,
        members: &[ColocatedRequest<'m>],
        domain: TopologyDomain,
    ) -> Vec<ColocatedRequest<'m>> {
        let domain = Arc::new(domain);
        let mut members = members.to_vec();
        for (member, is_confined) in members.iter_mut().zip(&self.is_confined) {
            member.domain = is_confined.then(|| Arc::clone(&domain));
        }
        members
    }

    /// Returns the domains that have enough in total, each with the slots for the gang. Those of one
    /// level go tightest first, which leaves the large ones to large gangs.
    pub(crate) fn domains<'s>(
        &self,
        members: &[ColocatedRequest<'_>],
        slots: &[PackingSlot<'s>],
    ) -> impl Iterator<Item = (TopologyDomain, Vec<PackingSlot<'s>>)> {
        let confined = members.iter().zip(&self.is_confined).filter(|(_, is)| **is);
        let total = sum_scalars(confined.map(|(member, _)| &*member.resources));
        let domains = self.levels().flat_map(move |keys| {
            let mut by_domain: BTreeMap<_, Vec<&PackingSlot<'s>>> = BTreeMap::new();
            for slot in slots {
                if let Some(domain) = TopologyDomain::of(slot.agent, keys) {
                    by_domain.entry(domain).or_default().push(slot);
                }
            }
            let ranked = by_domain.into_iter().filter_map(|(domain, inside)| {
                let free = sum_scalars(inside.iter().map(|slot| &slot.free));
                let share = total.dominant_share(&free).map(|(_, share)| share);
                free.contains(&total)
                    .then_some((Reverse(share), domain, inside))
            });
            let mut ranked: Vec<_> = ranked.collect();
            ranked.sort_by_key(|(share, ..)| *share);
            ranked
        });
        domains.map(|(_, domain, inside)| {
            let mut usable: Vec<_> = inside.into_iter().cloned().collect();
            if self.is_confined.contains(&false) {
                let outside = slots.iter().filter(|slot| !domain.contains(slot.agent));
                usable.extend(outside.map(|slot| slot.closed_to(&self.is_confined)));
            }
            (domain, usable)
        })
    }
}

/// Returns the weight, the key and the selector of each affinity term that selects the task itself. A
/// required term has no weight.
fn own_terms(task: &CachedTask) -> Vec<(Option<i32>, &str, TaskSelector)> {
    let rules = task.shape.rules.as_ref();
    let Some(PodAffinity {
        required_during_scheduling_ignored_during_execution: required,
        preferred_during_scheduling_ignored_during_execution: preferred,
    }) = rules.and_then(|rules| rules.affinity.as_ref()?.pod_affinity.as_ref())
    else {
        return Vec::new();
    };
    let required = required.iter().flatten().map(|term| (None, term));
    let preferred = preferred.iter().flatten();
    let preferred = preferred.map(|weighted| (Some(weighted.weight), &weighted.pod_affinity_term));
    let terms = required.chain(preferred).filter_map(|(weight, term)| {
        let selector = TaskSelector::from_term(term, &task.key.namespace, &task.labels);
        selects(&selector, task).then_some((weight, &*term.topology_key, selector))
    });
    terms.collect()
}

fn selects(selector: &TaskSelector, task: &CachedTask) -> bool {
    selector.matches(&NamespaceLabels::new(), &task.key.namespace, &task.labels)
}
