//! Explains claims, PersistentVolumes and Volumes, by the rules of `stoa_manifests::storage`.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Event, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use stoa_manifests::kinds::{Task, VolumeObject, VolumePhase};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::storage::import::{
    IMPORT_AGENT_ANNOTATION, SUPERSEDED_UID, awaiting_advice, lost_advice,
};
use stoa_manifests::storage::{
    self, CLAIM_FINALIZER, LOCAL_CLASS, LOCAL_DRIVER, NO_PROVISIONER, PROVISIONED_BY_ANNOTATION,
    STORAGE,
};

use super::pod::{latest_warnings, one_line};
use crate::finding::{Finding, ObjectName, Reason, finding, phrase};

/// The reason of the Event that says why a claim cannot be bound.
pub(crate) const FAILED_BINDING: &str = "FailedBinding";

pub(crate) fn is_terminating(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.deletion_timestamp.is_some()
}

/// Returns a finding such as `pvc/data is Bound: 1Gi on pv/pvc-1234`.
pub(crate) fn claim_state(claim: &PersistentVolumeClaim) -> Finding {
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    let status = claim.status.clone().unwrap_or_default();
    let phase = if is_terminating(claim) {
        "being deleted"
    } else {
        status.phase.as_deref().unwrap_or("Pending")
    };
    let size = status.capacity.as_ref().and_then(|all| all.get(STORAGE));
    match size.zip(storage::volume_name(claim)) {
        Some((size, volume)) => finding!(
            State,
            "{subject} is {phase}: {size} on {pv}",
            subject = ObjectName::new("pvc", name),
            phase,
            size = size.0,
            pv = ObjectName::new("pv", volume)
        ),
        None => finding!(
            State,
            "{subject} is {phase}",
            subject = ObjectName::new("pvc", name),
            phase
        ),
    }
}

/// Returns the claim's true conditions, which all report an unfinished change.
pub(crate) fn claim_conditions(claim: &PersistentVolumeClaim) -> impl Iterator<Item = Finding> {
    let status = claim.status.iter();
    let conditions = status.flat_map(|status| status.conditions.iter().flatten());
    conditions
        .filter(|condition| condition.status == "True")
        .map(|condition| {
            let details: String = condition
                .reason
                .iter()
                .chain(&condition.message)
                .map(|text| format!(": {}", one_line(text)))
                .collect();
            finding!(
                Condition,
                "{condition}{details}",
                condition = condition.type_,
                details
            )
        })
}

/// Says how a claim without its data gets it.
pub(crate) fn missing_data(claim: &PersistentVolumeClaim) -> Vec<Finding> {
    let phase = claim
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    let mut findings = Vec::new();
    if phase == Some("Lost") {
        findings.push(finding!(
            DataMissing,
            "it {advice}",
            advice = lost_advice(claim)
        ));
    } else if storage::awaits_import(claim) {
        let namespace = claim.namespace().unwrap_or_default();
        findings.push(finding!(
            DataMissing,
            "it {advice}",
            advice = awaiting_advice(&namespace, &claim.name_any())
        ));
    }

    // The user may not be allowed to read the class.
    if !findings.is_empty() && storage::class_name(claim) != LOCAL_CLASS {
        findings.push(finding!(
            Advice,
            "if its volume is not local, restore it with the tools of its storage"
        ));
    }
    if let Some(agent) = claim.annotations().get(IMPORT_AGENT_ANNOTATION) {
        findings.push(finding!(
            AwaitsImport,
            "only agent {agent} may get its volume, until an import has another --agent, or none",
            agent
        ));
    }
    findings
}

pub(crate) fn foreign_finalizers(claim: &PersistentVolumeClaim) -> impl Iterator<Item = Finding> {
    let finalizers = claim.metadata.finalizers.iter().flatten();
    let foreign = finalizers.filter(|name| *name != CLAIM_FINALIZER);
    foreign.map(|name| finding!(Finalizer, "waiting for the finalizer {name}", name))
}

