//! `ServiceSelectorIndex`: finds the Services whose endpoints a change affects, without a scan.

use stoa_client::index::SelectorIndex;
use stoa_manifests::selector::selector_of;

use super::selected::{pod_state, selector};
use crate::cache::ObjectChange;
use crate::cached_pod::CachedPod;
use crate::object::{ApiObject, NamespacedName};
use crate::pods;

/// The selectors of the Services that have one.
#[derive(Debug, Default)]
pub(super) struct ServiceSelectorIndex(SelectorIndex<NamespacedName>);

impl ServiceSelectorIndex {
    /// Queues a Service that has changed, and those that select a Pod or Task that has.
    pub(super) fn observe(&mut self, change: &ObjectChange, queue: &mut Vec<NamespacedName>) {
        if let ObjectChange::Service(service) = change {
            let key = service.latest().key();
            let labels = service.new.as_deref().and_then(selector);
            let selector = labels.map(|labels| selector_of(Some(labels)));
            self.0.set(&key, &key.namespace, selector);
            queue.push(key);
        } else if let ObjectChange::Pod(pod) = change {
            if pod.differs(endpoint_facts) {
                pod.both().for_each(|pod| self.queue_selecting(pod, queue));
            }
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

    fn queue_selecting(&self, object: &impl ApiObject, queue: &mut Vec<NamespacedName>) {
        queue.extend(self.0.selecting(object.namespace(), object.labels()));
    }
}

/// Returns the parts of a Pod that can change and that its endpoints show.
fn endpoint_facts(pod: &CachedPod) -> impl PartialEq {
    let address = pod.status.as_ref().map(|status| &status.pod_ip);
    let state = (pods::is_finished(pod), pod_state(pod));
    (pod.labels(), address, state)
}
