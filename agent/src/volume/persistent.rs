//! Decisions about persistent volumes: the next step for a Volume, its status, and whether a run
//! may mount it. `edge/volume/persistent.rs` performs them.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::kinds::{VolumeObject, VolumePhase, VolumeStatus};
use stoa_manifests::resources::Milli;
use stoa_manifests::restore::{ClaimRecord, KnownVolume};
use stoa_manifests::storage::FILLING_UP;
use stoa_manifests::storage::import::{IMPORTED, awaiting_advice};

use super::extents::BLOCK_BYTES;

/// The conditions that a Volume has only while they are true. A controller copies them to its claim.
const FAILED: &str = "FileSystemFailed";
const NOT_RESERVED: &str = "SpaceNotReserved";

/// The reason of the condition `Ready` before an awaited import.
const AWAITS_IMPORT: &str = "AwaitsImport";

/// The `volume.json` in a volume's directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PersistentRecord {
    /// `namespace/name` of the Volume, for an operator who finds a directory without its object.
    pub volume: String,
    /// The size that tasks can use.
    pub bytes: u64,
    /// What holds the data.
    pub backing: PersistentBacking,
    /// The Volume with its claim, for a restore.
    pub object: Box<VolumeObject>,
}

impl PersistentRecord {
    /// Returns the entry of the inventory. `uid` is the name of the volume's directory.
    #[must_use]
    pub fn into_known(self, uid: &str) -> KnownVolume {
        let mut object = *self.object;
        object.metadata.uid = Some(uid.to_owned());
        KnownVolume {
            object,
            bytes: self.bytes,
        }
    }
}

/// What holds a volume's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum PersistentBacking {
    /// A file system of its own. The kernel enforces the size.
    Image {
        /// The size of the file system with its metadata.
        image_bytes: u64,
        /// The space that the file system used when it was empty.
        empty_bytes: u64,
    },
    /// A plain directory, which the agent measures.
    Directory {
        /// Why the volume has no file system of its own.
        reason: String,
    },
}

/// What the agent finds on disk for a Volume.
#[derive(Clone, Debug, PartialEq)]
pub enum PersistentDiskState {
    /// The directory does not exist.
    Absent,
    /// The directory exists, but lacks the data or a valid record.
    Damaged,
    /// The directory is complete.
    Present(PersistentRecord),
}

/// The conditions of a volume that exists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PersistentHealth {
    /// Why tasks cannot use it.
    pub(crate) failure: Option<String>,
    /// Why it does not own its space.
    pub(crate) unreserved: Option<String>,
    /// What it has nearly used up.
    pub(crate) filling_up: Option<&'static str>,
    /// Whether an awaited import has completed.
    pub(crate) is_imported: bool,
}

/// The next step for a Volume. Sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PersistentStep {
    /// Change nothing.
    Keep,
    /// Create an empty volume.
    Create(u64),
    /// Change the size, and keep the data.
    Resize(u64),
    /// Delete the data, then remove the finalizer.
    Delete,
    /// The Volume is being deleted but is in use. Holds the message for its status.
    AwaitRuns(String),
}

/// Returns the size of a file system with `bytes` for files. Inodes and the journal take at most
/// 1/64 each, the kernel keeps back 1/50, and the smallest journal has 4 MiB.
pub(crate) const fn image_size(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 16 + (8 << 20))
}

/// Returns the space that an image of `image_bytes` leaves to the host while its volume has `bytes`:
/// the difference to the volume's largest size, in whole blocks. The metadata for that size stays.
pub(crate) const fn released_bytes(image_bytes: u64, bytes: u64) -> u64 {
    let difference = image_bytes.saturating_sub(image_size(bytes)) / 17 * 16;
    difference - difference % BLOCK_BYTES
}

/// Returns `namespace/name`.
pub(crate) fn full_name(volume: &VolumeObject) -> String {
    format!(
        "{}/{}",
        volume.namespace().unwrap_or_default(),
        volume.name_any()
    )
}

/// Returns the message of the condition `FileSystemFailed`.
pub(crate) fn failure_message(status: &VolumeStatus) -> Option<&str> {
    let failed = status.conditions.iter().find(|one| one.kind == FAILED)?;
    failed.message.as_deref()
}

/// Returns the failure that the servers have stored.
pub(crate) fn reported_failure(volume: &VolumeObject) -> Option<&str> {
    failure_message(volume.status.as_ref()?)
}

fn phase(volume: &VolumeObject) -> VolumePhase {
    let status = volume.status.as_ref();
    status.map(|status| status.phase).unwrap_or_default()
}

