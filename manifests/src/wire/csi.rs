//! `POST /apis/stoa.dev/v1/agents/NAME/csi`: how an agent locks the volumes of its tasks, and reads
//! the arguments of its calls to CSI plugins.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use k8s_openapi::api::storage::v1::TokenRequest;
use serde::{Deserialize, Serialize};

use super::ConfigData;
use crate::csi::CsiSecret;
use crate::kinds::VolumeObject;

/// The request body. Every request can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum CsiRequest {
    /// Attach a volume of one of the agent's tasks.
    Mount {
        /// The task's namespace.
        namespace: String,
        /// The task's name.
        task: String,
        /// The task's uid.
        uid: String,
        /// The name in the task's `volumes`.
        volume: String,
    },
    /// The agent has unstaged a volume, or never staged it.
    Release {
        /// The name of the PersistentVolume.
        persistent_volume: String,
        /// The name of the VolumeAttachment, which can outlive the PersistentVolume.
        attachment: Option<String>,
    },
    /// The agent has enlarged the file system of a volume whose claim awaits that.
    Expanded {
        /// The name of the PersistentVolume.
        persistent_volume: String,
        /// The new size.
        bytes: i64,
    },
    /// The agent has measured a claim of one of its tasks, which need not be of a CSI driver.
    ClaimUsage {
        /// The task's namespace.
        namespace: String,
        /// The task's name.
        task: String,
        /// The task's uid.
        uid: String,
        /// The claim's name.
        claim: String,
        /// The message of the condition `FillingUp`, or `None` to remove that.
        filling_up: Option<String>,
    },
    /// Return the controller call that a VolumeAttachment needs from this agent.
    ReadAttachment(String),
    /// Record the outcome of that call.
    Report {
        /// The name of the VolumeAttachment.
        attachment: String,
        /// Its uid.
        uid: String,
        /// The outcome.
        outcome: AttachOutcome,
    },
    /// Return a Volume for which this agent calls the controller service.
    ReadVolume(String),
}

/// The outcome of a call to attach or detach a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum AttachOutcome {
    /// With the plugin's publish context.
    Attached(BTreeMap<String, String>),
    /// The volume is no longer attached.
    Detached,
    /// The call may or may not have taken effect.
    Failed(String),
}

/// The response body.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CsiResponse {
    /// What to do.
    pub instruction: CsiInstruction,
    /// The Secrets that this needs.
    pub secrets: BTreeMap<CsiSecret, ConfigData>,
}

/// What an agent is to do next.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum CsiInstruction {
    /// Nothing.
    Done,
    /// Repeat the request later, for this reason.
    Wait(String),
    /// The volume is attached to the agent, which may stage and publish it.
    Mount(Box<CsiVolumeAccess>),
    /// Attach the volume, and report.
    Attach(Box<CsiVolumeAccess>),
    /// Detach the volume, and report.
    Detach(Box<CsiVolumeAccess>),
    /// Create, enlarge or delete the Volume, as its spec and status require.
    Provision {
        /// The current object.
        volume: Box<VolumeObject>,
        /// Whether it has a VolumeAttachment.
        is_attached: bool,
    },
}

/// How an agent accesses a volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CsiVolumeAccess {
    /// The spec of the PersistentVolume. That of an inline volume has no handle. Its source may also be
    /// `nfs`, or a directory of the host that an external provisioner has created.
    pub volume: PersistentVolumeSpec,
    /// The uid of the VolumeAttachment.
    pub uid: String,
    /// The plugin's name for the host that the volume is attached to.
    pub node_id: String,
    /// What the plugin returned when it attached the volume.
    pub publish_context: BTreeMap<String, String>,
    /// The CSIDriver's `fsGroupPolicy`.
    pub fs_group_policy: Option<String>,
    /// The size to which the agent must enlarge the file system.
    pub node_expansion_bytes: Option<i64>,
    /// Whether the claim awaits [`CsiRequest::Expanded`].
    pub awaits_expansion: bool,
    /// The CSIDriver's `requiresRepublish`.
    pub requires_republish: bool,
    /// The CSIDriver's `tokenRequests`. The server adds the tokens to the volume's attributes.
    #[serde(skip)]
    pub token_requests: Vec<TokenRequest>,
}
