//! The tasks of an agent that have CSI volumes or GPUs. A plugin can attach only so many volumes to a host,
//! and a task may need particular cards.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::kinds::gpu::{GpuCard, GpuDemand, GpuHealth, can_serve};

use crate::model::{CachedTask, CsiClaim, TaskShape};

/// The shapes of such tasks, by uid. Copies of an account share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeviceUsers(Option<Arc<BTreeMap<String, Arc<TaskShape>>>>);

impl DeviceUsers {
    /// Returns a claim once for each task that uses it.
    pub(crate) fn claims(&self) -> impl Iterator<Item = &CsiClaim> {
        let shapes = self.0.iter().flat_map(|users| users.values());
        shapes.flat_map(|shape| shape.csi_claims())
    }

    /// Whether the agent will find cards for new tasks of these shapes, and for those of its tasks for which
    /// it has not reported any yet.
    pub(crate) fn has_cards_for(&self, cards: &[GpuCard], shapes: &[&TaskShape]) -> bool {
        let has_card = |uid: &str| {
            cards
                .iter()
                .any(|card| card.task_uid.as_deref() == Some(uid))
        };
        let users = self.0.iter().flat_map(|users| users.iter());
        let starting = users
            .filter(|(uid, _)| !has_card(uid))
            .map(|(_, shape)| &**shape);
        let demands = Vec::from_iter(
            starting
                .chain(shapes.iter().copied())
                .filter_map(TaskShape::gpus),
        );
        // The agent may still list a task that has ended.
        let is_free =
            |card: &GpuCard| !card.task_uid.as_ref().is_some_and(|uid| self.contains(uid));
        // If any card will do for all, the amounts decide.
        let do_amounts_decide = !demands.iter().copied().any(GpuDemand::is_selective)
            && cards.iter().all(|card| card.health != GpuHealth::Disabled);
        do_amounts_decide || can_serve(cards, is_free, &demands)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn contains(&self, uid: &str) -> bool {
        self.0.as_ref().is_some_and(|users| users.contains_key(uid))
    }

    pub(super) fn counts(task: &CachedTask) -> bool {
        task.shape.csi_claims().next().is_some() || task.shape.gpus().is_some()
    }

    pub(super) fn add(&mut self, task: &CachedTask) {
        if Self::counts(task) {
            let users = Arc::make_mut(self.0.get_or_insert_default());
            users.insert(task.meta.uid.clone(), Arc::clone(&task.shape));
        }
    }

    pub(super) fn remove(&mut self, uid: &str) {
        if let Some(users) = self.0.as_mut().filter(|users| users.contains_key(uid)) {
            Arc::make_mut(users).remove(uid);
        }
        self.0.take_if(|users| users.is_empty());
    }
}
