//! Explains claims, PersistentVolumes and Volumes, by the rules of `manifests::storage`.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Event, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use manifests::kinds::{Task, VolumeObject, VolumePhase};
use manifests::lifecycle::TaskState;
use manifests::storage::import::{
    IMPORT_AGENT_ANNOTATION, SUPERSEDED_UID, awaiting_advice, lost_advice,
};
use manifests::storage::{
    self, CLAIM_FINALIZER, LOCAL_CLASS, LOCAL_DRIVER, NO_PROVISIONER, PROVISIONED_BY_ANNOTATION,
    STORAGE,
};

use super::pod::{latest_warnings, one_line};

/// The reason of the Event that says why a claim cannot be bound.
pub(crate) const FAILED_BINDING: &str = "FailedBinding";

pub(crate) fn is_terminating(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.deletion_timestamp.is_some()
}

/// Returns a line such as `pvc/data is Bound: 1Gi on pv/pvc-1234`.
pub(crate) fn claim_state(claim: &PersistentVolumeClaim) -> String {
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    let status = claim.status.clone().unwrap_or_default();
    let phase = if is_terminating(claim) {
        "being deleted"
    } else {
        status.phase.as_deref().unwrap_or("Pending")
    };
    let size = status.capacity.as_ref().and_then(|all| all.get(STORAGE));
    match size.zip(storage::volume_name(claim)) {
        Some((size, volume)) => format!("pvc/{name} is {phase}: {} on pv/{volume}", size.0),
        None => format!("pvc/{name} is {phase}"),
    }
}

/// Returns the claim's true conditions, which all report an unfinished change.
pub(crate) fn claim_conditions(claim: &PersistentVolumeClaim) -> impl Iterator<Item = String> {
    let status = claim.status.iter();
    let conditions = status.flat_map(|status| status.conditions.iter().flatten());
    conditions.filter(|one| one.status == "True").map(|one| {
        let details = one.reason.iter().chain(&one.message);
        details.fold(one.type_.clone(), |line, text| {
            format!("{line}: {}", one_line(text))
        })
    })
}

/// Says how a claim without its data gets it.
pub(crate) fn missing_data(claim: &PersistentVolumeClaim) -> Vec<String> {
    let phase = claim.status.as_ref().and_then(|it| it.phase.as_deref());
    let mut lines = Vec::new();
    if phase == Some("Lost") {
        lines.push(format!("it {}", lost_advice(claim)));
    } else if storage::awaits_import(claim) {
        let namespace = claim.namespace().unwrap_or_default();
        lines.push(format!(
            "it {}",
            awaiting_advice(&namespace, &claim.name_any())
        ));
    }
    // The user may not be allowed to read the class.
    if !lines.is_empty() && storage::class_name(claim) != LOCAL_CLASS {
        lines.push(
            "if its volume is not local, restore it with the tools of its storage".to_owned(),
        );
    }
    if let Some(agent) = claim.annotations().get(IMPORT_AGENT_ANNOTATION) {
        lines.push(format!(
            "only agent {agent} may get its volume, until an import has another --agent, or none"
        ));
    }
    lines
}

pub(crate) fn foreign_finalizers(claim: &PersistentVolumeClaim) -> impl Iterator<Item = String> {
    let finalizers = claim.metadata.finalizers.iter().flatten();
    let foreign = finalizers.filter(|name| *name != CLAIM_FINALIZER);
    foreign.map(|name| format!("waiting for the finalizer {name}"))
}

pub(crate) fn claim_names(task: &Task) -> impl Iterator<Item = &str> {
    let volumes = task.spec.volumes.iter();
    volumes.filter_map(|one| Some(one.persistent_volume_claim.as_ref()?.claim_name.as_str()))
}

/// Returns the tasks that have mounted a claim, or wait to. Only the former keep a deleted claim.
pub(crate) fn users<'a>(claim: &PersistentVolumeClaim, tasks: &'a [Task]) -> Vec<&'a Task> {
    let uses = |task: &&Task| {
        let state = task
            .status
            .as_ref()
            .map_or(TaskState::Pending, |it| it.state);
        (state.is_active() || (state == TaskState::Pending && !is_terminating(claim)))
            && claim_names(task).any(|name| Some(name) == claim.metadata.name.as_deref())
    };
    tasks.iter().filter(uses).collect()
}

