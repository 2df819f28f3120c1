//! Plans an agent's request to mount a CSI volume of one of its tasks.

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, CSIVolumeSource, Node, NodeSelector, PersistentVolume,
    PersistentVolumeSpec, SecretReference,
};
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSIDriverSpec, VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec,
    VolumeAttachmentStatus,
};
use kube::ResourceExt;
use stoa_manifests::csi::{
    self, DETACH_FINALIZER, EXTERNAL_ATTACHER_ANNOTATION, NODE_ID_ANNOTATION, RESERVED_PREFIX,
    TASK_ATTRIBUTES, VOLUME_SPEC_ANNOTATION,
};
use stoa_manifests::kinds::{GROUP, Task, VolumeObject};
use stoa_manifests::selector::matches_node;
use stoa_manifests::wire::CsiVolumeAccess;
use stoa_objects::keys;

use super::super::{new_metadata, read};
use super::{
    STORAGE_GROUP, attached_to, attachment_key, attachment_names, expansion, hand_to_node,
    plugin_of, set_acting_agent, store,
};
use crate::staged_txn::StagedTxn;
use crate::verbs::paired::claim_objects::{persistent_volume_key, volume_key};
use crate::write::WriteContext;

/// Attaches a volume of the task with this namespace, name and uid.
///
/// # Errors
/// Why the agent cannot mount it yet.
pub(super) fn plan(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    agent: &str,
    task: (&str, &str, &str),
    volume: &str,
) -> Result<CsiVolumeAccess, String> {
    let (namespace, ..) = task;
    let task = active_task(staged, agent, task);
    let task = task.ok_or("the task does not run on this agent")?;
    let volume = task
        .spec
        .volumes
        .iter()
        .find(|declared| declared.name == volume);
    let volume = volume.ok_or("the task has no such volume")?;
    let (mut access, driver) = match &volume.csi {
        Some(source) => inline(staged, source, namespace)?,
        None if volume.nfs.is_some() => {
            let mut access = CsiVolumeAccess::default();
            access.volume.nfs.clone_from(&volume.nfs);
            return Ok(access);
        }
        None => {
            let claim = volume.persistent_volume_claim.as_ref();
            let process = task.status.as_ref().and_then(|run| run.process.as_ref());
            let bound = claim.and_then(|claim| process?.claims.get(&claim.claim_name));
            let bound = bound
                .filter(|bound| bound.csi)
                .ok_or("it is not a CSI volume")?;
            persistent(staged, context, agent, &bound.persistent_volume)?
        }
    };
    if driver.pod_info_on_mount == Some(true) {
        let source = access.volume.csi.get_or_insert_default();
        let attributes = source.volume_attributes.get_or_insert_default();
        attributes.extend(pod_info(&task, volume.csi.is_some()));
    }
    access.fs_group_policy = driver.fs_group_policy;
    access.requires_republish = driver.requires_republish == Some(true);
    access.token_requests = driver.token_requests.unwrap_or_default();
    Ok(access)
}

/// Returns the task with this namespace, name and uid, if it runs on the agent.
pub(super) fn active_task(
    staged: &StagedTxn,
    agent: &str,
    (namespace, name, uid): (&str, &str, &str),
) -> Option<Task> {
    let task = staged.peek::<Task>(&keys::object(GROUP, "tasks", Some(namespace), name))?;
    let is_own =
        task.metadata.uid.as_deref() == Some(uid) && task.spec.agent.as_deref() == Some(agent);
    (is_own && task.status.as_ref()?.state.is_active()).then_some(task)
}

/// Returns the settings of a driver that supports this lifecycle mode.
fn driver_spec(staged: &StagedTxn, driver: &str, mode: &str) -> Result<CSIDriverSpec, String> {
    let found = staged.peek::<CSIDriver>(&keys::object(STORAGE_GROUP, "csidrivers", None, driver));
    let spec = found.map(|found| found.spec).unwrap_or_default();
    let is_supported = match spec.volume_lifecycle_modes.as_deref().unwrap_or_default() {
        [] => mode == "Persistent",
        modes => modes.iter().any(|supported| supported == mode),
    };
    let problem = || format!("no CSIDriver {driver} has {mode} in its volumeLifecycleModes");
    is_supported.then_some(spec).ok_or_else(problem)
}

