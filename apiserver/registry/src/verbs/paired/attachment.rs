//! Plans the requests of an agent about CSI volumes. A VolumeAttachment is named after the volume's
//! handle, so the store itself keeps a single-writer volume from being attached to two agents.

mod expansion;
mod mount;
mod usage;

use std::collections::BTreeMap;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{CSIPersistentVolumeSource, PersistentVolume, SecretReference};
use k8s_openapi::api::storage::v1::{VolumeAttachment, VolumeAttachmentStatus, VolumeError};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use sha2::{Digest, Sha256};
use stoa_manifests::csi::{
    self, ACTING_AGENT_ANNOTATION, CsiSecret, DETACH_FINALIZER, NODE_ID_ANNOTATION,
    UNSTAGE_FINALIZER,
};
use stoa_manifests::kinds::{Agent, CsiPlugin, GROUP, VolumeObject};
use stoa_manifests::wire::{AttachOutcome, CsiInstruction, CsiRequest, CsiVolumeAccess};
use stoa_objects::keys;

use super::claim::mark_deleted;
use super::claim_objects::{persistent_volume_key, volume_key};
use super::{put, read};
use crate::staged_txn::StagedTxn;
use crate::verbs::delete;
use crate::write::WriteContext;

const STORAGE_GROUP: &str = "storage.k8s.io";

/// Plans a request of `agent`. One about an object that is not the agent's changes nothing.
pub fn plan(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    agent: &str,
    request: &CsiRequest,
) -> CsiInstruction {
    let instruction = match request {
        CsiRequest::Mount {
            namespace,
            task,
            uid,
            volume,
        } => {
            let access = mount::plan(staged, context, agent, (namespace, task, uid), volume);
            return access.map_or_else(CsiInstruction::Wait, |access| {
                CsiInstruction::Mount(access.into())
            });
        }
        CsiRequest::Release {
            persistent_volume,
            attachment,
        } => release(
            staged,
            context,
            agent,
            persistent_volume,
            attachment.as_deref(),
        ),
        CsiRequest::Expanded {
            persistent_volume,
            bytes,
        } => {
            expansion::complete(staged, agent, persistent_volume, *bytes);
            None
        }
        CsiRequest::ClaimUsage {
            namespace,
            task,
            uid,
            claim,
            filling_up,
        } => {
            if let Some(task) = mount::active_task(staged, agent, (namespace, task, uid)) {
                let now = Time(context.now);
                usage::record(staged, &task, claim, filling_up.as_deref(), &now);
            }
            None
        }
        CsiRequest::ReadAttachment(name) => {
            awaiting_call(staged, agent, name).and_then(|attachment| controller_call(&attachment))
        }
        CsiRequest::Report {
            attachment,
            uid,
            outcome,
        } => {
            let found = awaiting_call(staged, agent, attachment);
            if let Some(found) =
                found.filter(|attachment| attachment.metadata.uid.as_ref() == Some(uid))
            {
                record(staged, found, outcome, Time(context.now));
            }
            None
        }
        CsiRequest::ReadVolume(name) => read_volume(staged, agent, name),
    };
    instruction.unwrap_or(CsiInstruction::Done)
}

/// Returns the Secrets that the agent needs for an instruction, and may therefore read.
pub fn secrets(instruction: &CsiInstruction) -> BTreeMap<CsiSecret, SecretReference> {
    let named = match instruction {
        CsiInstruction::Done | CsiInstruction::Wait(_) => Vec::new(),
        CsiInstruction::Mount(access) => {
            let source = access.volume.csi.clone().unwrap_or_default();
            let expand = source.node_expand_secret_ref;
            vec![
                (CsiSecret::NodeStage, source.node_stage_secret_ref),
                (CsiSecret::NodePublish, source.node_publish_secret_ref),
                (
                    CsiSecret::NodeExpand,
                    access.node_expansion_bytes.and(expand),
                ),
            ]
        }
        CsiInstruction::Attach(access) | CsiInstruction::Detach(access) => {
            let source = access.volume.csi.clone().unwrap_or_default();
            vec![(
                CsiSecret::ControllerPublish,
                source.controller_publish_secret_ref,
            )]
        }
        CsiInstruction::Provision { volume, .. } => {
            let is_created = volume
                .status
                .as_ref()
                .is_some_and(|status| status.csi.is_some());
            let calls = if is_created && volume.metadata.deletion_timestamp.is_none() {
                CsiSecret::ControllerExpand
            } else {
                CsiSecret::Provisioner
            };
            vec![(
                calls,
                volume.spec.csi.as_ref().and_then(|spec| spec.secret(calls)),
            )]
        }
    };
    let named = named.into_iter();
    named
        .filter_map(|(calls, secret)| Some((calls, secret?)))
        .collect()
}

fn attachment_key(name: &str) -> Bytes {
    keys::object(STORAGE_GROUP, "volumeattachments", None, name)
}

/// Returns the name of a volume's VolumeAttachment if it can have only one, and the name of the one
/// for `agent` otherwise. The first is a prefix of the second.
fn attachment_names(source: &CSIPersistentVolumeSource, agent: &str) -> [String; 2] {
    let hash = |text: &str| base16ct::lower::encode_string(&Sha256::digest(text))[..32].to_owned();
    let volume = hash(&format!("{}/{}", source.driver, source.volume_handle));
    [
        format!("csi-{volume}"),
        format!("csi-{volume}-{}", hash(agent)),
    ]
}

/// Returns the first of these VolumeAttachments that attaches its volume to `agent`.
fn attached_to(staged: &mut StagedTxn, agent: &str, names: &[String]) -> Option<VolumeAttachment> {
    let mut found = names
        .iter()
        .filter_map(|name| read(staged, &attachment_key(name)));
    found.find(|attachment: &VolumeAttachment| attachment.spec.node_name == agent)
}

