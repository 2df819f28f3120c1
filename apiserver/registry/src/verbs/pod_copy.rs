//! Creates the Pods of one template as copies of the first. A controller's transaction has hundreds of Pods
//! that differ only in name and index. Defaults, validation, the built-in admission, the conversion to a Task
//! and the encoding run once for all of them. Quotas, validating policies and webhooks see each Pod.
//!
//! Like `task_status.rs`, it rejects nothing: whatever it does not cover takes the general path.

use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Map, Value, json};
use stoa_manifests::kinds::{Task, TaskStatus};
use stoa_manifests::workload::COMPLETION_INDEX_KEY;
use stoa_manifests::{codec, names};
use stoa_objects::metadata;
use stoa_objects::object::{self, FieldNames, ObjectText};
use stoa_objects::status::StatusError;

use super::paired::derived::mark_task;
use super::paired::pod::next_queue_time;
use super::{PlannedResult, admit};
use crate::draft::DraftObject;
use crate::draft::pod_template::{AdmittedPodTemplate, CompletedPodPair, PodCopy, SharedPodPair};
use crate::kinds::pod::task;
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::{StagedTxn, staged_item};
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// The fields in which two copies of a Pod differ.
const POD_FIELDS: FieldNames<'_> = FieldNames {
    metadata: &["annotations", "generateName", "labels", "name", "uid"],
    spec: &["hostname"],
};

/// Likewise for their Tasks, besides the time in the queue.
const TASK_FIELDS: FieldNames<'_> = FieldNames {
    metadata: &["annotations", "labels", "name", "ownerReferences", "uid"],
    spec: &["network", "pod"],
};

/// Whether later writes may be copies of this one.
pub(super) fn is_candidate(write: &ObjectWrite, context: &WriteContext<'_>) -> bool {
    write.is_pod()
        && write.action == WriteAction::Create
        && write.subresource.is_empty()
        && context.user.is_system()
        && context.adopted_uid.is_none()
        && !write.name.is_empty()
        && metadata::text(&write.input.value, "name") == write.name
        && !admit::may_mutate_dynamically(write, context)
}

impl AdmittedPodTemplate {
    /// Returns the template of an admitted Pod, unless more than its identity depends on its name.
    pub(super) fn new(write: &ObjectWrite, admitted: &DraftObject) -> Option<Self> {
        let pod = admitted.typed::<Pod>().ok()?;
        let spec = pod.spec.as_ref().filter(|spec| !depends_on_name(spec))?;
        // The name of the token's volume comes from the controller's uid.
        let mut owners = pod.metadata.owner_references.iter().flatten();
        let owner = owners.find(|owner| owner.controller == Some(true))?;
        let mut copy = DraftObject::from(Value::clone(admitted));
        copy.decoded.task_spec = Some(admitted.decoded.task_spec.clone()?);
        Some(Self {
            namespace: write.namespace.clone(),
            input: write.input.value.clone(),
            encoded: staged_item(&write.key(), object::encode(admitted), 0),
            pod: copy,
            // Placement rules can take the value of any label.
            may_change_index: owner.kind == "Job"
                && pod.metadata.owner_references.iter().flatten().count() == 1
                && spec.affinity.is_none()
                && spec.topology_spread_constraints.is_none(),
            pair: SharedPodPair::default(),
        })
    }

    /// Returns the link for the Pod that was admitted or copied last.
    pub(super) fn link(&self) -> PodCopy {
        let pick = |part: &str, names: &[&str]| {
            let fields = names
                .iter()
                .filter_map(|name| Some((*name, self.pod[part].get(name)?.clone())));
            Value::from_iter(fields)
        };
        let parts = [
            ("metadata", pick("metadata", POD_FIELDS.metadata)),
            ("spec", pick("spec", POD_FIELDS.spec)),
        ];
        PodCopy {
            pair: Arc::clone(&self.pair),
            identity: Value::from_iter(parts),
        }
    }

    /// Gives the Pod the identity in the request. Returns `None` if that differs in more, or is invalid.
    fn rename(&mut self, write: &ObjectWrite) -> Option<()> {
        let input = &write.input.value;
        let mut renamed = |path: &[&str], is_valid: fn(&str) -> bool| {
            let (last, parents) = path.split_last()?;
            let wanted = parents
                .iter()
                .fold(input, |outer, name| &outer[name])
                .get(last);
            for object in [&mut self.input, self.pod.bookkeeping_mut()] {
                let known = path
                    .iter()
                    .try_fold(object, |outer, name| outer.get_mut(name));
                if let Some((known, wanted)) = known
                    .zip(wanted)
                    .filter(|(known, wanted)| *known != *wanted)
                {
                    *known = wanted.as_str().filter(|text| is_valid(text))?.into();
                }
            }
            Some(())
        };
        let is_index = |text: &str| {
            text.parse::<u32>()
                .is_ok_and(|index| index.to_string() == text)
        };
        renamed(&["metadata", "name"], |text| {
            names::dns_subdomain(text).is_none()
        })?;
        if self.may_change_index {
            renamed(&["metadata", "generateName"], |text| {
                text.ends_with('-') && names::dns_subdomain(&format!("{text}a")).is_none()
            })?;
            renamed(&["metadata", "labels", COMPLETION_INDEX_KEY], is_index)?;
            renamed(&["metadata", "annotations", COMPLETION_INDEX_KEY], is_index)?;
            renamed(&["spec", "hostname"], |text| {
                names::dns_label(text).is_none()
            })?;
        }
        (self.namespace == write.namespace && self.input == *input).then_some(())
    }
}