pub(crate) fn claim_names(task: &Task) -> impl Iterator<Item = &str> {
    let volumes = task.spec.volumes.iter();
    volumes.filter_map(|volume| Some(volume.persistent_volume_claim.as_ref()?.claim_name.as_str()))
}

/// Returns the tasks that have mounted a claim, or wait to. Only the former keep a deleted claim.
pub(crate) fn users<'a>(claim: &PersistentVolumeClaim, tasks: &'a [Task]) -> Vec<&'a Task> {
    let uses = |task: &&Task| {
        let state = task
            .status
            .as_ref()
            .map_or(TaskState::Pending, |status| status.state);
        (state.is_active() || (state == TaskState::Pending && !is_terminating(claim)))
            && claim_names(task).any(|name| Some(name) == claim.metadata.name.as_deref())
    };
    tasks.iter().filter(uses).collect()
}

/// Explains what is wrong with the PersistentVolume that a claim names. `None` does not exist.
pub(crate) fn named_volume_problem(
    claim: &PersistentVolumeClaim,
    volume: Option<&PersistentVolume>,
) -> Option<Finding> {
    let problem = match volume {
        Some(volume) if storage::are_bound(claim, volume) => return None,
        Some(volume) => storage::check_match(claim, volume).err()?,
        None => "does not exist",
    };
    Some(finding!(
        VolumeMismatch,
        "{subject} {problem}",
        subject = ObjectName::new("pv", storage::volume_name(claim)?),
        problem
    ))
}

/// Explains why no volume is provisioned for an unbound claim when its first task is placed.
pub(crate) fn provisioning_problem(
    claim: &PersistentVolumeClaim,
    class: Option<&StorageClass>,
) -> Option<Finding> {
    let name = claim.spec.as_ref()?.storage_class_name.as_deref();
    let (Some(name), Some(class)) = (name, class) else {
        return Some(match name {
            None => finding!(
                NotProvisioned,
                "it has no storageClassName, and no StorageClass was the default"
            ),
            Some("") => finding!(
                NotProvisioned,
                "its storageClassName is empty, so no volume is provisioned"
            ),
            Some(name) => finding!(
                ObjectMissing,
                "{subject} does not exist",
                subject = ObjectName::new("storageclass", name)
            ),
        });
    };

    match class.provisioner.as_str() {
        LOCAL_DRIVER => Some(finding!(
            NotProvisioned,
            "it {problem}",
            problem = storage::local_size(claim).err()?
        )),
        NO_PROVISIONER => Some(finding!(
            NotProvisioned,
            "{subject} provisions no volumes",
            subject = ObjectName::new("storageclass", name)
        )),
        _ if storage::waits_for_consumer(class) => None,
        other => Some(finding!(
            AwaitsBinding,
            "it waits for the provisioner {other} of {storageclass}",
            other,
            storageclass = ObjectName::new("storageclass", name)
        )),
    }
}

/// Returns the problem in the controller's latest Event about an unbound claim, which has none if
/// the claim only waits for a task. Returns `None` without such an Event.
pub(crate) fn reported_problem(mut events: Vec<Event>) -> Option<Vec<Finding>> {
    events.retain(|event| {
        matches!(
            event.reason.as_deref(),
            Some(FAILED_BINDING | "WaitForFirstConsumer")
        )
    });
    let latest = events
        .into_iter()
        .max_by_key(|event| event.last_timestamp.clone())?;
    Some(latest_warnings(vec![latest], |reason| {
        reason == FAILED_BINDING
    }))
}

/// Whether a claim of this class can only be bound to a volume that an administrator creates.
pub(crate) fn needs_existing_volume(class: Option<&StorageClass>) -> bool {
    class.is_none_or(|class| class.provisioner == NO_PROVISIONER)
}