/// Returns the next step. `users` names the tasks whose runs use the volume.
#[must_use]
pub fn next_step(
    volume: &VolumeObject,
    disk: &PersistentDiskState,
    users: &[String],
) -> PersistentStep {
    if volume.metadata.deletion_timestamp.is_some() {
        return users.first().map_or(PersistentStep::Delete, |task| {
            PersistentStep::AwaitRuns(format!("deleted when the task {task:?} has ended"))
        });
    }
    match (disk, volume.allocated_size().map(Milli::floor)) {
        // A volume that was Ready may have held data, so only a Pending one is created.
        (PersistentDiskState::Absent, Some(bytes)) if phase(volume) == VolumePhase::Pending => {
            PersistentStep::Create(bytes)
        }
        (PersistentDiskState::Present(record), Some(bytes)) if record.bytes != bytes => {
            PersistentStep::Resize(bytes)
        }
        (_, Some(_) | None) => PersistentStep::Keep,
    }
}

/// Returns the status of a Volume after a step. `problem` says why the step is incomplete.
#[must_use]
pub fn observed_status(
    volume: &VolumeObject,
    disk: &PersistentDiskState,
    problem: Option<String>,
    health: PersistentHealth,
    now: Time,
) -> VolumeStatus {
    let mut status = volume.status.clone().unwrap_or_default();
    status.message = health.failure.clone().or(problem);
    let unreserved = health
        .unreserved
        .map(|reason| format!("writes can fail if the host's disk fills up: {reason}"));
    set_or_remove_condition(&mut status, FAILED, health.failure, &now);
    set_or_remove_condition(&mut status, NOT_RESERVED, unreserved.clone(), &now);
    let imported = (volume.awaits_import() && health.is_imported)
        .then(|| "the import that its claim awaited is complete".to_owned());
    set_or_remove_condition(&mut status, IMPORTED, imported, &now);
    let filling_up = health.filling_up.map(str::to_owned);
    set_or_remove_condition(&mut status, FILLING_UP, filling_up, &now);
    match disk {
        PersistentDiskState::Present(record) => {
            status.phase = VolumePhase::Ready;
            status.size = match volume.allocated_size() {
                Some(size) if size.floor() == record.bytes => status.allocated.clone(),
                Some(_) | None => Some(size_text(record.bytes)),
            };
            status.not_enforced = match &record.backing {
                PersistentBacking::Image { .. } => {
                    Vec::from_iter(unreserved.map(|text| format!("space: {text}")))
                }
                PersistentBacking::Directory { reason } => vec![format!(
                    "size: {reason}, so the agent measures the volume and stops a task that exceeds it"
                )],
            };
        }
        PersistentDiskState::Absent if status.phase == VolumePhase::Pending => {
            if status.message.is_none() {
                return status;
            }
        }
        PersistentDiskState::Absent | PersistentDiskState::Damaged => {
            let uid = volume.metadata.uid.as_deref().unwrap_or_default();
            status.phase = VolumePhase::Lost;
            status.message.get_or_insert(format!(
                "persistent/{uid} in the agent's data directory is missing or incomplete; restore \
                 it, or delete the Volume"
            ));
        }
    }
    let obstacle = volume.awaits_import().then_some(AWAITS_IMPORT);
    set_ready_condition(&mut status, obstacle, now);
    status
}

/// Sets a condition, or removes it if there is no message.
fn set_or_remove_condition(
    status: &mut VolumeStatus,
    kind: &str,
    message: Option<String>,
    now: &Time,
) {
    if message.is_none() {
        return status.conditions.retain(|one| one.kind != kind);
    }
    let fault = Condition {
        kind: kind.to_owned(),
        status: "True".to_owned(),
        reason: None,
        message,
        last_transition_time: Some(now.clone()),
    };
    condition::set(&mut status.conditions, fault);
}

/// Makes the condition `Ready` match the phase and the state of the file system. `obstacle` is another
/// reason why tasks cannot mount an existing volume.
pub(crate) fn set_ready_condition(status: &mut VolumeStatus, obstacle: Option<&str>, now: Time) {
    let exists = status.phase == VolumePhase::Ready;
    let failed = failure_message(status).map(|_| FAILED);
    let obstacle = if exists { failed.or(obstacle) } else { failed };
    let is_ready = exists && obstacle.is_none();
    let ready = Condition {
        kind: "Ready".to_owned(),
        status: if is_ready { "True" } else { "False" }.to_owned(),
        reason: Some(obstacle.map_or_else(|| format!("{:?}", status.phase), str::to_owned)),
        message: if is_ready {
            None
        } else {
            status.message.clone()
        },
        last_transition_time: Some(now),
    };
    condition::set(&mut status.conditions, ready);
}

/// Formats a size as a quantity.
pub(crate) fn size_text(bytes: u64) -> String {
    let size = i64::try_from(bytes).ok().and_then(Milli::from_units);
    size.map_or_else(|| bytes.to_string(), Milli::bytes_text)
}

