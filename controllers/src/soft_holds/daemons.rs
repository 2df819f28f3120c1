//! `DaemonHolds`: keeps free on a group's new agent what the capacity plan has left for DaemonSets.
//! Their Pods are created only once the agent is ready, when waiting work is already in the queue.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::DaemonSet;
use stoa_manifests::duration::Span;
use stoa_manifests::feasibility::TaskRequirements;
use stoa_manifests::kinds::{AbilitySet, TaskSpec};
use stoa_manifests::resources::Resources;
use stoa_manifests::selector::node_label;
use stoa_manifests::sizes;

use crate::ledger::{Ledger, SoftHold, SoftHoldOwner};
use crate::model::{CachedAgent, ObjectKey, ObjectName, sum_scalars};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::time::UnixMillis;

/// How long the capacity is kept. A quota or a policy may reject a daemon's Pod forever.
const HOLD_DURATION: Span = Span::from_mins(1);

/// The agents that may lack daemons.
#[derive(Debug, Default)]
pub(crate) struct DaemonHolds(BTreeMap<ObjectName, AwaitedDaemons>);

#[derive(Debug)]
struct AwaitedDaemons {
    until: UnixMillis,
    /// The request of each workload. `None` until the first update.
    requests: Option<BTreeMap<ObjectKey, Resources>>,
}

impl DaemonHolds {
    /// Starts the hold of an agent that becomes ready, or loses a start-up taint.
    pub(crate) fn observe(&mut self, delta: &ObjectDelta<CachedAgent>, now: UnixMillis) {
        let [old, new] = [&delta.old, &delta.new].map(|agent| {
            let agent = agent
                .as_ref()
                .filter(|agent| agent.member.is_some() && agent.is_ready());
            agent.map(|agent| &agent.taints)
        });
        if new.is_some() && old != new {
            let awaited = AwaitedDaemons {
                until: now + HOLD_DURATION,
                requests: None,
            };
            self.0.insert(delta.latest().name.clone(), awaited);
        }
    }

    /// Makes each hold as large as the daemons that its agent still lacks. `binding` returns the tasks
    /// that are being bound to an agent.
    pub(crate) fn update(
        &mut self,
        cache: &ObjectCache,
        ledger: &mut Ledger,
        binding: impl Fn(&str) -> Vec<ObjectKey>,
        now: UnixMillis,
    ) {
        self.0.retain(|name, awaited| {
            if now >= awaited.until {
                ledger.set_soft_hold(name, &SoftHoldOwner::Daemons, None);
                return false;
            }

            let missing = cache.agents.get(name).map(|agent| {
                let requests = awaited
                    .requests
                    .get_or_insert_with(|| daemon_requests(cache, agent));
                let bound = binding(name)
                    .into_iter()
                    .filter_map(|key| cache.tasks.get(&key));
                let daemons = cache
                    .tasks_on(name)
                    .chain(bound)
                    .filter(|task| task.is_daemon());
                for workload in daemons.filter_map(|task| task.workload()) {
                    requests.remove(&workload);
                }
                sum_scalars(requests.values())
            });
            let hold = missing
                .filter(|missing| !missing.is_zero())
                .map(|resources| SoftHold::new(SoftHoldOwner::Daemons, "".into(), resources));
            let is_held = hold.is_some();
            ledger.set_soft_hold(name, &SoftHoldOwner::Daemons, hold);
            is_held
        });
    }

    /// Returns when the next hold ends.
    pub(crate) fn next_wake(&self) -> Option<UnixMillis> {
        self.0.values().map(|awaited| awaited.until).min()
    }
}

/// Returns what the Pod of each DaemonSet that selects the agent requests, by workload.
pub(crate) fn daemon_requests(
    cache: &ObjectCache,
    agent: &CachedAgent,
) -> BTreeMap<ObjectKey, Resources> {
    let sets = cache.daemon_sets.iter().filter(|set| !set.meta.deleting);
    let requests = sets.filter_map(|set| {
        let workload = set.key.sibling(&format!("DaemonSet/{}", set.key.name));
        Some((workload, daemon_request(&set.object, agent)?))
    });
    requests.collect()
}

/// Returns what the DaemonSet's Pod requests, if the agent gets one.
fn daemon_request(set: &DaemonSet, agent: &CachedAgent) -> Option<Resources> {
    let pod = set.spec.as_ref()?.template.spec.as_ref()?;
    let requirements = TaskRequirements {
        constraints: &[],
        abilities: AbilitySet::default(),
        is_bridged: false,
        affinity: pod.affinity.as_ref(),
        tolerations: [pod.tolerations.as_deref().unwrap_or_default(), &[], &[]],
        has_requests: true,
    };
    agent.properties().check(&requirements).ok()?;
    let mut selected = pod.node_selector.iter().flatten();
    if pod.node_name.is_some()
        || !selected
            .all(|(key, value)| node_label(&agent.name, &agent.attributes, key) == Some(value))
    {
        return None;
    }
    let containers = TaskSpec {
        init_containers: pod.init_containers.clone().unwrap_or_default(),
        containers: pod.containers.clone(),
        ..TaskSpec::default()
    };
    sizes::of_pod(&containers, pod.resources.as_ref(), pod.overhead.as_ref())
        .0
        .exact()
        .ok()
}
