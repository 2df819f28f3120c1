//! What the agents have and a restored snapshot lacks.

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use serde::Serialize;
use stoa_manifests::kinds::recovery::RecoveryStatus;
use stoa_manifests::kinds::{Agent, VolumeObject, VolumePhase};
use stoa_manifests::{restore, storage};

/// A Volume, an Agent or the older credentials, which wait for an operator's decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreDifference {
    /// What it is, and what has become of it.
    pub state: DifferenceState,
    /// The namespace of a Volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The name of the Volume, which its PersistentVolume has too, or of the Agent.
    pub name: String,
    /// The agent that has it.
    pub agent: String,
    /// For people.
    pub detail: String,
}

/// The kind and the state of a [`RestoreDifference`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum DifferenceState {
    /// A volume that its claim has got back.
    Bound,
    /// A volume whose claim does not exist yet, or has another volume.
    AwaitingClaim,
    /// A volume whose claim was deleted.
    Released,
    /// A Volume without a PersistentVolume.
    NewVolume,
    /// A host of an AgentGroup that has changed since the snapshot.
    HeldHost,
    /// An agent that has sent no inventory.
    NotReported,
    /// The credentials of users that are older than the restore.
    Unconfirmed,
}

impl RestoreDifference {
    /// Describes the held credentials.
    pub(crate) fn of_credentials() -> Self {
        Self {
            state: DifferenceState::Unconfirmed,
            namespace: None,
            name: "credentials".to_owned(),
            agent: String::new(),
            detail: "users' earlier credentials are refused; repeat the deletions of accounts, \
                     logins and role bindings, then keep them"
                .to_owned(),
        }
    }

    /// Describes a held Volume, given the PersistentVolume of its name.
    pub(crate) fn of_volume(volume: &VolumeObject, described: Option<&PersistentVolume>) -> Self {
        let claim = described.and_then(|volume| {
            let to = storage::claim_ref(volume)?;
            let claim = format!("{}/{}", to.namespace.as_ref()?, to.name.as_ref()?);
            Some((volume.status.as_ref()?.phase.as_deref()?, claim))
        });
        let (state, text) = match claim {
            Some(("Bound", claim)) => (
                DifferenceState::Bound,
                format!("is bound to the claim {claim}"),
            ),
            Some(("Released", claim)) => (
                DifferenceState::Released,
                format!("belonged to the claim {claim}, which was deleted"),
            ),
            Some((_, claim)) => (
                DifferenceState::AwaitingClaim,
                format!("goes to the next new claim {claim}"),
            ),
            None => (
                DifferenceState::NewVolume,
                "is newer than the snapshot".to_owned(),
            ),
        };
        let size = match volume.status.as_ref().map(|status| status.phase) {
            Some(VolumePhase::Lost) => "has no data",
            Some(_) | None => &volume.spec.size,
        };
        Self {
            state,
            namespace: volume.namespace(),
            name: volume.name_any(),
            agent: volume.spec.agent.clone(),
            detail: format!("{size}, {text}"),
        }
    }

    /// Describes an agent, if it has not reported or is held.
    pub(crate) fn of_agent(agent: &Agent, recovery: &RecoveryStatus) -> Option<Self> {
        let reported_to = agent
            .status
            .as_ref()
            .and_then(|status| status.cluster.as_deref());
        let created_ms = agent
            .creation_timestamp()?
            .0
            .as_millisecond()
            .unsigned_abs();
        let (state, detail) = if recovery.lacks_inventory(reported_to, created_ms) {
            (
                DifferenceState::NotReported,
                "may have newer runs and volumes",
            )
        } else if restore::is_held(&agent.metadata) {
            (
                DifferenceState::HeldHost,
                "has changed since the snapshot, so its group does not stop it",
            )
        } else {
            return None;
        };
        Some(Self {
            state,
            namespace: None,
            name: agent.name_any(),
            agent: agent.name_any(),
            detail: detail.to_owned(),
        })
    }

    /// Returns `volume/NAMESPACE/NAME`, `agent/NAME` or `credentials`.
    #[must_use]
    pub fn id(&self) -> String {
        match &self.namespace {
            Some(namespace) => format!("volume/{namespace}/{}", self.name),
            None if self.state == DifferenceState::Unconfirmed => self.name.clone(),
            None => format!("agent/{}", self.name),
        }
    }
}
