//! Calls a plugin's controller service. The Volume or the VolumeAttachment is the record of intent.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_client::Api;
use stoa_client::error_chain;
use stoa_csi::message::{
    self, CapacityRange, ControllerExpandVolumeRequest, ControllerPublishVolumeRequest,
    ControllerUnpublishVolumeRequest, CreateVolumeRequest, CsiTopology, DeleteVolumeRequest,
    StringMap, TopologyRequirement, VolumeCapability,
};
use stoa_manifests::csi::{CsiSecret, METADATA_PARAMETERS, RESERVED_PREFIX};
use stoa_manifests::kinds::{
    CsiVolumeSpec, CsiVolumeStatus, VolumeObject, VolumePhase, VolumeStatus,
};
use stoa_manifests::storage::{BLOCK, VOLUME_NAMESPACE};
use stoa_manifests::wire::{
    AttachOutcome, CsiInstruction, CsiRequest, CsiResponse, CsiVolumeAccess,
};

use super::plugins::PluginClient;
use super::{CsiVolumes, secrets};
use crate::edge::volume::persistent::{VolumeReport, send_report};
use crate::volume::csi::{ProvisionStep, is_read_only, next_step};
use crate::volume::persistent::{set_ready_condition, size_text};

/// The calls for one Volume.
struct VolumeCalls<'a> {
    plugin: &'a PluginClient,
    volume: &'a VolumeObject,
    spec: &'a CsiVolumeSpec,
    response: &'a CsiResponse,
}

impl CsiVolumes {
    /// Makes the next call for a Volume, and reports the result.
    pub(super) async fn provision(&self, name: &str) -> Result<(), String> {
        let response = self
            .request(&CsiRequest::ReadVolume(name.to_owned()))
            .await?;
        let CsiInstruction::Provision {
            volume,
            is_attached,
        } = &response.instruction
        else {
            return Ok(());
        };
        let Some(spec) = &volume.spec.csi else {
            return Ok(());
        };
        let Some(client) = self.client.get() else {
            return Ok(());
        };
        let mut status = volume.status.clone().unwrap_or_default();
        let is_deleted = async {
            let plugin = &*self.plugin(&spec.driver)?;
            let calls = VolumeCalls {
                plugin,
                volume,
                spec,
                response: &response,
            };
            match next_step(volume, *is_attached, &plugin.description) {
                ProvisionStep::Keep => Ok(false),
                ProvisionStep::Create(bytes) => calls.create(bytes, &mut status).await,
                ProvisionStep::Expand(bytes) => {
                    calls.expand(bytes, &mut status).await.map(|()| false)
                }
                ProvisionStep::Delete => calls.delete(&status).await.map(|()| true),
                ProvisionStep::AwaitDetach(message) => Err(message.to_owned()),
            }
        };
        let is_deleted = Box::pin(is_deleted).await;
        status.message = is_deleted.clone().err();
        let written = match is_deleted {
            Ok(true) => send_report(client, volume, VolumeReport::Deleted).await,
            Ok(false) | Err(_) => write_status(client, volume, status).await,
        };
        written.map_err(|error| error_chain(&error))?;
        is_deleted.map(|_| ())
    }

    /// Attaches or detaches the volume of a VolumeAttachment, and reports the result.
    pub(super) async fn attach_or_detach(&self, name: &str) -> Result<(), String> {
        let response = self
            .request(&CsiRequest::ReadAttachment(name.to_owned()))
            .await?;
        let (CsiInstruction::Attach(access) | CsiInstruction::Detach(access)) =
            &response.instruction
        else {
            return Ok(());
        };
        let outcome = self.controller_call(access, &response).await;
        self.request(&CsiRequest::Report {
            attachment: name.to_owned(),
            uid: access.uid.clone(),
            outcome: outcome.clone().unwrap_or_else(AttachOutcome::Failed),
        })
        .await?;
        self.has_changed.notify_waiters();
        outcome.map(|_| ())
    }

    async fn controller_call(
        &self,
        access: &CsiVolumeAccess,
        response: &CsiResponse,
    ) -> Result<AttachOutcome, String> {
        let source = access.volume.csi.clone().unwrap_or_default();
        let plugin = self.plugin(&source.driver)?;
        let described = &plugin.description;
        if !described.published.controller {
            return Err(format!(
                "the CSI plugin {} has no controller service",
                source.driver
            ));
        }
        let attaches = described
            .controller
            .contains(&message::PUBLISH_UNPUBLISH_VOLUME);
        let volume_id = source.volume_handle;
        let node_id = access.node_id.clone();
        let secrets = secrets(
            response,
            CsiSecret::ControllerPublish,
            source.controller_publish_secret_ref,
        )?;
        if matches!(response.instruction, CsiInstruction::Detach(_)) {
            if attaches {
                // NOT_FOUND means that the plugin cannot assume the volume to be detached.
                let request = ControllerUnpublishVolumeRequest {
                    volume_id,
                    node_id,
                    secrets,
                };
                plugin
                    .call(request)
                    .await
                    .map_err(|error| error.to_string())?;
            }
            return Ok(AttachOutcome::Detached);
        }
        if !attaches {
            return Ok(AttachOutcome::Attached(Default::default()));
        }
        let request = ControllerPublishVolumeRequest {
            volume_id,
            node_id,
            volume_capability: Some(described.capability(&access.volume)),
            readonly: is_read_only(&access.volume)
                && described.controller.contains(&message::PUBLISH_READONLY),
            secrets,
            volume_context: source.volume_attributes.unwrap_or_default(),
        };
        let attached = plugin
            .call(request)
            .await
            .map_err(|error| error.to_string())?;
        Ok(AttachOutcome::Attached(attached.publish_context))
    }
}

