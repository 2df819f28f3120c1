//! The Volumes and the Reservation that a task names, and that its scheduler may yet create with the launch.

use std::sync::Arc;

use super::PlacementObstacle;
use crate::model::{CachedTask, ObjectKey};
use crate::object_cache::ObjectCache;

/// Returns the obstacle that the first missing object is on every agent.
pub(crate) fn missing_object(cache: &ObjectCache, task: &CachedTask) -> Option<PlacementObstacle> {
    let mut volumes = task.shape.rules.as_deref()?.volumes.iter();
    match volumes.find(|key| cache.volumes.get(*key).is_none()) {
        Some(key) => Some(PlacementObstacle::MissingVolume(key.name.clone())),
        None => missing_reservation(cache, task).map(PlacementObstacle::OutsideReservation),
    }
}

/// Returns the task as if it did not name the missing objects, or `None` if none is missing.
pub(crate) fn without_missing_objects(
    cache: &ObjectCache,
    task: &CachedTask,
) -> Option<Arc<CachedTask>> {
    missing_object(cache, task)?;
    let mut launchable = task.clone();
    let rules = Arc::make_mut(&mut launchable.shape).rules.as_mut()?;
    rules.volumes.retain(|key| cache.volumes.get(key).is_some());
    if missing_reservation(cache, task).is_some() {
        rules.reservation_affinity = None;
    }
    Some(Arc::new(launchable))
}

fn missing_reservation(cache: &ObjectCache, task: &CachedTask) -> Option<ObjectKey> {
    let required = task.shape.required_reservation();
    required.filter(|key| cache.reservations.get(key).is_none())
}
