//! Handles the result of each write.

use super::ControllerCore;
use crate::effect::WriteTag;
use crate::outbox::CompletedWrite;

impl ControllerCore {
    /// Passes the result of a write to the component that issued it.
    pub(super) fn on_write_result(&mut self, settled: CompletedWrite, now_ms: u64) {
        let CompletedWrite { token, result } = settled;
        match &token {
            WriteTag::Create(key) => {
                let writes = self.allocator.created(key, &result, now_ms);
                self.push(writes);
                self.allocator.dirty = true;
            }
            WriteTag::Bind(keys) => {
                self.allocator.bound(&self.cache, keys, &result);
                self.allocator.dirty |= result.is_err();
            }
            WriteTag::Withdraw(key) => {
                self.allocator.withdrawn(&self.cache, key, &result, now_ms);
                self.allocator.dirty = true;
            }
            WriteTag::Remove(key) => self.allocator.removed(&self.cache, key, &result, now_ms),
            WriteTag::Explain(key) => self.waits.settled(key),
            WriteTag::Event(uid, reason) => self.recorder.settled(uid, reason, result.is_ok()),
            WriteTag::Evict(task) => {
                if result.is_err() {
                    self.cache.stopping.forget(task);
                }
                self.preemptor.settled(&token, result.is_ok());
            }
            WriteTag::Reconciler(index, about) => {
                if let Err(refusal) = &result {
                    let (code, message) = (refusal.code, &refusal.message);
                    tracing::debug!(?about, code, message, "write rejected");
                    // The write may have been an eviction, which would otherwise count against its
                    // disruption budget forever.
                    if about.resource_type.kind == "Task" {
                        self.cache.stopping.forget(&about.key);
                    }
                }
                if let Some(reconciler) = self.reconcilers.get_mut(*index) {
                    reconciler.on_write_result(about, &result, now_ms);
                }
            }
        }
    }
}