impl VolumeCalls<'_> {
    /// Returns true if the Volume is being deleted and was never created.
    async fn create(&self, bytes: i64, status: &mut VolumeStatus) -> Result<bool, String> {
        let is_deleted = self.volume.metadata.deletion_timestamp.is_some();
        let described = &self.plugin.description;
        if !described
            .controller
            .contains(&message::CREATE_DELETE_VOLUME)
        {
            let problem = || format!("the CSI plugin {} cannot create volumes", self.spec.driver);
            return (is_deleted && described.published.controller)
                .then_some(true)
                .ok_or_else(problem);
        }
        let mut parameters = self.spec.parameters.clone();
        parameters.retain(|key, _| {
            !key.starts_with(RESERVED_PREFIX) || METADATA_PARAMETERS.contains(&&**key)
        });
        let topologies = [&self.spec.topology]
            .into_iter()
            .chain(&self.spec.other_topologies);
        let topology = Vec::from_iter(topologies.cloned().map(|segments| CsiTopology { segments }));
        let request = CreateVolumeRequest {
            name: self.volume.name_any(),
            capacity_range: Some(CapacityRange {
                required_bytes: bytes,
            }),
            volume_capabilities: vec![self.capability()],
            parameters,
            secrets: self.secrets(CsiSecret::Provisioner)?,
            accessibility_requirements: (!self.spec.topology.is_empty()).then(|| {
                TopologyRequirement {
                    preferred: topology.clone(),
                    requisite: topology,
                }
            }),
        };
        let created = match self.plugin.call(request).await {
            Err(error) if is_deleted && error.is_rejection() => return Ok(true),
            response => response.map_err(|error| error.to_string())?.volume,
        };
        let created = created.filter(|created| !created.volume_id.is_empty());
        let created = created.ok_or("CreateVolume returned no volume id")?;
        // A Volume that is being deleted needs the handle, whatever its size.
        let size = if is_deleted {
            bytes
        } else {
            checked_size(created.capacity_bytes, bytes)?
        };
        status.phase = VolumePhase::Ready;
        status.size = Some(size_text(size.unsigned_abs()));
        status.csi = Some(CsiVolumeStatus {
            handle: created.volume_id,
            attributes: created.volume_context,
            topologies: created
                .accessible_topology
                .into_iter()
                .map(|it| it.segments)
                .collect(),
            node_expansion_bytes: None,
        });
        Ok(false)
    }

    async fn expand(&self, bytes: i64, status: &mut VolumeStatus) -> Result<(), String> {
        let described = &self.plugin.description;
        let created = status.csi.get_or_insert_default();
        let (size, needs_node) = if described
            .controller
            .contains(&message::CONTROLLER_EXPAND_VOLUME)
        {
            let request = ControllerExpandVolumeRequest {
                volume_id: created.handle.clone(),
                capacity_range: Some(CapacityRange {
                    required_bytes: bytes,
                }),
                secrets: self.secrets(CsiSecret::ControllerExpand)?,
                volume_capability: Some(self.capability()),
            };
            let expanded = self
                .plugin
                .call(request)
                .await
                .map_err(|error| error.to_string())?;
            (expanded.capacity_bytes, expanded.node_expansion_required)
        } else if described.node.contains(&message::NODE_EXPAND_VOLUME) {
            (bytes, true)
        } else {
            return Err(format!(
                "the CSI plugin {} cannot enlarge volumes",
                self.spec.driver
            ));
        };
        let size = checked_size(size, bytes)?;
        if needs_node {
            created.node_expansion_bytes = Some(size);
        }
        status.size = Some(size_text(size.unsigned_abs()));
        Ok(())
    }

    async fn delete(&self, status: &VolumeStatus) -> Result<(), String> {
        let request = DeleteVolumeRequest {
            volume_id: status.csi.clone().unwrap_or_default().handle,
            secrets: self.secrets(CsiSecret::Provisioner)?,
        };
        self.plugin.undo(request).await
    }

    fn secrets(&self, calls: CsiSecret) -> Result<StringMap, String> {
        secrets(self.response, calls, self.spec.secret(calls))
    }

    fn capability(&self) -> VolumeCapability {
        self.plugin.description.capability(&PersistentVolumeSpec {
            access_modes: Some(self.spec.access_modes.clone()),
            mount_options: Some(self.spec.mount_options.clone()),
            volume_mode: self.spec.block.then(|| BLOCK.to_owned()),
            csi: Some(self.spec.source(&CsiVolumeStatus::default())),
            ..PersistentVolumeSpec::default()
        })
    }
}

/// A plugin reports zero if it does not know the size.
fn checked_size(reported: i64, requested: i64) -> Result<i64, String> {
    if (1..requested).contains(&reported) {
        Err(format!(
            "the plugin gives {reported} bytes, but {requested} are requested"
        ))
    } else {
        Ok(reported.max(requested))
    }
}

/// Writes a status that has changed. The result of a call is valid for any version of the object.
async fn write_status(
    client: &kube::Client,
    volume: &VolumeObject,
    mut status: VolumeStatus,
) -> kube::Result<()> {
    set_ready_condition(&mut status, None, Time(Timestamp::now()));
    if volume.status.as_ref() != Some(&status) {
        let mut patch = json!({"metadata": {"uid": volume.uid()}, "status": status});
        patch["status"]["message"] = json!(status.message);
        let volumes = Api::<VolumeObject>::namespaced(client.clone(), VOLUME_NAMESPACE);
        let params = PatchParams::default();
        volumes
            .patch_status(&volume.name_any(), &params, &Patch::Merge(patch))
            .await?;
    }
    Ok(())
}
