//! Makes the Pods of a PodGroup a gang. That is the custom resource of Kubernetes' coscheduling
//! plugin, which the operators of MPI, PyTorch, Ray and Spark create.

use bytes::Bytes;
use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize;
use stoa_manifests::kinds::{PodGang, TaskSpec};
use stoa_objects::keys;

use crate::kinds::pod::task::other_scheduler;
use crate::staged_txn::StagedTxn;

/// The group and the plural of PodGroups.
pub const RESOURCE: (&str, &str) = ("scheduling.x-k8s.io", "podgroups");

/// The label by which a Pod names its PodGroup.
pub const LABEL: &str = crate::kinds::pod::POD_GROUP_LABEL;

/// The part of a PodGroup that the scheduler reads.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PodGroup {
    spec: PodGroupSpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodGroupSpec {
    min_member: i64,
}

impl PodGroup {
    /// Returns the number of Pods that start together.
    #[must_use]
    pub fn size(&self) -> u32 {
        u32::try_from(self.spec.min_member.max(1)).unwrap_or(u32::MAX)
    }
}

/// Updates the gang of a pending Pod's Task from its PodGroup. Returns true if that changes it.
pub(super) fn assign(staged: &mut StagedTxn, pod: &Pod, task: &mut TaskSpec) -> bool {
    if task.agent.is_some() {
        return false;
    }
    let Some(settings) = task.pod.as_mut() else {
        return false;
    };

    // Stoa's own annotations go first.
    if settings
        .gang
        .as_ref()
        .is_some_and(|gang| gang.pod_group.is_none())
    {
        return false;
    }
    let gang = gang_of(staged, pod);
    std::mem::replace(&mut settings.gang, gang) != settings.gang
}

fn gang_of(staged: &mut StagedTxn, pod: &Pod) -> Option<PodGang> {
    let name = pod.metadata.labels.as_ref()?.get(LABEL)?;
    let spec = pod.spec.as_ref()?;
    let is_placed_by_others = spec.node_name.is_some() || other_scheduler(spec).is_some();
    if name.is_empty() || is_placed_by_others || !staged.exists(&definition_key()) {
        return None;
    }
    let key = keys::object(
        RESOURCE.0,
        RESOURCE.1,
        pod.metadata.namespace.as_deref(),
        name,
    );
    // A later change of the PodGroup reaches only the Pods that are stored by then.
    staged.read_encoded(&key);
    Some(PodGang {
        name: format!("podgroup/{name}"),
        size: staged
            .peek::<PodGroup>(&key)
            .map_or(0, |group| group.size()),
        pod_group: Some(name.clone()),
    })
}

fn definition_key() -> Bytes {
    let (group, plural) = RESOURCE;
    let name = format!("{plural}.{group}");
    keys::object(
        "apiextensions.k8s.io",
        "customresourcedefinitions",
        None,
        &name,
    )
}