/// Returns why a run cannot mount the Volume yet, as the end of a sentence about it. `others` names
/// the other tasks whose runs use it.
#[must_use]
pub fn wait_reason(volume: &VolumeObject, others: &[String]) -> Option<String> {
    let status = volume.status.clone().unwrap_or_default();
    let detail = status.message.as_ref().or(status.waiting.as_ref());
    let detail = detail.map(|text| format!(": {text}")).unwrap_or_default();
    // On some hosts a volume in use cannot grow, so let the control plane decide first.
    let is_undecided =
        status.waiting.is_none() && volume.allocated_size() < Some(volume.requested_size());
    if volume.metadata.deletion_timestamp.is_some() {
        Some("is being deleted".to_owned())
    } else if status.phase != VolumePhase::Ready {
        Some(format!("is {:?}{detail}", status.phase))
    } else if let Some(failure) = failure_message(&status) {
        Some(format!("has failed: {failure}"))
    } else if volume.awaits_import() {
        let advice = ClaimRecord::of(volume).map(|it| awaiting_advice(&it.namespace, &it.name));
        Some(advice.unwrap_or_else(|| "awaits an import".to_owned()))
    } else if is_undecided {
        Some("is being resized".to_owned())
    } else if volume.spec.shared {
        None
    } else {
        let task = others.first()?;
        Some(format!("is not shared, and the task {task:?} uses it"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::PersistentDiskState::{Absent, Damaged, Present};
    use super::*;

    fn volume(status: &Value, is_deleted: bool) -> VolumeObject {
        let at = is_deleted.then_some("2026-01-01T00:00:00Z");
        serde_json::from_value(json!({
            "metadata": {"name": "v", "uid": "u", "deletionTimestamp": at},
            "spec": {"agent": "a1", "pool": "p", "size": "1Ki"}, "status": status,
        }))
        .unwrap()
    }

    fn present(bytes: u64) -> PersistentDiskState {
        let reason = "no root".to_owned();
        Present(PersistentRecord {
            volume: "default/v".to_owned(),
            bytes,
            backing: PersistentBacking::Directory { reason },
            object: Box::new(VolumeObject::new("v", Default::default())),
        })
    }

    #[test]
    fn only_a_pending_volume_is_created_and_only_a_deleted_one_is_deleted() {
        use PersistentStep::{Create, Delete, Keep, Resize};
        use VolumePhase::{Lost, Pending, Ready};
        for (before, allocated, disk, step, after) in [
            (Pending, None, Absent, Keep, Pending),
            (Pending, Some("1Ki"), Absent, Create(1024), Pending),
            // The cluster was restored from a snapshot that is older than the directory.
            (Pending, Some("1Ki"), present(1024), Keep, Ready),
            (Pending, Some("1Ki"), Damaged, Keep, Lost),
            (Ready, Some("1Ki"), present(512), Resize(1024), Ready),
            (Ready, Some("1Ki"), Absent, Keep, Lost),
            (Lost, Some("1Ki"), Absent, Keep, Lost),
            (Lost, Some("1Ki"), present(1024), Keep, Ready),
        ] {
            let status = json!({"phase": before, "allocated": allocated});
            let live = volume(&status, false);
            let deleted = volume(&status, true);
            assert_eq!(next_step(&live, &disk, &[]), step, "{status} {disk:?}");
            let now = Time(jiff::Timestamp::UNIX_EPOCH);
            let observed = observed_status(&live, &disk, None, PersistentHealth::default(), now);
            assert_eq!(observed.phase, after, "{status} {disk:?}");
            assert_eq!(observed.message.is_some(), after == Lost);
            assert_eq!(next_step(&deleted, &disk, &[]), Delete);
            let used = next_step(&deleted, &disk, &["t".to_owned()]);
            assert!(matches!(used, PersistentStep::AwaitRuns(_)), "{used:?}");
        }
    }

    #[test]
    fn a_run_waits_for_a_ready_volume_that_no_other_run_has() {
        let ready = json!({"phase": "Ready", "allocated": "1Ki"});
        let small = json!({"phase": "Ready", "allocated": "512"});
        let refused = json!({"phase": "Ready", "allocated": "512", "waiting": "no disk"});
        for (status, is_deleted, expected) in [
            (&ready, false, None),
            (&ready, true, Some("is being deleted")),
            (&small, false, Some("is being resized")),
            (&refused, false, None),
            (&json!({"waiting": "x"}), false, Some("is Pending: x")),
            (&json!({"phase": "Lost"}), false, Some("is Lost")),
        ] {
            let reason = wait_reason(&volume(status, is_deleted), &[]);
            assert_eq!(reason.as_deref(), expected, "{status}");
        }
        let mut used = volume(&ready, false);
        let others = ["t".to_owned()];
        assert!(wait_reason(&used, &others).unwrap().contains("\"t\" uses"));
        used.spec.shared = true;
        assert_eq!(wait_reason(&used, &others), None);
    }
}
