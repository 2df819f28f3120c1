//! Reports the local Volumes whose agent is unreachable or was deleted. An agent that returns replaces
//! this status with what it finds on its disk.

use stoa_manifests::condition::{self, Condition};
use stoa_manifests::kinds::{AgentPhase, VolumePhase, VolumeStatus};
use stoa_manifests::storage::import::AGENT_DELETED;

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span};
use crate::effect::WriteOutcome;
use crate::model::{CachedVolume, ObjectKey, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::time::UnixMillis;
use crate::txn;

/// Reconciles the Volumes that no agent reports.
#[derive(Debug, Default)]
pub(super) struct StrandedVolumeReconciler {
    queue: WorkQueue<ObjectKey>,
}

impl Reconciler for StrandedVolumeReconciler {
    fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, now: UnixMillis) {
        if let CacheChange::Agent(delta) = change {
            let [old, new] = [&delta.old, &delta.new].map(|agent| Some(agent.as_ref()?.phase));
            if old != new && matches!(new, None | Some(AgentPhase::Unreachable)) {
                let all = cache.volumes.iter();
                let own = all.filter(|volume| *volume.object.spec.agent == *delta.latest().name);
                own.for_each(|volume| self.queue.mark(volume.key.clone()));
            }
        } else if let CacheChange::Volume(delta) = change
            && let Some(volume) = &delta.new
            && changed_status(cache, volume, now).is_some()
        {
            // The report of a returning agent may arrive before its Agent or its heartbeat.
            self.queue.postpone(volume.key.clone(), now);
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        for key in self.queue.take_due(now) {
            let _span = enter_span("stranded-volumes", &key);
            if let Some(volume) = cluster.cache.volumes.get(&key)
                && let Some(status) = changed_status(cluster.cache, volume, now)
            {
                let write = ReconcileWrite::status_if_unchanged(&**volume, &status);
                result.writes.push(write);
                self.queue.hold(key);
            }
        }
        result.wake_at = self.queue.next_wake();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        self.queue.write_completed(&about.key, outcome.is_ok(), now);
    }
}

/// Returns the status of a Volume that its agent cannot report, unless it has that already.
fn changed_status(
    cache: &ObjectCache,
    volume: &CachedVolume,
    now: UnixMillis,
) -> Option<VolumeStatus> {
    let spec = &volume.object.spec;
    let before = volume.object.status.as_ref()?;
    let is_pending = before.phase == VolumePhase::Pending;
    if spec.csi.is_some() || is_pending && before.allocated.is_none() {
        return None;
    }
    let (phase, reason, state) = match cache
        .agents
        .get(spec.agent.as_str())
        .map(|agent| agent.phase)
    {
        Some(AgentPhase::Ready | AgentPhase::Registering) => return None,
        // Silence does not show that the data is lost.
        Some(AgentPhase::Unreachable) => (before.phase, "AgentUnreachable", "is unreachable"),
        // An agent that returns creates only a Pending volume.
        None if is_pending => (before.phase, AGENT_DELETED, "was deleted"),
        None => (VolumePhase::Lost, AGENT_DELETED, "was deleted"),
    };
    let mut status = VolumeStatus {
        phase,
        message: Some(format!("agent {} {state}", spec.agent)),
        ..before.clone()
    };
    let ready = Condition {
        kind: "Ready".to_owned(),
        status: "False".to_owned(),
        reason: Some(reason.to_owned()),
        message: status.message.clone(),
        last_transition_time: Some(txn::condition_time(now)),
    };
    condition::set(&mut status.conditions, ready);
    (status != *before).then_some(status)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_manifests::duration::Span;

    use super::*;
    use crate::reconcile::tests::ReconcilerFixture;

    #[test]
    fn only_a_deleted_agent_makes_a_volume_lost() {
        for (agent, before, after, reason) in [
            ("silent", "Ready", "Ready", "AgentUnreachable"),
            ("deleted", "Ready", "Lost", AGENT_DELETED),
            ("deleted", "Pending", "Pending", AGENT_DELETED),
        ] {
            let mut fixture = ReconcilerFixture::new(StrandedVolumeReconciler::default());
            let silent = json!({"spec": {}, "status": {"phase": "Unreachable"}});
            fixture.observe("agents", "silent", silent);
            let spec = json!({"agent": agent, "pool": "p", "size": "1Mi"});
            let mut writes_for = |status| {
                fixture.observe("volumes", "v", json!({"spec": spec, "status": status}));
                fixture.now += Span::from_secs(1);
                fixture.writes()
            };
            let status =
                writes_for(json!({"phase": before, "allocated": "1Mi"}))[0]["status"].take();
            assert_eq!(status["phase"], after);
            assert_eq!(status["conditions"][0]["reason"], reason);
            assert!(writes_for(status).is_empty());
        }
    }
}