/// Explains why no PersistentVolume can serve a claim, one finding for each reason. Returns `None` if
/// one can.
pub(crate) fn mismatches(
    claim: &PersistentVolumeClaim,
    volumes: &[PersistentVolume],
) -> Option<Vec<Finding>> {
    let mut reasons: BTreeMap<&str, (usize, &str)> = BTreeMap::new();
    for volume in volumes {
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        let mut reason = storage::check_match(claim, volume).err()?;
        if volume
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref())
            == Some("Released")
        {
            reason = "is Released, because its claim was deleted; remove its spec.claimRef to \
                      use its data again";
        }
        reasons.entry(reason).or_insert((0, name)).0 += 1;
    }

    let reasons = reasons.into_iter().map(|(reason, found)| match found {
        (1, name) => finding!(
            VolumeMismatch,
            "{subject} {reason}",
            subject = ObjectName::new("pv", name),
            reason
        ),
        (count, name) => finding!(
            VolumeMismatch,
            "{subject} {reason}, like {others} more",
            subject = ObjectName::new("pv", name),
            reason,
            others = count - 1
        ),
    });
    let first = finding!(VolumeMismatch, "no PersistentVolume matches it");
    Some(vec![first.with_children(reasons)])
}

/// Says which nodes can reach a PersistentVolume, unless all can.
pub(crate) fn node_affinity(volume: &PersistentVolume) -> Option<Finding> {
    let terms = storage::node_terms(volume)?.iter().map(|term| {
        let required = term
            .match_expressions
            .iter()
            .chain(&term.match_fields)
            .flatten()
            .map(|requirement| match &requirement.values {
                Some(values) => format!(
                    "{} {} [{}]",
                    requirement.key,
                    requirement.operator,
                    values.join(", ")
                ),
                None => format!("{} {}", requirement.key, requirement.operator),
            });
        Vec::from_iter(required).join(" and ")
    });
    Some(finding!(
        VolumeAffinity,
        "the nodeAffinity of {pv} admits only nodes with {terms}",
        pv = ObjectName::new("pv", volume.metadata.name.as_deref()?),
        terms = Vec::from_iter(terms).join(", or ")
    ))
}

/// Returns the name of the Volume that may hold a PersistentVolume's data.
pub(crate) fn data_name(volume: &PersistentVolume) -> Option<&str> {
    match storage::local_volume_name(volume) {
        Some(name) => Some(name),
        None if provisioner(volume).is_some() => volume.metadata.name.as_deref(),
        None => None,
    }
}

fn provisioner(volume: &PersistentVolume) -> Option<&String> {
    volume
        .metadata
        .annotations
        .as_ref()?
        .get(PROVISIONED_BY_ANNOTATION)
}

/// Explains a PersistentVolume, starting with a one-line summary.
pub(crate) fn persistent_volume(volume: &PersistentVolume) -> Vec<Finding> {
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
        (_, None) => phrase!("no claim has taken it"),
        ("Bound", Some((name, space))) => phrase!(
            "it serves {pvc} in namespace {space}",
            pvc = ObjectName::new("pvc", name),
            space
        ),
        ("Released", Some((name, space))) if uid == Some(SUPERSEDED_UID) => {
            phrase!(
                "it is the old copy of the claim {space}/{name}, which an import has moved",
                space,
                name
            )
        }
        ("Released", Some((name, space))) => {
            phrase!("its claim {space}/{name} was deleted", space, name)
        }
        (_, Some((name, space))) => {
            phrase!("it is reserved for the claim {space}/{name}", space, name)
        }
    };
    let mut findings = vec![finding!(
        State,
        "{subject} is {phase}: {detail}",
        subject = ObjectName::new("pv", name),
        phase,
        detail
    )];
    findings.extend(status.message.as_deref().map(super::status_message));

    if phase == "Released" {
        findings.extend(reclaim_advice(volume));
    }
    findings
}

