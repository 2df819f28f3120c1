//! `FrameworkCache`: the watched objects of a framework, and the units that its pending tasks form.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use kube::ResourceExt;
use stoa_client::Reflector;
use stoa_manifests::accept::{GangId, GangMember, check_pending};
use stoa_manifests::kinds::{
    GroupPlacement, Offer, Reservation, Task, TaskGroup, TaskStatus, VolumeObject,
};

use crate::unit::GangColocation;
use crate::watched::WatchedObjects;
use crate::{AcceptRefusal, RefusalCause, TaskState, TaskUnit};

/// The objects by name.
#[derive(Debug, Default)]
pub(crate) struct FrameworkCache {
    /// Only those that are open.
    pub(crate) offers: Reflector<Offer, String>,
    pub(crate) tasks: Reflector<Arc<Task>, String>,
    pub(crate) groups: Reflector<TaskGroup, String>,
    pub(crate) reservations: Reflector<Reservation, String>,
    pub(crate) volumes: Reflector<VolumeObject, String>,
    pub(crate) watched: WatchedObjects,
}

impl FrameworkCache {
    pub(crate) fn is_synced(&self) -> bool {
        self.offers.is_synced()
            && self.tasks.is_synced()
            && self.groups.is_synced()
            && self.reservations.is_synced()
            && self.volumes.is_synced()
            && self.watched.is_synced()
    }

    /// Returns the units of the pending tasks, oldest first.
    pub(crate) fn pending(&self, now: Timestamp) -> Vec<TaskUnit> {
        let mut units = Vec::new();
        let mut gangs = BTreeMap::<GangId, Vec<&Arc<Task>>>::new();
        for task in self.tasks.records().values() {
            match GangId::of(&task.spec) {
                Some(gang) => gangs.entry(gang).or_default().push(task),
                None => units.extend(single_unit(task, now)),
            }
        }
        for (gang, tasks) in gangs {
            units.extend(self.gang_units(&gang, &tasks, now));
        }
        units.sort_by_key(|unit| Some(unit.tasks[0].status.as_ref()?.queued_at.as_ref()?.0));
        units
    }

    fn gang_units(&self, gang: &GangId, tasks: &[&Arc<Task>], now: Timestamp) -> Vec<TaskUnit> {
        let mut units: Vec<_> = tasks.iter().filter_map(|it| single_unit(it, now)).collect();
        if units.is_empty() {
            return units;
        }
        let members: Vec<_> = tasks
            .iter()
            .filter_map(|it| gang.member(it, true))
            .collect();
        let running = members.iter().find(|it| it.was_running());
        let group = self.group(gang);
        let colocation = group
            .filter(|it| it.spec.placement == GroupPlacement::SameAgent)
            .map(|_| GangColocation {
                gang: gang.clone(),
                agent: running.and_then(|it| it.agent.clone()),
            });
        if running.is_none() {
            units = vec![self.join(gang, units, members)];
        }
        for unit in &mut units {
            unit.colocation.clone_from(&colocation);
        }
        units
    }

    /// Joins the tasks with which a gang starts. Pods beyond its size follow once it runs.
    fn join(
        &self,
        gang: &GangId,
        mut singles: Vec<TaskUnit>,
        members: Vec<GangMember>,
    ) -> TaskUnit {
        if let Some(size) = gang.pod_count {
            let started = GangMember::started_count(&members);
            singles.sort_by_key(|unit| unit.blocked.is_some());
            singles.truncate(size.saturating_sub(started).max(1));
        }
        let blocked = singles.iter().find_map(|unit| unit.blocked.clone());
        let blocked = blocked.or_else(|| self.check_complete(gang, members).err());
        TaskUnit::of(
            singles.into_iter().flat_map(|it| it.tasks).collect(),
            blocked,
        )
    }

    /// Checks the gang as the launch of its pending tasks would leave it.
    fn check_complete(
        &self,
        gang: &GangId,
        mut members: Vec<GangMember>,
    ) -> Result<(), AcceptRefusal> {
        for member in members
            .iter_mut()
            .filter(|it| it.state == TaskState::Pending)
        {
            member.state = TaskState::Staging;
            member.agent = None;
            member.is_earlier = false;
        }
        if gang.pod_count.is_some() {
            return gang.check_pods(&members);
        }
        // The watch of groups may be behind, or the tasks were orphaned. The server knows which.
        let Some(group) = self.group(gang) else {
            return Ok(());
        };
        let by_name: BTreeMap<_, _> = members.iter().map(|it| (&*it.name, it)).collect();
        let exists = |name: &str| self.tasks.records().contains_key(name);
        gang.check_group(group, &exists, &|name| by_name.get(name).copied().cloned())
    }

    fn group(&self, gang: &GangId) -> Option<&TaskGroup> {
        if gang.pod_count.is_some() {
            return None;
        }
        self.groups.records().get(&gang.name)
    }
}

/// Returns `None` unless the task is pending.
fn single_unit(task: &Arc<Task>, now: Timestamp) -> Option<TaskUnit> {
    let new = TaskStatus::default();
    let status = task.status.as_ref().unwrap_or(&new);
    if status.state != TaskState::Pending {
        return None;
    }
    let is_deleting = task.metadata.deletion_timestamp.is_some();
    match check_pending(&task.name_any(), is_deleting, &task.spec, status, now) {
        Err(refusal) if refusal.cause == RefusalCause::TaskNotPending => None,
        checked => Some(TaskUnit::of(vec![Arc::clone(task)], checked.err())),
    }
}