/// Explains what is wrong with the PersistentVolume that a claim names. `None` does not exist.
pub(crate) fn named_volume_problem(
    claim: &PersistentVolumeClaim,
    volume: Option<&PersistentVolume>,
) -> Option<String> {
    let problem = match volume {
        Some(volume) if storage::are_bound(claim, volume) => return None,
        Some(volume) => storage::check_match(claim, volume).err()?,
        None => "does not exist",
    };
    Some(format!("pv/{} {problem}", storage::volume_name(claim)?))
}

/// Explains why no volume is provisioned for an unbound claim when its first task is placed.
pub(crate) fn provisioning_problem(
    claim: &PersistentVolumeClaim,
    class: Option<&StorageClass>,
) -> Option<String> {
    let name = claim.spec.as_ref()?.storage_class_name.as_deref();
    let (Some(name), Some(class)) = (name, class) else {
        return Some(match name {
            None => "it has no storageClassName, and no StorageClass was the default".to_owned(),
            Some("") => "its storageClassName is empty, so no volume is provisioned".to_owned(),
            Some(name) => format!("storageclass/{name} does not exist"),
        });
    };
    match class.provisioner.as_str() {
        LOCAL_DRIVER => Some(format!("it {}", storage::local_size(claim).err()?)),
        NO_PROVISIONER => Some(format!("storageclass/{name} provisions no volumes")),
        _ if storage::waits_for_consumer(class) => None,
        other => Some(format!(
            "it waits for the provisioner {other} of storageclass/{name}"
        )),
    }
}

/// Returns the problem in the controller's latest Event about an unbound claim, which has none if
/// the claim only waits for a task. Returns `None` without such an Event.
pub(crate) fn reported_problem(mut events: Vec<Event>) -> Option<Vec<String>> {
    events.retain(|it| {
        matches!(
            it.reason.as_deref(),
            Some(FAILED_BINDING | "WaitForFirstConsumer")
        )
    });
    let latest = events
        .into_iter()
        .max_by_key(|it| it.last_timestamp.clone())?;
    Some(latest_warnings(vec![latest], |reason| {
        reason == FAILED_BINDING
    }))
}

/// Whether a claim of this class can only be bound to a volume that an administrator creates.
pub(crate) fn needs_existing_volume(class: Option<&StorageClass>) -> bool {
    class.is_none_or(|class| class.provisioner == NO_PROVISIONER)
}

/// Explains why no PersistentVolume can serve a claim, one line for each reason. Returns `None` if
/// one can.
pub(crate) fn mismatches(
    claim: &PersistentVolumeClaim,
    volumes: &[PersistentVolume],
) -> Option<Vec<String>> {
    let mut reasons: BTreeMap<&str, (usize, &str)> = BTreeMap::new();
    for volume in volumes {
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        let reason = storage::check_match(claim, volume).err()?;
        reasons.entry(reason).or_insert((0, name)).0 += 1;
    }
    let reasons = reasons.into_iter().map(|(reason, found)| match found {
        (1, name) => format!("  pv/{name} {reason}"),
        (count, name) => format!("  pv/{name} {reason}, like {} more", count - 1),
    });
    let first = "no PersistentVolume matches it".to_owned();
    Some(std::iter::once(first).chain(reasons).collect())
}

/// Says which nodes can reach a PersistentVolume, unless all can.
pub(crate) fn node_affinity(volume: &PersistentVolume) -> Option<String> {
    let terms = storage::node_terms(volume)?.iter().map(|term| {
        let required = term.match_expressions.iter().chain(&term.match_fields);
        let required = required.flatten().map(|one| match &one.values {
            Some(values) => format!("{} {} [{}]", one.key, one.operator, values.join(", ")),
            None => format!("{} {}", one.key, one.operator),
        });
        Vec::from_iter(required).join(" and ")
    });
    Some(format!(
        "the nodeAffinity of pv/{} admits only nodes with {}",
        volume.metadata.name.as_deref()?,
        Vec::from_iter(terms).join(", or ")
    ))
}

/// Returns the name of the Volume that may hold a PersistentVolume's data.
pub(crate) fn data_name(volume: &PersistentVolume) -> Option<&str> {
    let provisioned = volume
        .metadata
        .name
        .as_deref()
        .filter(|_| provisioner(volume).is_some());
    storage::local_volume_name(volume).or(provisioned)
}

fn provisioner(volume: &PersistentVolume) -> Option<&String> {
    volume
        .metadata
        .annotations
        .as_ref()?
        .get(PROVISIONED_BY_ANNOTATION)
}