fn reclaim_advice(volume: &PersistentVolume) -> Vec<Finding> {
    let spec = volume.spec.as_ref();
    let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let deletion = match provisioner(volume) {
        Some(name) if policy == Some("Delete") => {
            return vec![finding!(
                Reclaim,
                "it is removed once {name} has deleted its data",
                name
            )];
        }
        Some(_) => finding!(
            Reclaim,
            "to delete it with its data, set spec.persistentVolumeReclaimPolicy to Delete"
        ),
        None => finding!(
            Reclaim,
            "no provisioner created it, so deleting it does not delete its data"
        ),
    };
    let reuse = finding!(
        Reclaim,
        "its data is kept; to give it to a new claim, remove spec.claimRef"
    );
    vec![reuse, deletion]
}

/// Whether a Volume is ready, has its size and is not being deleted.
pub(crate) fn is_settled(volume: &VolumeObject) -> bool {
    let mut status = volume.status.iter();
    volume.metadata.deletion_timestamp.is_none()
        && status.any(|status| {
            status.phase == VolumePhase::Ready
                && status.waiting.is_none()
                && status.message.is_none()
        })
}

/// Explains a Volume, starting with a one-line summary.
pub(crate) fn volume(volume: &VolumeObject) -> Vec<Finding> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let spec = &volume.spec;
    let status = volume.status.clone().unwrap_or_default();
    let agent = &spec.agent;
    let is_unusable = volume
        .condition("Ready")
        .is_some_and(|condition| condition.status == "False");
    let phase = if status.phase == VolumePhase::Ready && is_unusable {
        "not ready".to_owned()
    } else {
        format!("{:?}", status.phase)
    };
    let size = status.size.as_ref().unwrap_or(&spec.size);
    let place = match &spec.csi {
        Some(csi) => phrase!(
            "from the CSI plugin {driver} of agent {agent}",
            driver = csi.driver,
            agent
        ),
        None => phrase!(
            "on agent {agent}, charged to {pool}",
            agent,
            pool = ObjectName::pool(&spec.pool)
        ),
    };
    let mut findings = vec![finding!(
        State,
        "{subject} is {phase}: {size} {place}",
        subject = ObjectName::new("volume", name),
        phase,
        size,
        place
    )];
    let is_allocated = status.allocated.is_some();
    findings.extend(status.waiting.map(|reason| {
        finding!(
            WaitsFor,
            "waits for {size}: {reason}",
            size = spec.size,
            reason
        )
    }));

    if is_allocated && status.size.is_none() && status.message.is_none() {
        findings.push(finding!(
            WaitsFor,
            "its agent has not created it yet; see `stoa why {agent}`",
            agent = ObjectName::new("agent", agent)
        ));
    }
    if let Some(message) = &status.message {
        findings.push(Finding::quote(Reason::StatusMessage, message));
    }
    if volume.awaits_import() {
        findings.push(finding!(AwaitsImport, "its claim awaits an import"));
    }
    findings.extend(
        status
            .not_enforced
            .iter()
            .map(|limit| finding!(NotEnforced, "not enforced: {limit}", limit)),
    );
    findings
}

/// Explains what a Volume of `kube-system` is for. `found` is the PersistentVolume of its name.
pub(crate) fn served_volume(name: &str, found: Option<&PersistentVolume>) -> Option<Finding> {
    let Some(volume) = found.filter(|volume| data_name(volume) == Some(name)) else {
        let text = finding!(
            VolumePurpose,
            "no PersistentVolume describes it, so no claim can mount it"
        );
        return name.starts_with("pvc-").then_some(text);
    };
    let claim = storage::claim_ref(volume)
        .and_then(|to| to.namespace.as_ref().zip(to.name.as_ref()))
        .map(|(namespace, name)| phrase!(", for the claim {namespace}/{name}", namespace, name));
    Some(finding!(
        VolumePurpose,
        "it holds the data of {pv}{claim}",
        pv = ObjectName::new("pv", name),
        claim
    ))
}
