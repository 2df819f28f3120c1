//! The state of a followed task group. Tasks report their own results, and the group's status
//! covers tasks that do not exist.

use stoa_manifests::kinds::TaskGroup;
use stoa_why::UnmetDependency;

use super::{FailedWorkload, ProgressLine, TRUST_STATUS_AFTER_MS, TrackedKey};
use crate::final_state::{self, FinalResult};

/// The observed state of a group.
#[derive(Clone, Debug, Default)]
pub(super) struct TrackedGroup {
    /// Why its tasks cannot be created.
    creation_error: Option<String>,
    /// The dependency that keeps its tasks from being created.
    unmet: Option<UnmetDependency>,
    /// The group's final result, if it does not follow from its tasks.
    result: Option<FinalResult>,
    /// The final result according to the group's status, and when it was first seen.
    reported_result: Option<(FinalResult, u64)>,
}

impl TrackedGroup {
    /// Handles an update of the group.
    pub(super) fn on_update(
        &mut self,
        key: &TrackedKey,
        group: &TaskGroup,
        now_ms: u64,
    ) -> Option<ProgressLine> {
        let since_ms = self
            .reported_result
            .as_ref()
            .map_or(now_ms, |claim| claim.1);
        let unmet = UnmetDependency::of_group(group).into_iter().next();
        let dependency = if unmet == self.unmet {
            None
        } else {
            unmet.as_ref().map(|unmet| line(key, &unmet.to_string()))
        };
        self.unmet = unmet;
        self.reported_result = if self.unmet.is_some() {
            None
        } else {
            final_state::group_result(group).map(|end| (end, since_ms))
        };

        let obstacle = final_state::creation_error(group);
        let is_new = obstacle != self.creation_error;
        self.creation_error = obstacle;
        if is_new && let Some(reason) = self.creation_error.as_deref() {
            return Some(line(key, reason));
        }
        dependency
    }

    pub(super) fn blocking_dependency(&self) -> Option<&UnmetDependency> {
        self.unmet.as_ref().filter(|unmet| unmet.is_final())
    }

    /// Handles the deletion of the group.
    pub(super) fn on_delete(&mut self, key: &TrackedKey) -> Option<ProgressLine> {
        if self.result.is_some() || self.reported_result.is_some() {
            return None;
        }
        self.result = Some(FinalResult::Failed(
            "was deleted before it finished".to_owned(),
        ));
        Some(line(key, "was deleted"))
    }

    /// Accepts the reported result once it has been stable for a while. At first it may predate a
    /// change to the group.
    pub(super) fn accept_reported_result(&mut self, now_ms: u64) {
        if let Some((end, since_ms)) = &self.reported_result
            && now_ms.saturating_sub(*since_ms) >= TRUST_STATUS_AFTER_MS
        {
            self.result = Some(end.clone());
        }
    }

    /// Returns true if there is no need to wait for the group's tasks.
    pub(super) fn has_ended(&self) -> bool {
        self.creation_error.is_some()
            || self.result.is_some()
            || self.blocking_dependency().is_some()
    }

    /// Returns the group's failure, if it failed.
    pub(super) fn failure(&self, key: &TrackedKey) -> Option<FailedWorkload> {
        let reason = match (&self.creation_error, &self.result) {
            (Some(reason), _) | (None, Some(FinalResult::Failed(reason))) => reason.clone(),
            (None, Some(FinalResult::Succeeded | FinalResult::Blocked(_)) | None) => return None,
        };
        Some(FailedWorkload {
            subject: key.format_as("taskgroup"),
            reason,
            log: None,
        })
    }
}

fn line(key: &TrackedKey, what: &str) -> ProgressLine {
    ProgressLine {
        text: format!("{}  {what}", key.format_as("taskgroup")),
        persistent: true,
    }
}
