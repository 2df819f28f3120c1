//! Pod and PodTemplate. `task.rs` and `status.rs` are the two functions that connect a Pod with its
//! Task.

mod defaults;

pub(crate) mod app_armor;

mod validate;

mod container;

mod volumes;

mod label_keys;

pub(crate) mod resources;

mod update;

pub(crate) mod template;

mod columns;

pub(crate) mod task;

pub(crate) mod status;

pub mod pair;

use k8s_openapi::api::core::v1::{
    Container, EphemeralContainer, Pod, PodSpec, PodTemplate, Toleration,
};
use serde_json::Value;
use stoa_manifests::names;

use super::defaulting::convert;
use super::{AgeFormatter, FieldCauses, KindStrategy};
use crate::kinds::ResourceStrategy;

pub(super) const POD: ResourceStrategy = ResourceStrategy {
    on_delete: pair::set_grace,
    is_held: |pod| pair::remaining_grace_s(pod) > 0,
    ..ResourceStrategy::typed::<Pod>()
};

/// The name and the handler of the RuntimeClass whose containers are host processes.
pub const PROCESS_RUNTIME: &str = "process";

/// The label by which a Pod names its PodGroup.
pub(crate) const POD_GROUP_LABEL: &str = "scheduling.x-k8s.io/pod-group";

/// The `schedulerName` that stands for Stoa's own scheduler.
pub(crate) const DEFAULT_SCHEDULER: &str = "default-scheduler";

/// The values of `preemptionPolicy`, the default first.
pub(crate) const PREEMPTION_POLICIES: [&str; 2] = ["PreemptLowerPriority", "Never"];

/// The PriorityClasses that every cluster has, with their values.
pub const SYSTEM_PRIORITIES: [(&str, i32); 2] = [
    ("system-cluster-critical", 2_000_000_000),
    ("system-node-critical", 2_000_001_000),
];

/// The taints that every Pod tolerates for five minutes.
const NODE_TAINTS: [&str; 2] = [
    "node.kubernetes.io/not-ready",
    "node.kubernetes.io/unreachable",
];

impl KindStrategy for Pod {
    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        defaults::template(spec);
        defaults::pod(spec);
    }

    fn prepare_create(&mut self, causes: &mut FieldCauses) {
        if self
            .spec
            .as_ref()
            .is_some_and(|spec| spec.ephemeral_containers.is_some())
        {
            let text = "cannot be set on create; use the ephemeralcontainers subresource instead";
            causes.forbidden("spec.ephemeralContainers", text);
        }
        self.status = None;
        label_keys::merge_label_keys(self);
        app_armor::apply_annotations(self, causes);
    }

    fn prepare_update(&mut self, old: &Self, subresource: &str, causes: &mut FieldCauses) {
        update::prepare(self, old, subresource, causes);
    }

    fn validate(&self, causes: &mut FieldCauses) {
        if let Some(spec) = &self.spec {
            validate::spec(causes, "spec", spec);
            validate::pod(causes, self, spec);
        }
    }

    fn cells(&self, age: AgeFormatter<'_>) -> Vec<Value> {
        columns::cells(self, age)
    }
}

impl KindStrategy for PodTemplate {
    fn set_defaults(&mut self) {
        let template = self.template.get_or_insert_default();
        defaults::template(template.spec.get_or_insert_default());
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let Some(template) = &self.template else {
            return;
        };
        let metadata = template.metadata.clone().unwrap_or_default();
        causes.labels("template.labels", metadata.labels.as_ref());
        for key in metadata.annotations.iter().flatten().map(|(key, _)| key) {
            causes.name(
                "template.annotations",
                Some(&key.to_lowercase()),
                names::label_key,
            );
        }
        let Some(spec) = &template.spec else { return };
        validate::spec(causes, "template.spec", spec);
        if spec.ephemeral_containers.is_some() {
            let text = "ephemeral containers not allowed in pod template";
            causes.forbidden("template.spec.ephemeralContainers", text);
        }
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        columns::template_cells(&self.template.clone().unwrap_or_default())
    }
}

/// Adds the tolerations that Kubernetes' admission gives a Pod when it is created or replaced.
pub(crate) fn default_tolerations(spec: &mut PodSpec) {
    let all = spec.tolerations.get_or_insert_default();
    for key in NODE_TAINTS {
        let covers = |one: &Toleration| {
            one.key.as_deref().is_none_or(|own| own == key)
                && one.effect.as_deref().is_none_or(|own| own == "NoExecute")
        };
        if !all.iter().any(covers) {
            all.push(Toleration {
                key: Some(key.to_owned()),
                operator: Some("Exists".to_owned()),
                effect: Some("NoExecute".to_owned()),
                toleration_seconds: Some(300),
                value: None,
            });
        }
    }
}

/// Returns the init containers and the main containers.
pub(crate) fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers
        .iter()
        .flatten()
        .chain(&spec.containers)
}

/// Like [`containers`].
pub(crate) fn containers_mut(spec: &mut PodSpec) -> impl Iterator<Item = &mut Container> {
    spec.init_containers
        .iter_mut()
        .flatten()
        .chain(&mut spec.containers)
}

/// Returns true if the Pod's containers are host processes.
#[must_use]
pub(crate) fn runs_processes(spec: &PodSpec) -> bool {
    spec.runtime_class_name.as_deref() == Some(PROCESS_RUNTIME)
}

fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// Returns the fields that an ephemeral container has in common with a container.
fn as_container(ephemeral: &EphemeralContainer) -> Container {
    convert(ephemeral)
}