fn depends_on_name(spec: &PodSpec) -> bool {
    let mut volumes = spec.volumes.iter().flatten();
    spec.subdomain.is_some()
        || spec.hostname_override.is_some()
        || volumes.any(|volume| volume.ephemeral.is_some())
}

/// Plans the write as a copy of the previous one. Returns `None` if it needs the general path.
pub(super) fn try_create(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
    mut template: AdmittedPodTemplate,
) -> Option<Result<PlannedResult, StatusError>> {
    template.rename(write)?;
    let key = write.key();
    if staged.read_encoded(&key).is_some() {
        return None;
    }
    context.generated_name = None;
    template.pod.bookkeeping_mut()["metadata"]["uid"] = context.ids.uid().into();
    let admitted = admit::run_for_copy(AdmissionAttributes {
        staged,
        write,
        context,
        object: template.pod,
        old: None,
        warnings: Vec::new(),
    });
    let warnings;
    (template.pod, warnings) = match admitted {
        Ok(admitted) => admitted,
        Err(failure) => return Some(Err(failure)),
    };
    let link = template.link();
    let text = ObjectText::split(&template.encoded).expect("an admitted Pod has a spec");
    staged.put_encoded(&key, text.encode_fields(&link.identity, POD_FIELDS));
    staged.decoded_mut(&key).pod_copy = Some(link);
    context.pod_template = Some(template);
    Some(Ok(PlannedResult::stored(write, 201, key, warnings)))
}

impl PodCopy {
    /// Makes this Pod and its Task, which the general path has completed, the pair that the others copy.
    pub(super) fn share(
        self,
        staged: &mut StagedTxn,
        (pod_key, task_key): (&Bytes, &Bytes),
    ) -> Option<()> {
        let task = staged.read_encoded(task_key)?;
        let Task { spec, status, .. } = object::decode_as(&task.value)?;
        let pair = CompletedPodPair {
            pod: staged.read_encoded(pod_key)?,
            task,
            network: spec.network,
            settings: spec.pod,
            status: status?,
        };
        self.pair.set(pair).ok()
    }

    /// Stages the Pod and its Task as copies. Returns `None` if no Pod of the template is complete yet, or
    /// a Task has the name.
    pub(super) fn complete(
        &self,
        staged: &mut StagedTxn,
        context: &mut WriteContext<'_>,
        (pod_key, task_key): (&Bytes, &Bytes),
    ) -> Option<()> {
        let pair = self.pair.get()?;
        if staged.read_encoded(task_key).is_some() {
            return None;
        }

        let name = metadata::text(&self.identity, "name");
        let uid = metadata::text(&self.identity, "uid");
        let pod = ObjectText::split(&pair.pod)?;
        let task = ObjectText::split(&pair.task)?;
        let mut network = pair.network.clone();
        if let Some(hostname) = network
            .as_mut()
            .and_then(|network| network.hostname.as_mut())
        {
            *hostname =
                task::hostname_of(self.identity["spec"]["hostname"].as_str().unwrap_or(name));
        }
        let mut settings = pair.settings.clone()?;
        uid.clone_into(&mut settings.uid);
        let status = TaskStatus {
            queued_at: Some(next_queue_time(context)),
            ..pair.status.clone()
        };
        let mut marks = ObjectMeta {
            name: Some(name.to_owned()),
            uid: Some(context.ids.uid()),
            ..ObjectMeta::default()
        };
        mark_task(&mut marks, uid);
        let mut changed = json!({"metadata": marks, "spec": {"network": network, "pod": settings}});
        for field in ["labels", "annotations"] {
            let mut entries: Map<String, Value> =
                codec::from_str(task.metadata_text(field)).unwrap_or_default();
            let index = self.identity["metadata"][field].get(COMPLETION_INDEX_KEY);
            entries.extend(index.map(|index| (COMPLETION_INDEX_KEY.to_owned(), index.clone())));
            if !task.metadata_text(field).is_empty() {
                changed["metadata"][field] = entries.into();
            }
        }
        staged.put_encoded(pod_key, pod.encode_fields(&self.identity, POD_FIELDS));
        staged.put_encoded(
            task_key,
            task.encode_with_status(&changed, TASK_FIELDS, Some(&status)),
        );
        Some(())
    }
}

#[cfg(test)]
mod tests;
