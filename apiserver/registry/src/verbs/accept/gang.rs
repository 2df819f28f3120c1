//! Checks that a request launches all of a gang. The check runs after the last operation of a
//! transaction, so that a gang may start with the offers of several agents.

use std::collections::BTreeSet;

use manifests::kinds::{GROUP, GroupPlacement, PodGang, Task, TaskGroup, TaskSpec};
use manifests::lifecycle::TaskState;
use objects::keys;
use objects::status::{StatusCause, StatusError};

use crate::plugins::host_permissions::join_findings;
use crate::staged_txn::StagedTxn;

/// What a framework does to launch a whole gang.
const ADVICE: &str = "launch them in one accept, or in one transaction of several accepts";
use crate::write::LaunchedGang;

/// A task of a gang, after the request.
struct GangMemberState {
    name: String,
    state: TaskState,
    agent: Option<String>,
    /// The request has not changed it.
    is_earlier: bool,
}

impl LaunchedGang {
    /// Returns the gang of a task, if it has one.
    pub(super) fn of(namespace: &str, task: &TaskSpec) -> Option<Self> {
        let pods = pod_gang(task);
        Some(Self {
            namespace: namespace.to_owned(),
            name: pods.map(|own| &own.name).or(task.group.as_ref())?.clone(),
            pod_count: pods.map(|own| own.size as usize),
        })
    }

    /// Checks the gang's tasks as the request leaves them. They do not guard the write, because a
    /// running task's status changes all the time.
    ///
    /// # Errors
    /// 422 if the gang starts in part, or on several agents although it needs one.
    pub(crate) fn check(&self, staged: &StagedTxn, offer: &str) -> Result<(), StatusError> {
        let problem = match self.pod_count {
            Some(size) => self.pods_problem(staged, size),
            None => self.group_problem(staged),
        };
        problem.map_or(Ok(()), |text| {
            let cause = StatusCause::invalid_because("tasks", text);
            Err(StatusError::invalid(GROUP, "Offer", offer, vec![cause]))
        })
    }

    fn group_problem(&self, staged: &StagedTxn) -> Option<String> {
        let name = &self.name;
        let key = keys::object(GROUP, "taskgroups", Some(&self.namespace), name);
        let TaskGroup { spec, status, .. } = staged.peek(&key)?;
        let known = status.unwrap_or_default().members;
        let has_ended = |entry| {
            known
                .iter()
                .any(|own| own.name == entry && own.ended.is_some())
        };
        let entries = spec.tasks.iter().filter(|entry| !entry.spec.killed);
        let members = entries.filter_map(|entry| {
            let name = format!("{name}-{}", entry.name);
            let key = keys::object(GROUP, "tasks", Some(&self.namespace), &name);
            if staged.exists(&key) {
                return self.member(staged, &key);
            }
            // The controller has yet to create it.
            (!has_ended(&*entry.name)).then_some(GangMemberState {
                name,
                state: TaskState::Pending,
                agent: None,
                is_earlier: true,
            })
        });
        let members: Vec<_> = members.collect();
        let active = members.iter().filter(|own| own.state.is_active());
        let agents: BTreeSet<_> = active.map(|own| &own.agent).collect();
        if spec.placement == GroupPlacement::SameAgent && agents.len() > 1 {
            return Some(format!("the tasks of group {name} must run on one agent"));
        }
        let pending = members.iter().filter(|own| own.state == TaskState::Pending);
        let missing = join_findings(pending.map(|own| own.name.clone()))?;
        (!is_running(&members)).then(|| {
            format!("the tasks of group {name} start together, but {missing} would not; {ADVICE}")
        })
    }

    fn pods_problem(&self, staged: &StagedTxn, size: usize) -> Option<String> {
        let prefix = keys::object(GROUP, "tasks", Some(&self.namespace), "");
        let members = |with_earlier: bool| -> Vec<_> {
            let mut all = staged.keys(&prefix);
            all.retain(|key| with_earlier || staged.is_written(key));
            let members = all.iter().filter_map(|key| self.member(staged, key));
            let has_started =
                |own: &GangMemberState| own.state.is_active() || own.state == TaskState::Finished;
            members.filter(has_started).collect()
        };
        // Usually the request has them all, and the namespace's other tasks need not be decoded.
        if members(false).len() >= size {
            return None;
        }
        let (name, all) = (&self.name, members(true));
        (all.len() < size && !is_running(&all)).then(|| {
            let count = all.len();
            format!("the {size} Pods of gang {name} start together, not {count}; {ADVICE}")
        })
    }

    /// Reads a task. Returns `None` if it is of another gang, or is being stopped.
    fn member(&self, staged: &StagedTxn, key: &bytes::Bytes) -> Option<GangMemberState> {
        let task: Task = staged.peek(key)?;
        let is_stopping = task.spec.killed || task.metadata.deletion_timestamp.is_some();
        let is_own = Self::of(&self.namespace, &task.spec).as_ref() == Some(self);
        (is_own && !is_stopping).then(|| GangMemberState {
            name: task.metadata.name.unwrap_or_default(),
            state: task.status.unwrap_or_default().state,
            agent: task.spec.agent,
            is_earlier: !staged.is_written(key),
        })
    }
}

/// Returns true if the gang ran before the request. A task that has failed then restarts alone.
fn is_running(members: &[GangMemberState]) -> bool {
    members
        .iter()
        .any(|own| own.is_earlier && own.state.is_active())
}

fn pod_gang(task: &TaskSpec) -> Option<&PodGang> {
    task.pod.as_ref()?.gang.as_ref()
}
