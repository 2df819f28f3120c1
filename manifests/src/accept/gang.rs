//! A request must launch all of a gang, unless the gang runs already.

use std::collections::BTreeSet;

use super::{AcceptRefusal, RefusalCause};
use crate::kinds::{GroupPlacement, Task, TaskGroup, TaskSpec};
use crate::lifecycle::TaskState;
use crate::pod_group::{self, GangPod};
use crate::workload::JOB_UID_LABEL;

/// What a framework does to launch a whole gang.
const ADVICE: &str = "launch them in one accept, or in one transaction of several accepts";

/// The most tasks that a message names.
const NAMES_MAX: usize = 8;

/// A TaskGroup or a gang of Pods, within a namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GangId {
    /// Its name.
    pub name: String,
    /// For a gang of Pods, its size.
    pub pod_count: Option<usize>,
}

/// A task of a gang, after the request.
#[derive(Clone, Debug)]
pub struct GangMember {
    /// The task's name.
    pub name: String,
    /// Its state.
    pub state: TaskState,
    /// Its agent.
    pub agent: Option<String>,
    /// The request has not changed it.
    pub is_earlier: bool,
    controller: Option<String>,
    queued_us: Option<i64>,
    finished_us: Option<i64>,
}

impl GangId {
    /// Returns the gang of a task, if it has one.
    #[must_use]
    pub fn of(task: &TaskSpec) -> Option<Self> {
        let pods = task.pod.as_ref().and_then(|pod| pod.gang.as_ref());
        Some(Self {
            name: pods.map(|own| &own.name).or(task.group.as_ref())?.clone(),
            pod_count: pods.map(|own| own.size as usize),
        })
    }

    /// Returns `None` if the task is of another gang, or is being stopped.
    #[must_use]
    pub fn member(&self, task: &Task, is_earlier: bool) -> Option<GangMember> {
        let is_stopping = task.spec.killed || task.metadata.deletion_timestamp.is_some();
        let status = task.status.as_ref();
        let job = || task.metadata.labels.as_ref()?.get(JOB_UID_LABEL).cloned();
        (Self::of(&task.spec).as_ref() == Some(self) && !is_stopping).then(|| GangMember {
            name: task.metadata.name.clone().unwrap_or_default(),
            state: status.map(|it| it.state).unwrap_or_default(),
            agent: task.spec.agent.clone(),
            is_earlier,
            controller: job().or_else(|| task.spec.pod.as_ref()?.replaced_by.clone()),
            queued_us: status.and_then(|it| Some(it.queued_at.as_ref()?.0.as_microsecond())),
            finished_us: status.and_then(|it| Some(it.finished_at.as_ref()?.0.as_microsecond())),
        })
    }

    /// Checks the tasks of a TaskGroup. `exists` and `member` look a task up by its name.
    ///
    /// # Errors
    /// It starts in part, or on several agents although it needs one.
    pub fn check_group(
        &self,
        group: &TaskGroup,
        exists: &dyn Fn(&str) -> bool,
        member: &dyn Fn(&str) -> Option<GangMember>,
    ) -> Result<(), AcceptRefusal> {
        let name = &self.name;
        let known = group.status.iter().flat_map(|status| &status.members);
        let ended: BTreeSet<_> = known
            .filter(|it| it.ended.is_some())
            .map(|it| &it.name)
            .collect();
        let entries = group.spec.tasks.iter().filter(|entry| !entry.spec.killed);
        let members = entries.filter_map(|entry| {
            let name = format!("{name}-{}", entry.name);
            if exists(&name) {
                return member(&name);
            }
            // The controller has yet to create it.
            (!ended.contains(&entry.name)).then_some(GangMember {
                name,
                state: TaskState::Pending,
                agent: None,
                is_earlier: true,
                controller: None,
                queued_us: None,
                finished_us: None,
            })
        });
        let members: Vec<_> = members.collect();
        let active = members.iter().filter(|own| own.state.is_active());
        let agents: BTreeSet<_> = active.map(|own| &own.agent).collect();
        if group.spec.placement == GroupPlacement::SameAgent && agents.len() > 1 {
            return Err(self.needs_one_agent());
        }
        let pending = members.iter().filter(|own| own.state == TaskState::Pending);
        let mut missing: Vec<_> = pending.map(|own| &*own.name).take(NAMES_MAX + 1).collect();
        if let Some(last) = missing.get_mut(NAMES_MAX) {
            *last = "and more";
        }
        if missing.is_empty() || members.iter().any(GangMember::was_running) {
            return Ok(());
        }
        Err(RefusalCause::IncompleteGang.because(format!(
            "the tasks of group {name} start together, but {} would not; {ADVICE}",
            missing.join(", ")
        )))
    }

    /// Returns the refusal of a group with the placement `SameAgent` that would use several.
    #[must_use]
    pub fn needs_one_agent(&self) -> AcceptRefusal {
        RefusalCause::IncompleteGang.because(format!(
            "the tasks of group {} must run on one agent",
            self.name
        ))
    }

    /// Checks the tasks of a gang of Pods.
    ///
    /// # Errors
    /// Too few of them start.
    pub fn check_pods(&self, members: &[GangMember]) -> Result<(), AcceptRefusal> {
        let size = self.pod_count.unwrap_or(0);
        let count = GangMember::started_count(members);
        if count >= size || members.iter().any(GangMember::was_running) {
            return Ok(());
        }
        Err(RefusalCause::IncompleteGang.because(format!(
            "the {size} Pods of gang {} start together, not {count}; {ADVICE}",
            self.name
        )))
    }
}

impl GangMember {
    /// Returns true if it ran before the request. A task of its gang that has failed then restarts alone.
    #[must_use]
    pub fn was_running(&self) -> bool {
        self.is_earlier && self.state.is_active()
    }

    /// Returns true if it runs or has succeeded.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.state.is_active() || self.state == TaskState::Finished
    }

    /// Returns how many of the members count towards the size of a gang of Pods.
    #[must_use]
    pub fn started_count(members: &[Self]) -> usize {
        let pods = members.iter().map(|it| GangPod {
            state: it.state,
            controller: it.controller.as_deref(),
            queued_us: it.queued_us.unwrap_or(i64::MAX),
            finished_us: it.finished_us,
        });
        pod_group::started_count(&Vec::from_iter(pods))
    }
}