fn inline(
    staged: &StagedTxn,
    source: &CSIVolumeSource,
    namespace: &str,
) -> Result<(CsiVolumeAccess, CSIDriverSpec), String> {
    let secret = source.node_publish_secret_ref.as_ref();
    let mut access = CsiVolumeAccess::default();
    access.volume.access_modes = Some(vec!["ReadWriteOnce".to_owned()]);
    access.volume.csi = Some(CSIPersistentVolumeSource {
        driver: source.driver.clone(),
        fs_type: source.fs_type.clone(),
        read_only: source.read_only,
        volume_attributes: source.volume_attributes.clone(),
        node_publish_secret_ref: secret.map(|secret| SecretReference {
            name: Some(secret.name.clone()),
            namespace: Some(namespace.to_owned()),
        }),
        ..CSIPersistentVolumeSource::default()
    });
    // Plugins trust these attributes to come from the cluster.
    let attributes = access.volume.csi.iter_mut();
    for attributes in attributes.flat_map(|source| &mut source.volume_attributes) {
        attributes.retain(|key, _| !key.starts_with(RESERVED_PREFIX));
    }
    Ok((access, driver_spec(staged, &source.driver, "Ephemeral")?))
}

fn persistent(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    agent: &str,
    name: &str,
) -> Result<(CsiVolumeAccess, CSIDriverSpec), String> {
    // The read guards the commit, so a Volume that is being deleted gets no new attachment.
    let data = read::<VolumeObject>(staged, &volume_key(name));
    let is_deleted = data
        .as_ref()
        .is_some_and(|data| data.metadata.deletion_timestamp.is_some());
    let status = data.and_then(|data| data.status).unwrap_or_default();
    let volume = read::<PersistentVolume>(staged, &persistent_volume_key(name));
    let volume = volume
        .and_then(|volume| volume.spec)
        .ok_or_else(|| match &status.message {
            Some(problem) => format!("it is not provisioned yet: {problem}"),
            None => "it is not provisioned yet".to_owned(),
        })?;
    let Some(source) = &volume.csi else {
        return without_driver(staged, agent, volume)
            .map(|access| (access, CSIDriverSpec::default()));
    };
    let driver = driver_spec(staged, &source.driver, "Persistent")?;
    let attachment = match attached_to(staged, agent, &attachment_names(source, agent)) {
        Some(attachment) => attachment,
        None if is_deleted => return Err("its Volume is being deleted".to_owned()),
        None => attach(staged, context, agent, (name, &volume), &driver)?,
    };
    if attachment.spec.source.persistent_volume_name.as_deref() != Some(name) {
        return Err("another PersistentVolume with its handle is in use".to_owned());
    }
    let awaited = expansion::awaited_bytes(staged, &volume);
    let own = status.csi.and_then(|status| status.node_expansion_bytes);
    let access = CsiVolumeAccess {
        publish_context: attached_status(attachment)?
            .attachment_metadata
            .unwrap_or_default(),
        node_expansion_bytes: own.or(awaited),
        awaits_expansion: awaited.is_some(),
        volume,
        ..CsiVolumeAccess::default()
    };
    Ok((access, driver))
}

/// Returns the access to an export or a directory. Its provisioner may have ignored the selected node.
fn without_driver(
    staged: &StagedTxn,
    agent: &str,
    volume: PersistentVolumeSpec,
) -> Result<CsiVolumeAccess, String> {
    let node = staged.peek::<Node>(&keys::object("", "nodes", None, agent));
    let labels = node
        .and_then(|node| node.metadata.labels)
        .unwrap_or_default();
    let required = volume
        .node_affinity
        .as_ref()
        .and_then(|affinity| affinity.required.as_ref());
    let is_reached = |selector: &NodeSelector| {
        selector
            .node_selector_terms
            .iter()
            .any(|term| matches_node(term, agent, &labels))
    };
    if required.is_none_or(is_reached) {
        Ok(CsiVolumeAccess {
            volume,
            ..CsiVolumeAccess::default()
        })
    } else {
        Err(
            "its nodeAffinity excludes this agent; delete the Pod or Task to place it again"
                .to_owned(),
        )
    }
}

