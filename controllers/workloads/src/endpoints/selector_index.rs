//! `ServiceSelectorIndex`: finds the Services whose endpoints a change affects, without a scan.

use stoa_client::index::SelectorIndex;
use stoa_client::kind_cache::ObjectDelta;
use stoa_manifests::selector::selector_of;

use super::selected::{pod_state, selector};
use crate::cache::ObjectChange;
use crate::cached_pod::CachedPod;
use crate::object::{ApiObject, ObjectKey};
use crate::pods;

/// The selectors of the Services that have one.
#[derive(Debug, Default)]
pub(super) struct ServiceSelectorIndex(SelectorIndex<ObjectKey>);

impl ServiceSelectorIndex {
    /// Queues a Service that has changed, and those that select a Pod or Task that has.
    pub(super) fn observe(&mut self, change: &ObjectChange, queue: &mut Vec<ObjectKey>) {
        if let ObjectChange::Service(service) = change {
            let key = service.latest().key();
            let labels = service.new.as_deref().and_then(selector);
            let selector = labels.map(|labels| selector_of(Some(labels)));
            self.0.set(&key, &key.namespace, selector);
            queue.push(key);
        } else if let ObjectChange::Pod(pod) = change {
            self.observe_pod(pod, queue);
        } else if let ObjectChange::EndpointTask(task) = change {
            let is_changed = match task.latest().spec.pod {
                Some(_) => task
                    .both()
                    .any(|task| task.annotation("stoa.dev/host-ports").is_some()),
                None => task.differs(|it| (it.labels(), it.is_terminating(), &it.spec, &it.status)),
            };
            if is_changed {
                task.both()
                    .for_each(|task| self.queue_selecting(task, queue));
            }
        }
    }

    /// A reconciliation reads all Pods of its Service, so a change that no endpoint shows queues nothing.
    fn observe_pod(&self, pod: &ObjectDelta<CachedPod>, queue: &mut Vec<ObjectKey>) {
        if !pod.both().any(may_have_endpoint) {
            return;
        }

        if pod.differs(endpoint_facts) {
            pod.both().for_each(|pod| self.queue_selecting(pod, queue));
        } else if pod.differs(CachedPod::labels) {
            let selecting = |pod: &CachedPod| self.0.selecting(pod.namespace(), pod.labels());
            let before = pod.old.as_deref().map(selecting).unwrap_or_default();
            let after = pod.new.as_deref().map(selecting).unwrap_or_default();
            queue.extend(before.iter().filter(|key| !after.contains(key)).cloned());
            queue.extend(after.into_iter().filter(|key| !before.contains(key)));
        }
    }

    fn queue_selecting(&self, object: &impl ApiObject, queue: &mut Vec<ObjectKey>) {
        queue.extend(self.0.selecting(object.namespace(), object.labels()));
    }
}

/// A ready Pod on the host's network may have only its agent's address.
fn may_have_endpoint(pod: &CachedPod) -> bool {
    let has_address = pod
        .status
        .as_ref()
        .is_some_and(|status| status.pod_ip.is_some());
    has_address || pods::ready_since(pod).is_some()
}

/// Returns the parts of a Pod that can change and that its endpoints show.
fn endpoint_facts(pod: &CachedPod) -> impl PartialEq {
    let address = pod.status.as_ref().map(|status| &status.pod_ip);
    let state = (pods::is_finished(pod), pod_state(pod));
    (address, state)
}
