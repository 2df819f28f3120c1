//! `Wanted`: the result of computing one demand.

use std::sync::{Arc, LazyLock};

use stoa_manifests::kinds::{self, DemandSource};
use stoa_manifests::resources::Resources;

use super::is_guess;
use super::pending::PendingDemand;
use crate::model::{Cacheable, CachedTask};
use crate::time::UnixMillis;

/// What a framework or reservation waits for.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    /// The tasks that its placeholders are to resemble.
    pub(super) tasks: Vec<Arc<CachedTask>>,
    /// What its pending tasks wait for, if it has any.
    pub(super) pending: Option<PendingDemand>,
    /// Whether it wants further tasks, which outstanding offers fit.
    pub(super) is_offered: bool,
    pub(super) may_preempt: bool,
    pub(super) source: Option<DemandSource>,
    /// When this changes by itself.
    pub(super) timer_at: Option<UnixMillis>,
}

impl Wanted {
    /// Removes a task that the placeholder stands for. Returns false if there is none.
    pub(super) fn take(&mut self, placeholder: &CachedTask) -> bool {
        let found = self.tasks.iter().position(|task| {
            task.shape.is_equivalent(&placeholder.shape)
                && self.source.is_some_and(is_guess) == placeholder.is_guess
                && self.may_preempt != placeholder.never_preempts
        });
        found.map(|at| self.tasks.remove(at)).is_some()
    }
}

/// Returns a pending task that requests these resources and has no other requirements.
pub(super) fn template(resources: Resources) -> CachedTask {
    static EMPTY: LazyLock<CachedTask> = LazyLock::new(|| {
        CachedTask::parse(
            kinds::Task::new("", kinds::TaskSpec::default()),
            UnixMillis::EPOCH,
        )
    });
    let mut task = EMPTY.clone();
    let shape = Arc::make_mut(&mut task.shape);
    (shape.resources, shape.required_abilities) = (resources, Default::default());
    task
}
