//! Where the runs of a task, or the Pods of a workload, have failed. Placement tries those agents last.

use std::collections::BTreeMap;

use foldhash::HashMap;
use manifests::duration::Span;
use manifests::lifecycle::TaskState;

use super::{ObjectCache, ObjectDelta};
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::time::UnixMillis;

/// How long a failure counts. It is longer than the default backoffs of Tasks and Jobs.
const REMEMBERED_FOR: Span = Span::from_mins(15);

/// The failures of one task or workload.
#[derive(Debug, Default)]
pub(crate) struct AgentFailures(BTreeMap<ObjectName, FailureCount>);

#[derive(Debug, Default)]
struct FailureCount {
    count: u32,
    until: UnixMillis,
}

/// The recent failures, by task or workload.
#[derive(Debug, Default)]
pub(super) struct FailureIndex {
    by_owner: HashMap<ObjectKey, AgentFailures>,
    next_expiry: UnixMillis,
}

impl AgentFailures {
    /// Returns the number of recent failures on the agent.
    pub(crate) fn on(&self, agent: &str, now: UnixMillis) -> u32 {
        let recent = self.0.get(agent).filter(|failures| now < failures.until);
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
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>, now: UnixMillis) {
        if self.next_expiry <= now {
            self.next_expiry = now + REMEMBERED_FOR;
            self.by_owner.retain(|_, AgentFailures(agents)| {
                agents.retain(|_, failures| now < failures.until);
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
            && (task.retry_at.is_some() || task.controller().is_some())
        {
            let agents = self.by_owner.entry(owner(task)).or_default();
            let failures = agents.0.entry(agent.clone()).or_default();
            failures.count = failures.count.saturating_add(1);
            failures.until = now + REMEMBERED_FOR;
        }
    }
}

fn owner(task: &CachedTask) -> ObjectKey {
    task.controller().unwrap_or_else(|| task.key.clone())
}