fn plugin_of(staged: &StagedTxn, agent: &str, driver: &str) -> Option<CsiPlugin> {
    let agent: Agent = staged.peek(&keys::object(GROUP, "agents", None, agent))?;
    let mut plugins = agent.status?.csi_plugins.into_iter();
    plugins.find(|plugin| plugin.driver == driver)
}

fn set_acting_agent(attachment: &mut VolumeAttachment, agent: &str) {
    let annotations = attachment.annotations_mut();
    annotations.insert(ACTING_AGENT_ANNOTATION.to_owned(), agent.to_owned());
}

/// Stores a VolumeAttachment, or removes it if nothing keeps it.
fn store(staged: &mut StagedTxn, attachment: &VolumeAttachment) {
    let key = attachment_key(&attachment.name_any());
    if attachment.metadata.deletion_timestamp.is_some() && attachment.finalizers().is_empty() {
        delete::remove(staged, &key)
    } else {
        put(staged, &key, attachment)
    }
}

fn release(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    agent: &str,
    persistent_volume: &str,
    attachment: Option<&str>,
) -> Option<CsiInstruction> {
    let names = match attachment {
        Some(name) => vec![name.to_owned()],
        None => {
            let volume: PersistentVolume =
                staged.peek(&persistent_volume_key(persistent_volume))?;
            attachment_names(&volume.spec?.csi?, agent).into()
        }
    };
    let mut attachment = attached_to(staged, agent, &names)?;
    let driver = csi::attached_volume(&attachment)?.csi?.driver;
    if attachment.spec.source.persistent_volume_name.as_deref()? != persistent_volume {
        return None;
    }
    // An agent that is still attaching the volume keeps it, so that it detaches only afterwards.
    if csi::is_held_by_node(&attachment) {
        attachment
            .finalizers_mut()
            .retain(|finalizer| finalizer != UNSTAGE_FINALIZER);
        if !plugin_of(staged, agent, &driver).is_some_and(|plugin| plugin.controller) {
            set_acting_agent(&mut attachment, "");
        }
    }
    mark_deleted(&mut attachment.metadata, context);
    store(staged, &attachment);
    None
}

/// Returns a VolumeAttachment that waits for a controller call of `agent`.
fn awaiting_call(staged: &mut StagedTxn, agent: &str, name: &str) -> Option<VolumeAttachment> {
    let found = read(staged, &attachment_key(name));
    found.filter(|attachment| {
        csi::acting_agent(attachment) == agent && !csi::is_held_by_node(attachment)
    })
}

fn controller_call(attachment: &VolumeAttachment) -> Option<CsiInstruction> {
    let access = Box::new(CsiVolumeAccess {
        volume: csi::attached_volume(attachment)?,
        uid: attachment.uid()?,
        node_id: attachment.annotations().get(NODE_ID_ANNOTATION)?.clone(),
        ..CsiVolumeAccess::default()
    });
    let may_be_attached = attachment
        .finalizers()
        .iter()
        .any(|finalizer| finalizer == DETACH_FINALIZER);
    may_be_attached.then_some(match attachment.metadata.deletion_timestamp {
        None => CsiInstruction::Attach(access),
        Some(_) => CsiInstruction::Detach(access),
    })
}

fn record(
    staged: &mut StagedTxn,
    mut attachment: VolumeAttachment,
    outcome: &AttachOutcome,
    now: Time,
) {
    let is_deleted = attachment.metadata.deletion_timestamp.is_some();
    match outcome {
        AttachOutcome::Attached(context) if !is_deleted => hand_to_node(&mut attachment, context),
        AttachOutcome::Detached if is_deleted => {
            attachment
                .finalizers_mut()
                .retain(|finalizer| finalizer != DETACH_FINALIZER);
        }
        AttachOutcome::Attached(_) | AttachOutcome::Detached => {}
        AttachOutcome::Failed(message) => {
            let status = attachment.status.get_or_insert_default();
            let error = if is_deleted {
                &mut status.detach_error
            } else {
                &mut status.attach_error
            };
            let first = || VolumeError {
                time: Some(now),
                ..VolumeError::default()
            };
            error.get_or_insert_with(first).message = Some(message.clone());
        }
    }
    store(staged, &attachment);
}

/// Records that the volume is attached. Its node may stage it from now on.
fn hand_to_node(attachment: &mut VolumeAttachment, context: &BTreeMap<String, String>) {
    attachment.status = Some(VolumeAttachmentStatus {
        attached: true,
        attachment_metadata: Some(context.clone()).filter(|all| !all.is_empty()),
        ..VolumeAttachmentStatus::default()
    });
    attachment
        .finalizers_mut()
        .push(UNSTAGE_FINALIZER.to_owned());
    set_acting_agent(attachment, &attachment.spec.node_name.clone());
}

fn read_volume(staged: &StagedTxn, agent: &str, name: &str) -> Option<CsiInstruction> {
    let volume = staged.peek::<VolumeObject>(&volume_key(name));
    let volume = volume.filter(|volume| volume.spec.agent == agent)?;
    let spec = volume.spec.csi.as_ref()?;
    let created = volume
        .status
        .as_ref()
        .and_then(|status| status.csi.as_ref());
    let is_attached = created.is_some_and(|created| {
        let [prefix, _] = attachment_names(&spec.source(created), agent);
        !staged.keys(&attachment_key(&prefix)).is_empty()
    });
    Some(CsiInstruction::Provision {
        volume: volume.into(),
        is_attached,
    })
}