/// Returns the status of a VolumeAttachment whose volume may be staged, or why it may not.
fn attached_status(attachment: VolumeAttachment) -> Result<VolumeAttachmentStatus, String> {
    let is_held = csi::is_held_by_node(&attachment);
    let is_external = attachment
        .annotations()
        .contains_key(EXTERNAL_ATTACHER_ANNOTATION);
    if csi::acting_agent(&attachment).is_empty() && !is_external {
        let driver = attachment.spec.attacher;
        return Err(format!(
            "it waits for an agent with the controller service of {driver}"
        ));
    }
    let status = attachment.status.unwrap_or_default();
    let (state, error) = match attachment.metadata.deletion_timestamp {
        None if is_held && status.attached => return Ok(status),
        None => ("attached", status.attach_error),
        Some(_) => ("detached", status.detach_error),
    };
    Err(match error.and_then(|error| error.message) {
        Some(problem) => format!("it is being {state}: {problem}"),
        None => format!("it is being {state}"),
    })
}

/// Creates the VolumeAttachment of a PersistentVolume, unless another agent has the volume.
fn attach(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    agent: &str,
    (name, volume): (&str, &PersistentVolumeSpec),
    driver: &CSIDriverSpec,
) -> Result<VolumeAttachment, String> {
    let source = volume.csi.clone().unwrap_or_default();
    let [single, own] = attachment_names(&source, agent);
    let (attachment_name, rivals) =
        if csi::is_multi_node(volume.access_modes.as_deref().unwrap_or_default()) {
            (own, vec![attachment_key(&single)])
        } else {
            (single.clone(), staged.keys(&attachment_key(&single)))
        };
    if let Some(rival) = rivals
        .iter()
        .find_map(|key| read::<VolumeAttachment>(staged, key))
    {
        return Err(format!("it is attached to agent {}", rival.spec.node_name));
    }
    let plugin = plugin_of(staged, agent, &source.driver).unwrap_or_default();
    let missing = || format!("this agent has no CSI plugin {}", source.driver);
    let node_id = plugin.node_id.ok_or_else(missing)?;
    let mut attachment = VolumeAttachment {
        metadata: new_metadata(context, None, &attachment_name),
        spec: VolumeAttachmentSpec {
            attacher: source.driver,
            node_name: agent.to_owned(),
            source: VolumeAttachmentSource {
                persistent_volume_name: Some(name.to_owned()),
                inline_volume_spec: None,
            },
        },
        status: Some(VolumeAttachmentStatus::default()),
    };
    let spec = serde_json::to_string(volume).expect("a typed object is plain data");
    attachment.annotations_mut().extend([
        (NODE_ID_ANNOTATION.to_owned(), node_id),
        (VOLUME_SPEC_ANNOTATION.to_owned(), spec),
    ]);
    let attaches = driver.attach_required != Some(false);
    if plugin.registered && attaches {
        hand_to_node(&mut attachment, &Default::default());
        attachment.status = Some(VolumeAttachmentStatus::default());
        attachment
            .annotations_mut()
            .insert(EXTERNAL_ATTACHER_ANNOTATION.to_owned(), "true".to_owned());
    } else if plugin.attach_required && attaches {
        attachment
            .finalizers_mut()
            .push(DETACH_FINALIZER.to_owned());
        set_acting_agent(&mut attachment, if plugin.controller { agent } else { "" });
    } else {
        hand_to_node(&mut attachment, &Default::default());
    }
    store(staged, &attachment);
    Ok(attachment)
}

/// Returns the attributes that a CSIDriver with `podInfoOnMount` gets.
fn pod_info(task: &Task, is_inline: bool) -> impl Iterator<Item = (String, String)> {
    let pod = task.spec.pod.as_ref();
    let uid = pod.map(|pod| pod.uid.clone()).or(task.uid());
    let account = pod.map(|pod| pod.service_account_name.clone());
    let values = [
        task.name_any(),
        task.namespace().unwrap_or_default(),
        uid.unwrap_or_default(),
        account.unwrap_or_default(),
        is_inline.to_string(),
    ];
    TASK_ATTRIBUTES
        .map(|key| format!("{RESERVED_PREFIX}{key}"))
        .into_iter()
        .zip(values)
}
