//! The replicas on hosts that have been given notice.
//!
//! Most workloads create a replica's successor at the notice, and the plan finds that in the queue. A
//! Deployment with the strategy `Recreate` does not, so the plan places the replica itself. The cache
//! has no Deployments, and the two cases differ only in whether a successor exists.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::duration::Span;

use super::demand::work_on_ending_hosts;
use crate::model::{CachedTask, ObjectKey};
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;

/// A successor may seem this much older than the notice: both times have whole seconds, and may come
/// from the clocks of different servers.
const SUCCESSOR_MARGIN: Span = Span::from_secs(3);

/// The replicas that have yet to be evicted from the hosts that have been given notice.
#[derive(Debug, Default)]
pub(super) struct EndingReplicas<'a> {
    pub(super) with_successor: Vec<&'a Arc<CachedTask>>,
    pub(super) without_successor: Vec<&'a Arc<CachedTask>>,
}

impl<'a> EndingReplicas<'a> {
    /// A successor is a replica on no ending host that was created since the notice.
    pub(super) fn of(cache: &'a ObjectCache) -> Self {
        let all = work_on_ending_hosts(cache).filter(|task| task.is_replica());
        let all: Vec<_> = all.collect();
        let mut lacking: BTreeMap<Option<ObjectKey>, UnixMillis> = BTreeMap::new();
        for task in &all {
            let Some(from) = successors_from(cache, task) else {
                continue;
            };
            let first = lacking.entry(task.workload()).or_insert(from);
            *first = from.min(*first);
        }
        for task in cache.tasks.iter() {
            if lacking.is_empty() {
                break;
            }
            let is_new = |at: &UnixMillis| *at <= task.meta.created_at;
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
        Self {
            with_successor,
            without_successor,
        }
    }
}

/// Returns the earliest creation time that a successor of this replica can have.
fn successors_from(cache: &ObjectCache, replica: &CachedTask) -> Option<UnixMillis> {
    let agent = cache.agents.get(replica.agent.as_ref()?)?;
    Some(agent.noticed_at()?.saturating_sub(SUCCESSOR_MARGIN))
}

/// Whether the task waits, or runs on a host that has no notice.
fn stays(cache: &ObjectCache, task: &CachedTask) -> bool {
    let agent = task.agent.as_ref().and_then(|name| cache.agents.get(name));
    !task.state.is_terminal()
        && !task.is_stopping()
        && agent.is_none_or(|agent| agent.ends_at().is_none())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::object_cache::{ListWatchEvent, WatchedEvent};
    use crate::txn::format_time;

    fn replica(name: &str, agent: &str, created_ms: u64) -> Value {
        let created = format_time(UnixMillis::from_ms(created_ms));
        let pod = json!({"uid": name, "restartPolicy": "Always", "replacedBy": "Deployment/web"});
        json!({
            "metadata": {"namespace": "n", "name": name, "uid": name, "creationTimestamp": created},
            "spec": {"framework": "f", "agent": agent, "pod": pod},
            "status": {"state": "Running"},
        })
    }

    #[test]
    fn only_a_replica_that_is_newer_than_the_notice_is_a_successor() {
        let noticed_at = "1970-01-01T00:00:40Z";
        for (created_ms, lacking) in [(20_000, 1), (40_000, 0)] {
            let host = json!({"endsAt": "1970-01-01T01:00:00Z", "noticedAt": noticed_at});
            let agent = json!({
                "metadata": {"name": "ending", "uid": "ending"},
                "spec": {"group": {"name": "g"}},
                "status": {"phase": "Ready", "provisioning": host},
            });
            let mut cache = ObjectCache::default();
            for (plural, object) in [
                ("agents", agent),
                ("tasks", replica("a", "ending", 10_000)),
                ("tasks", replica("b", "other", created_ms)),
            ] {
                let event = WatchedEvent::read(plural, ListWatchEvent::Item(Box::new(&object)));
                cache.apply(event.unwrap().unwrap(), UnixMillis::from_ms(60_000));
            }
            let replicas = EndingReplicas::of(&cache);
            assert_eq!(replicas.without_successor.len(), lacking, "{created_ms}");
        }
    }
}
