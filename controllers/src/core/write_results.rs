//! Handles the result of each write.

use super::ControllerCore;
use crate::effect::WriteTag;
use crate::model::ObjectKey;
use crate::outbox::CompletedWrite;
use crate::time::UnixMillis;

impl ControllerCore {
    /// Passes the result of a write to the component that issued it.
    pub(super) fn on_write_result(&mut self, completed: CompletedWrite, now: UnixMillis) {
        let CompletedWrite { tag, result } = completed;
        match &tag {
            WriteTag::CreateOffer(key) => {
                let writes = self.allocator.on_create_result(key, &result);
                self.push(writes);
            }
            WriteTag::Bind(keys) => {
                self.allocator.on_bind_result(&self.cache, keys, &result);
            }
            WriteTag::Rescind(key) => {
                self.allocator.on_rescind_result(&self.cache, key, &result);
            }
            WriteTag::DeleteOffer(key) => {
                self.allocator.on_delete_result(&self.cache, key, &result)
            }
            WriteTag::Explain(key) => self.explainer.on_write_result(key),
            WriteTag::Event(uid, reason) => {
                self.recorder.on_write_result(uid, reason, result.is_ok())
            }
            WriteTag::Evict(task) if result.is_err() => {
                self.forget_eviction(task);
                self.preemptor.on_eviction_rejected(task);
            }
            WriteTag::Evict(_) => {}
            WriteTag::Recovery => self.recovery.on_write_result(),
            WriteTag::AgentGroup(about) => self.agent_groups.on_write_result(about, &result, now),
            WriteTag::Reconciler(index, about) => {
                self.agent_groups.on_reconciled(about, &result);
                if let Err(rejection) = &result {
                    let code = rejection.code;
                    let message = &rejection.message;
                    tracing::debug!(?about, code, message, "write rejected");
                    // The rejected write may have been an eviction. Forget that eviction, or it
                    // would count against the task's disruption budget forever.
                    if about.resource_type.kind == "Task" {
                        self.forget_eviction(&about.key);
                    }
                }
                if let Some(reconciler) = self.reconcilers.get_mut(*index) {
                    reconciler.on_write_result(about, &result, now);
                }
            }
        }
    }

    /// Forgets the eviction of a task and of the rest of its group.
    fn forget_eviction(&self, key: &ObjectKey) {
        self.cache.stopping.remove(key);
        let group = self
            .cache
            .tasks
            .get(key)
            .and_then(|task| task.group.as_ref());
        for member in group
            .into_iter()
            .flat_map(|group| self.cache.members_of(group))
        {
            self.cache.stopping.remove(&member.key);
        }
    }
}
