//! Where the runs of a task, or the Pods of a workload, have failed, and which hosts lack a submitter's
//! account. Placement tries those agents last.

use std::collections::BTreeMap;

use foldhash::HashMap;
use stoa_manifests::duration::Span;
use stoa_manifests::lifecycle::TaskState;

use super::{ObjectCache, ObjectDelta};
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::time::UnixMillis;

/// How long a failure counts. It is longer than the default backoffs of Tasks and Jobs.
const REMEMBERED_FOR: Span = Span::from_mins(15);

/// The failures of one task, workload or submitter.
#[derive(Debug, Default)]
pub(crate) struct AgentFailures(BTreeMap<ObjectName, FailureCount>);

#[derive(Debug, Default)]
struct FailureCount {
    count: u32,
    until: UnixMillis,
}

/// The failures that count for one task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TaskFailures<'a> {
    of_owner: Option<&'a AgentFailures>,
    of_account: Option<&'a AgentFailures>,
    /// The task's namespace, while work has failed to start on some agent.
    pub(crate) namespace: Option<&'a ObjectName>,
}

/// The recent failures, by task or workload.
#[derive(Debug, Default)]
pub(super) struct FailureIndex {
    by_owner: HashMap<ObjectKey, AgentFailures>,
    /// The failures for a missing account, by namespace and account. With the namespace in the key, no
    /// tenant can steer the work of another.
    by_account: HashMap<ObjectKey, AgentFailures>,
    next_expiry: UnixMillis,
}

impl AgentFailures {
    /// Returns the number of recent failures on the agent.
    fn on(&self, agent: &str, now: UnixMillis) -> u32 {
        let recent = self.0.get(agent).filter(|failures| now < failures.until);
        recent.map_or(0, |failures| failures.count)
    }

    fn add(&mut self, agent: &ObjectName, now: UnixMillis) {
        let failures = self.0.entry(agent.clone()).or_default();
        failures.count = failures.count.saturating_add(1);
        failures.until = now + REMEMBERED_FOR;
    }
}

impl TaskFailures<'_> {
    /// Returns the number of recent failures of the task or its workload on the agent.
    pub(crate) fn on(&self, agent: &str, now: UnixMillis) -> u32 {
        self.of_owner.map_or(0, |failures| failures.on(agent, now))
    }

    /// Whether a run has recently failed on the agent because it lacks the account of the task's submitter.
    pub(crate) fn lacks_account(&self, agent: &str, now: UnixMillis) -> bool {
        self.of_account
            .is_some_and(|failures| failures.on(agent, now) > 0)
    }

    /// Returns a value that is equal for the tasks that share their failures.
    pub(crate) fn id(&self) -> ([Option<*const AgentFailures>; 2], Option<ObjectName>) {
        let own = [self.of_owner, self.of_account].map(|failures| failures.map(std::ptr::from_ref));
        (own, self.namespace.cloned())
    }
}

impl ObjectCache {
    /// Returns where the task, or other Pods of its workload, have failed, and where its account is missing.
    pub(crate) fn failures_of<'a>(&'a self, task: &'a CachedTask) -> Option<TaskFailures<'a>> {
        let by_owner = Some(&self.failures.by_owner).filter(|all| !all.is_empty());
        let of_owner = by_owner.and_then(|all| all.get(&owner(task)));
        let of_account = task
            .host_account
            .as_ref()
            .and_then(|account| self.failures.by_account.get(&task.key.sibling(account)));
        let has_suspects = self.start_failures.agents().next().is_some();
        (of_owner.is_some() || of_account.is_some() || has_suspects).then_some(TaskFailures {
            of_owner,
            of_account,
            namespace: has_suspects.then_some(&task.key.namespace),
        })
    }
}

impl FailureIndex {
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>, now: UnixMillis) {
        if self.next_expiry <= now {
            self.next_expiry = now + REMEMBERED_FOR;
            for index in [&mut self.by_owner, &mut self.by_account] {
                index.retain(|_, AgentFailures(agents)| {
                    agents.retain(|_, failures| now < failures.until);
                    !agents.is_empty()
                });
            }
        }
        let has_failed = |task: &&CachedTask| {
            let states = [TaskState::Failed, TaskState::Error, TaskState::Dropped];
            states.contains(&task.state) && !task.is_stopping()
        };
        let [old, new] =
            [&delta.old, &delta.new].map(|version| version.as_deref().filter(has_failed));
        if old.is_none()
            && let Some(task) = new
            && let Some(agent) = &task.agent
        {
            if task.retry_at.is_some() || task.controller().is_some() {
                self.by_owner
                    .entry(owner(task))
                    .or_default()
                    .add(agent, now);
            }
            if let Some(account) = &task.missing_account {
                let key = task.key.sibling(account);
                self.by_account.entry(key).or_default().add(agent, now);
            }
        }
    }
}

fn owner(task: &CachedTask) -> ObjectKey {
    task.controller().unwrap_or_else(|| task.key.clone())
}
