//! Where the runs of a task, or the Pods of a workload, have failed. Placement tries those agents last.

use std::collections::BTreeMap;

use foldhash::HashMap;
use manifests::lifecycle::TaskState;

use super::{ObjectCache, ObjectDelta};
use crate::model::{CachedTask, ObjectKey, ObjectName};

/// How long a failure counts. It is longer than the default backoffs of Tasks and Jobs.
const MEMORY_MS: u64 = 900_000;

/// The failures of one task or workload.
#[derive(Debug, Default)]
pub(crate) struct AgentFailures(BTreeMap<ObjectName, FailureCount>);

#[derive(Debug, Default)]
struct FailureCount {
    count: u32,
    until_ms: u64,
}

/// The recent failures, by task or workload.
#[derive(Debug, Default)]
pub(super) struct FailureIndex {
    by_owner: HashMap<ObjectKey, AgentFailures>,
    next_expiry_ms: u64,
}

impl AgentFailures {
    /// Returns the number of recent failures on the agent.
    pub(crate) fn on(&self, agent: &str, now_ms: u64) -> u32 {
        let recent = self
            .0
            .get(agent)
            .filter(|failures| now_ms < failures.until_ms);
        recent.map_or(0, |failures| failures.count)
    }
}

impl ObjectCache {
    /// Returns where the task, or other Pods of its workload, have failed.
    pub(crate) fn failures_of(&self, task: &CachedTask) -> Option<&AgentFailures> {
        let all = Some(&self.failures.by_owner).filter(|all| !all.is_empty())?;
        all.get(&owner(task))
    }
}

impl FailureIndex {
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>, now_ms: u64) {
        if self.next_expiry_ms <= now_ms {
            self.next_expiry_ms = now_ms + MEMORY_MS;
            self.by_owner.retain(|_, AgentFailures(agents)| {
                agents.retain(|_, failures| now_ms < failures.until_ms);
                !agents.is_empty()
            });
        }
        let has_failed = |task: &&CachedTask| {
            matches!(task.state, TaskState::Failed | TaskState::Error) && !task.is_stopping()
        };
        let [old, new] =
            [&delta.old, &delta.new].map(|version| version.as_deref().filter(has_failed));
        if old.is_none()
            && let Some(task) = new
            && let Some(agent) = &task.agent
            && (task.retry_at_ms.is_some() || task.controller().is_some())
        {
            let agents = self.by_owner.entry(owner(task)).or_default();
            let failures = agents.0.entry(agent.clone()).or_default();
            failures.count = failures.count.saturating_add(1);
            failures.until_ms = now_ms + MEMORY_MS;
        }
    }
}

fn owner(task: &CachedTask) -> ObjectKey {
    task.controller().unwrap_or_else(|| task.key.clone())
}