/// Explains a PersistentVolume, starting with a one-line summary.
pub(crate) fn persistent_volume(volume: &PersistentVolume) -> Vec<String> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let status = volume.status.clone().unwrap_or_default();
    let phase = status.phase.as_deref().unwrap_or("Pending");
    let claim = storage::claim_ref(volume).map(|to| {
        let name = to.name.as_deref();
        let namespace = to.namespace.as_deref();
        (name.unwrap_or_default(), namespace.unwrap_or_default())
    });
    let uid = storage::claim_ref(volume).and_then(|to| to.uid.as_deref());
    let detail = match (phase, claim) {
        (_, None) => "no claim has taken it".to_owned(),
        ("Bound", Some((name, space))) => format!("it serves pvc/{name} in namespace {space}"),
        ("Released", Some((name, space))) if uid == Some(SUPERSEDED_UID) => {
            format!("it is the old copy of the claim {space}/{name}, which an import has moved")
        }
        ("Released", Some((name, space))) => format!("its claim {space}/{name} was deleted"),
        (_, Some((name, space))) => format!("it is reserved for the claim {space}/{name}"),
    };
    let mut lines = vec![format!("pv/{name} is {phase}: {detail}")];
    lines.extend(status.message.as_deref().map(one_line));
    if phase == "Released" {
        lines.extend(reclaim_advice(volume));
    }
    lines
}

fn reclaim_advice(volume: &PersistentVolume) -> Vec<String> {
    let spec = volume.spec.as_ref();
    let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let deletion = match provisioner(volume) {
        Some(name) if policy == Some("Delete") => {
            return vec![format!("it is removed once {name} has deleted its data")];
        }
        Some(_) => "to delete it with its data, set spec.persistentVolumeReclaimPolicy to Delete",
        None => "no provisioner created it, so deleting it does not delete its data",
    };
    let reuse = "its data is kept; to give it to a new claim, remove spec.claimRef";
    vec![reuse.to_owned(), deletion.to_owned()]
}

/// Whether a Volume is ready, has its size and is not being deleted.
pub(crate) fn is_settled(volume: &VolumeObject) -> bool {
    let mut status = volume.status.iter();
    volume.metadata.deletion_timestamp.is_none()
        && status.any(|it| {
            it.phase == VolumePhase::Ready && it.waiting.is_none() && it.message.is_none()
        })
}

/// Explains a Volume, starting with a one-line summary.
pub(crate) fn volume(volume: &VolumeObject) -> Vec<String> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let spec = &volume.spec;
    let status = volume.status.clone().unwrap_or_default();
    let agent = &spec.agent;
    let is_unusable = volume
        .condition("Ready")
        .is_some_and(|it| it.status == "False");
    let phase = if status.phase == VolumePhase::Ready && is_unusable {
        "not ready".to_owned()
    } else {
        format!("{:?}", status.phase)
    };
    let size = status.size.as_ref().unwrap_or(&spec.size);
    let place = match &spec.csi {
        Some(csi) => format!("from the CSI plugin {} of agent {agent}", csi.driver),
        None => format!("on agent {agent}, charged to pool {}", spec.pool),
    };
    let mut lines = vec![format!("volume/{name} is {phase}: {size} {place}")];
    let is_allocated = status.allocated.is_some();
    lines.extend(
        status
            .waiting
            .map(|reason| format!("waits for {}: {reason}", spec.size)),
    );
    if is_allocated && status.size.is_none() && status.message.is_none() {
        lines.push(format!(
            "its agent has not created it yet; see `stoa why agent/{agent}`"
        ));
    }
    lines.extend(status.message);
    if volume.awaits_import() {
        lines.push("its claim awaits an import".to_owned());
    }
    lines.extend(
        status
            .not_enforced
            .iter()
            .map(|limit| format!("not enforced: {limit}")),
    );
    lines
}

/// Explains what a Volume of `kube-system` is for. `found` is the PersistentVolume of its name.
pub(crate) fn served_volume(name: &str, found: Option<&PersistentVolume>) -> Option<String> {
    let Some(volume) = found.filter(|volume| data_name(volume) == Some(name)) else {
        let text = "no PersistentVolume describes it, so no claim can mount it";
        return name.starts_with("pvc-").then(|| text.to_owned());
    };
    let claim =
        storage::claim_ref(volume).and_then(|to| to.namespace.as_ref().zip(to.name.as_ref()));
    let claim = claim.map(|(namespace, name)| format!(", for the claim {namespace}/{name}"));
    Some(format!(
        "it holds the data of pv/{name}{}",
        claim.unwrap_or_default()
    ))
}
