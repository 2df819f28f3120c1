//! `CsiReconciler`: creates the Volumes of claims that a CSI plugin provisions, binds the claims, and
//! chooses the agents that call a plugin's controller service. The agents make all calls.

mod attachment;
mod provision;

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::NodeSelectorTerm;
use stoa_manifests::kinds::{AgentPhase, CsiPlugin};
use stoa_manifests::storage::{self, VOLUME_NAMESPACE};

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span};
use crate::effect::WriteOutcome;
use crate::model::{CachedAgent, CachedVolume, ObjectKey, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache, ObjectDelta, object_ref};
use crate::select::matches_agent;
use crate::time::UnixMillis;

/// Reconciles the claims, Volumes and VolumeAttachments of CSI drivers.
#[derive(Debug, Default)]
pub(super) struct CsiReconciler {
    queue: WorkQueue<ObjectRef>,
    /// The claims without a PersistentVolume.
    unbound: BTreeSet<ObjectRef>,
}

impl Reconciler for CsiReconciler {
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "no other kind concerns CSI volumes"
    )]
    fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::PersistentVolume(delta) = change {
            self.mark_expansion(cache, delta.latest().object.metadata.name.as_deref());
        }
        match change {
            CacheChange::Claim(delta) => {
                let name = storage::provisioned_name(&delta.latest().object);
                let volume = cache.volumes.get(&ObjectKey::new(VOLUME_NAMESPACE, &name));
                self.mark_volumes(volume.map(AsRef::as_ref));
                self.mark_expansion(cache, storage::volume_name(&delta.latest().object));
                let claim = delta.new.as_ref();
                if claim.is_some_and(|claim| storage::volume_name(&claim.object).is_none()) {
                    self.unbound.insert(change.object_ref());
                    self.queue.mark(change.object_ref());
                } else {
                    self.unbound.remove(&change.object_ref());
                }
            }
            CacheChange::Volume(delta) if delta.latest().object.spec.csi.is_some() => {
                self.queue.mark(change.object_ref());
                let [old, new] = [&delta.old, &delta.new]
                    .map(|volume| attachment::node_expansion_bytes(volume.as_ref()?));
                if old != new && delta.old.is_some() {
                    self.mark_attachments(cache);
                } else if delta.new.is_none() {
                    self.mark_unbound();
                }
            }
            CacheChange::Attachment(_) => self.queue.mark(change.object_ref()),
            CacheChange::Agent(delta) if alters_plugins(delta) => {
                self.mark_volumes(cache.volumes.iter().map(AsRef::as_ref));
                self.mark_attachments(cache);
                self.mark_unbound();
            }
            _ if change.concerns_unbound_claims() => self.mark_unbound(),
            _ => {}
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let cache = cluster.cache;
        let mut result = ReconcileResult::default();
        for object in self.queue.take_due(now) {
            let _span = enter_span("csi", &object.key);
            let operations = match object.resource_type.kind.as_str() {
                "Volume" => provision::for_volume(cache, &object.key),
                "VolumeAttachment" => attachment::operations(cache, &object.key),
                _ => provision::for_claim(cache, &object.key),
            };
            if let Some(operations) = operations {
                self.queue.hold(object.clone());
                result.writes.push(ReconcileWrite { object, operations });
            }
        }
        result.wake_at = self.queue.next_wake();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        self.queue.write_completed(about, outcome.is_ok(), now);
    }
}

impl CsiReconciler {
    fn mark_volumes<'a>(&mut self, volumes: impl IntoIterator<Item = &'a CachedVolume>) {
        let own = volumes
            .into_iter()
            .filter(|volume| volume.object.spec.csi.is_some());
        own.for_each(|volume| self.queue.mark(object_ref(volume)));
    }

    fn mark_attachments(&mut self, cache: &ObjectCache) {
        let all = cache.attachments.iter();
        all.for_each(|attachment| self.queue.mark(object_ref(&**attachment)));
    }

    fn mark_expansion(&mut self, cache: &ObjectCache, volume: Option<&str>) {
        if volume.is_some_and(|name| attachment::awaited_bytes(cache, name).is_some()) {
            self.mark_attachments(cache);
        }
    }

    fn mark_unbound(&mut self) {
        let all = self.unbound.iter().cloned();
        all.for_each(|claim| self.queue.mark(claim));
    }
}

/// Whether the agent is gone, or the change affects what its plugins can be chosen for.
fn alters_plugins(delta: &ObjectDelta<CachedAgent>) -> bool {
    let [old, new] = [&delta.old, &delta.new].map(|agent| {
        let agent = agent
            .as_ref()
            .filter(|agent| !agent.csi_plugins.is_empty())?;
        Some((
            &agent.csi_plugins,
            &agent.attributes,
            agent.phase,
            agent.is_schedulable(),
            agent.is_out_of_service(),
        ))
    });
    old != new || delta.new.is_none()
}

fn is_selected(terms: Option<&[NodeSelectorTerm]>, agent: &CachedAgent) -> bool {
    !agent.is_borrowed()
        && terms.is_none_or(|terms| terms.iter().any(|term| matches_agent(term, agent)))
}

/// Returns the agent that calls the controller service for a volume with this node affinity.
///
/// That is `current` for as long as it has the service, even while it is unreachable, because its
/// call may be under way, unless it is out of service.
/// A plugin that also has the node service may keep its volumes on its own
/// host, so it is chosen only for those that its host can reach.
fn controller_agent<'a>(
    cache: &'a ObjectCache,
    driver: &str,
    terms: Option<&[NodeSelectorTerm]>,
    current: &str,
) -> Option<&'a CachedAgent> {
    let controller = |agent: &'a CachedAgent| {
        agent
            .csi_plugin(driver)
            .filter(|plugin| plugin.controller && !agent.is_borrowed())
    };
    let current = cache.agents.get(current).map(AsRef::as_ref);
    current
        .filter(|agent| controller(agent).is_some() && !agent.is_out_of_service())
        .or_else(|| {
            cache.agents.iter().map(AsRef::as_ref).find(|agent| {
                let reaches = |plugin: &CsiPlugin| {
                    plugin.node_id.is_none()
                        || plugin.separate_controller
                        || is_selected(terms, agent)
                };
                agent.phase == AgentPhase::Ready && controller(agent).is_some_and(reaches)
            })
        })
}

#[cfg(test)]
mod tests;
