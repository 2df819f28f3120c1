//! `ServiceSelectorIndex`: finds the Services whose endpoints a change affects, without a scan.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Pod, Service};

use super::selected::{pod_state, selector};
use crate::cache::{ObjectChange, WorkloadCache};
use crate::object::{ApiObject, NamespacedName};
use crate::pods;

/// A namespace, and the key and the value of a label.
type NamespacedLabel = (String, String, String);

/// The names of the Services with a selector, under each of its labels.
#[derive(Debug, Default)]
pub(super) struct ServiceSelectorIndex(BTreeMap<NamespacedLabel, BTreeSet<String>>);

impl ServiceSelectorIndex {
    /// Queues a Service that has changed, and those that select a Pod or Task that has.
    pub(super) fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<NamespacedName>,
    ) {
        if let ObjectChange::Service(service) = change {
            service.old.iter().for_each(|old| self.remove(old));
            service.new.iter().for_each(|new| self.insert(new));
            queue.push(service.latest().key());
        } else if let ObjectChange::Pod(pod) = change {
            if pod.differs(endpoint_facts) {
                pod.both()
                    .for_each(|pod| self.queue_selecting(pod, cache, queue));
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
                    .for_each(|task| self.queue_selecting(task, cache, queue));
            }
        }
    }

    fn insert(&mut self, service: &Service) {
        for label in terms(service.namespace(), selector(service)) {
            self.0
                .entry(label)
                .or_default()
                .insert(service.name().to_owned());
        }
    }

    fn remove(&mut self, service: &Service) {
        for label in terms(service.namespace(), selector(service)) {
            let names = self.0.entry(label.clone()).or_default();
            names.remove(service.name());
            if names.is_empty() {
                self.0.remove(&label);
            }
        }
    }

    fn queue_selecting(
        &self,
        object: &impl ApiObject,
        cache: &WorkloadCache,
        queue: &mut Vec<NamespacedName>,
    ) {
        let labels = terms(object.namespace(), Some(object.labels()));
        for name in labels.filter_map(|label| self.0.get(&label)).flatten() {
            let key = NamespacedName::new(object.namespace(), name);
            let mut wanted = cache
                .services
                .get(&key)
                .and_then(selector)
                .into_iter()
                .flatten();
            if wanted.all(|(key, value)| object.label(key) == Some(value)) {
                queue.push(key);
            }
        }
    }
}

fn terms(
    namespace: &str,
    labels: Option<&BTreeMap<String, String>>,
) -> impl Iterator<Item = NamespacedLabel> {
    let labels = labels.into_iter().flatten();
    labels.map(move |(key, value)| (namespace.to_owned(), key.clone(), value.clone()))
}

/// Returns the parts of a Pod that can change and that its endpoints show.
fn endpoint_facts(pod: &Pod) -> impl PartialEq {
    let address = pod.status.as_ref().map(|status| &status.pod_ip);
    let state = (pods::is_finished(pod), pod_state(pod));
    (pod.labels(), address, state)
}
