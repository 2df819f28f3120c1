//! What agents remember for a cluster that is restored from a snapshot, and the marks on what that
//! cluster has adopted from them.

use k8s_openapi::api::core::v1::{Container, PersistentVolume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::kinds::{Task, VolumeObject};
use crate::workload::{
    COMPLETION_INDEX_KEY, HASH_LABEL, JOB_NAME_LABEL, JOB_UID_LABEL, REVISION_LABEL,
};

/// On a Volume or Agent that differs from the snapshot. No controller deletes it until an operator
/// removes the label.
pub const HOLD_LABEL: &str = "stoa.dev/restore-hold";

/// On a ReplicaSet whose size is the snapshot's. Its controller makes the number of its Pods its size.
pub const RECOUNT_ANNOTATION: &str = "stoa.dev/restore-recount";

/// On the Volume of a claim: its [`ClaimRecord`], as JSON.
pub const CLAIM_ANNOTATION: &str = "stoa.dev/claim";

/// The reason of the Events that name the runs which a restore has stopped.
pub const TASK_UNKNOWN: &str = "TaskUnknown";

/// The reason of the Events that name the volumes which could not become objects.
pub const VOLUME_UNKNOWN: &str = "VolumeUnknown";

/// Whether an object has the [`HOLD_LABEL`].
#[must_use]
pub fn is_held(metadata: &ObjectMeta) -> bool {
    let labels = metadata.labels.as_ref();
    labels.is_some_and(|all| all.contains_key(HOLD_LABEL))
}

/// Adds the [`HOLD_LABEL`].
pub fn hold(metadata: &mut ObjectMeta) {
    let labels = metadata.labels.get_or_insert_default();
    labels.insert(HOLD_LABEL.to_owned(), "true".to_owned());
}

/// Where a workload's Pod came from. It is part of the run's checkpoint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodOrigin {
    /// When the Pod was created, by a server's clock.
    pub created: Time,
    /// The workload, as `Kind/name`. A Deployment stands for its ReplicaSets.
    pub workload: String,
    /// The hash of the template, or for a Job its uid.
    #[serde(default)]
    pub revision: String,
    /// The index in an Indexed Job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<i32>,
}

impl PodOrigin {
    /// Returns the origin of a task, if it runs a workload's Pod.
    #[must_use]
    pub fn of(task: &Task) -> Option<Self> {
        let label = |key: &str| task.labels().get(key);
        let (workload, revision) = match &task.spec.pod.as_ref()?.replaced_by {
            Some(owner) => (owner.clone(), label(REVISION_LABEL).or(label(HASH_LABEL))),
            None => (
                format!("Job/{}", label(JOB_NAME_LABEL)?),
                label(JOB_UID_LABEL),
            ),
        };
        Some(Self {
            created: task.creation_timestamp()?,
            workload,
            revision: revision.cloned().unwrap_or_default(),
            index: label(COMPLETION_INDEX_KEY).and_then(|text| text.parse().ok()),
        })
    }
}

/// The Pod of a run that an agent reports.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KnownPod {
    /// `metadata.uid` of the Pod.
    pub uid: String,
    /// Its workload.
    pub origin: PodOrigin,
    /// Whether the previous cluster had already given it up.
    pub is_abandoned: bool,
    /// Its init containers, with only the fields of [`with_reported_fields`].
    pub init_containers: Vec<Container>,
    /// Its containers, likewise.
    pub containers: Vec<Container>,
}

/// Returns `base` with the fields of `running` on which accounting and Services depend. None of them
/// gives access to a Secret or a volume.
#[must_use]
pub fn with_reported_fields(base: Container, running: &Container) -> Container {
    Container {
        name: running.name.clone(),
        image: running.image.clone().or(base.image),
        resources: running.resources.clone(),
        ports: running.ports.clone(),
        restart_policy: running.restart_policy.clone(),
        ..base
    }
}

/// A volume that an agent reports.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KnownVolume {
    /// Its Volume, as [`volume_record`] returned it.
    pub object: VolumeObject,
    /// Its size on disk.
    pub bytes: u64,
}

/// Returns the part of a Volume from which it can be recreated.
#[must_use]
pub fn volume_record(volume: &VolumeObject) -> VolumeObject {
    let own = volume.metadata.clone();
    VolumeObject {
        metadata: ObjectMeta {
            namespace: own.namespace,
            name: own.name,
            uid: own.uid,
            creation_timestamp: own.creation_timestamp,
            labels: own.labels,
            annotations: own.annotations,
            ..ObjectMeta::default()
        },
        spec: volume.spec.clone(),
        status: None,
    }
}

/// The claim whose data a Volume has, and the settings of their PersistentVolume.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClaimRecord {
    /// Namespace of the claim.
    pub namespace: String,
    /// Name of the claim.
    pub name: String,
    /// `metadata.uid` of the claim.
    pub uid: String,
    /// Whether the claim has been deleted.
    pub is_released: bool,
    /// When it was bound or released.
    pub since: Option<Time>,
    /// The name of its StorageClass.
    pub class: Option<String>,
    /// The access modes of the PersistentVolume.
    pub access_modes: Option<Vec<String>>,
    /// The reclaim policy of the PersistentVolume.
    pub reclaim_policy: Option<String>,
}

impl ClaimRecord {
    /// Returns the record in a Volume's annotation.
    #[must_use]
    pub fn of(volume: &VolumeObject) -> Option<Self> {
        codec::from_str(volume.annotations().get(CLAIM_ANNOTATION)?).ok()
    }

    /// Returns the annotation that the Volume `data` of this PersistentVolume lacks, if it does.
    #[must_use]
    pub fn missing_annotation(volume: &PersistentVolume, data: &VolumeObject) -> Option<String> {
        let spec = volume.spec.clone()?;
        let status = volume.status.clone()?;
        let claim = spec.claim_ref?;
        let record = Self {
            namespace: claim.namespace?,
            name: claim.name?,
            uid: claim.uid?,
            is_released: match status.phase?.as_str() {
                "Bound" => false,
                "Released" => true,
                _ => return None,
            },
            since: status.last_phase_transition_time,
            class: spec.storage_class_name,
            access_modes: spec.access_modes,
            reclaim_policy: spec.persistent_volume_reclaim_policy,
        };
        let text = serde_json::to_string(&record).ok()?;
        let is_present = data.annotations().get(CLAIM_ANNOTATION) == Some(&text);
        (data.spec.csi.is_none() && !is_present).then_some(text)
    }
}
