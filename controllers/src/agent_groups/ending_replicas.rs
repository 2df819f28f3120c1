//! The replicas on hosts that have been given notice.
//!
//! Most workloads create a replica's successor at the notice, and the plan finds that in the queue. A
//! Deployment with the strategy `Recreate` does not, so the plan places the replica itself. The cache
//! has no Deployments, and the two cases differ only in whether a successor exists.

use std::collections::BTreeMap;
use std::sync::Arc;

use manifests::duration::Span;

use super::demand::work_on_ending_hosts;
use crate::model::{CachedAgent, CachedTask, ObjectKey, ObjectName};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::time::UnixMillis;

/// A successor may seem this much older than the notice: a creation time has whole seconds, and the
/// watch of agents may lag.
const SUCCESSOR_MARGIN: Span = Span::from_secs(3);

/// When this leader saw the notice of each host arrive.
#[derive(Debug, Default)]
pub(super) struct HostNotices(BTreeMap<ObjectName, UnixMillis>);

/// The replicas that have yet to be evicted from the hosts that have been given notice.
#[derive(Debug, Default)]
pub(super) struct EndingReplicas<'a> {
    pub(super) with_successor: Vec<&'a Arc<CachedTask>>,
    pub(super) without_successor: Vec<&'a Arc<CachedTask>>,
}

impl HostNotices {
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedAgent>, now: UnixMillis) {
        let name = &delta.latest().name;
        if delta
            .new
            .as_ref()
            .is_none_or(|agent| agent.ends_at().is_none())
        {
            self.0.remove(name);
        } else if delta
            .old
            .as_ref()
            .is_some_and(|agent| agent.ends_at().is_none())
        {
            self.0.insert(name.clone(), now);
        }
    }

    /// A successor is a replica on no ending host that was created since the notice. If an earlier
    /// leader saw the notice, any such replica may be one, and no host is started in vain.
    pub(super) fn replicas<'a>(&self, cache: &'a ObjectCache) -> EndingReplicas<'a> {
        let all = work_on_ending_hosts(cache).filter(|task| task.is_replica());
        let all: Vec<_> = all.collect();
        let mut lacking: BTreeMap<Option<ObjectKey>, UnixMillis> = BTreeMap::new();
        for task in &all {
            let noticed = task.agent.as_ref().and_then(|agent| self.0.get(agent));
            let noticed_at = noticed.copied().unwrap_or_default();
            let first = lacking.entry(task.workload()).or_insert(noticed_at);
            *first = noticed_at.min(*first);
        }
        for task in cache.tasks.iter() {
            if lacking.is_empty() {
                break;
            }
            let is_new = |at: &UnixMillis| *at <= task.meta.created_at + SUCCESSOR_MARGIN;
            if task.is_replica()
                && lacking.get(&task.workload()).is_some_and(is_new)
                && stays(cache, task)
            {
                lacking.remove(&task.workload());
            }
        }
        let (without_successor, with_successor) = all
            .into_iter()
            .partition(|task| lacking.contains_key(&task.workload()));
        EndingReplicas {
            with_successor,
            without_successor,
        }
    }
}

/// Whether the task waits, or runs on a host that has no notice.
fn stays(cache: &ObjectCache, task: &CachedTask) -> bool {
    let agent = task.agent.as_ref().and_then(|name| cache.agents.get(name));
    !task.state.is_terminal()
        && !task.is_stopping()
        && agent.is_none_or(|agent| agent.ends_at().is_none())
}
