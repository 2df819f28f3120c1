//! Keeps the cgroup limits of each executor in step with its tasks.

use stoa_runtime::{CgroupLimits, RunId};

use super::{Event, ExecutorManager};
use crate::executor::context::Effect;
use crate::executor::limits::ResourceShare;
use crate::executor::object::MesosTaskKey;

impl ExecutorManager {
    /// Returns the executors whose limits an event may change.
    pub(super) fn affected_executors(&self, event: &Event) -> Vec<MesosTaskKey> {
        match event {
            Event::Observed(object) | Event::Deleted(object) => {
                vec![object.executor_key().unwrap_or_else(|| object.key())]
            }
            Event::Synced(all) => {
                let listed = all.iter().filter(|object| object.executor_info().is_some());
                let listed = listed.map(|object| object.key());
                listed.chain(self.limits.keys().cloned()).collect()
            }
            Event::Call { .. }
            | Event::StreamClosed(_)
            | Event::ResultSyncEnded(_)
            | Event::WriteResponses(_)
            | Event::Tick => Vec::new(),
        }
    }

    /// Returns the effects that bring the limits of these executors up to date.
    pub(super) fn resize(&mut self, keys: Vec<MesosTaskKey>) -> Vec<Effect> {
        let mut effects = Vec::new();
        for key in keys {
            let wanted = self.wanted_limits(&key);
            let before = self.limits.remove(&key);
            if let Some((run, _)) = &before
                && wanted.as_ref().is_none_or(|(now, _)| now != run)
            {
                effects.push(Effect::Resize(run.clone(), None));
            }
            if wanted != before
                && let Some((run, limits)) = wanted.clone()
            {
                effects.push(Effect::Resize(run, Some(limits)));
            }
            self.limits.extend(wanted.map(|wanted| (key, wanted)));
        }
        effects
    }

    /// Returns `None` if the executor has ended, or if its first task has not arrived yet. The
    /// executor's start waits for its first limits.
    fn wanted_limits(&self, key: &MesosTaskKey) -> Option<(RunId, CgroupLimits)> {
        let instance = self.executors.get(key)?;
        let object = instance.object().filter(|own| !own.state().is_terminal())?;
        if instance.executor_tasks.is_empty() && !object.has_started() {
            return None;
        }
        let tasks = instance.executor_tasks.values();
        let active = tasks.filter(|task| !task.object.state().is_terminal());
        let limits = ResourceShare::new(object).with_tasks(active.map(|task| task.share));
        Some((object.run.clone(), limits))
    }
}
