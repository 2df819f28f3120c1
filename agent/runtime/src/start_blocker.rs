//! The reasons why a run cannot start, as Kubernetes names them.

use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::submitter::ACCOUNT_MISSING;
use stoa_manifests::lifecycle::HOST_FAILED;

/// Why a run cannot start, temporarily or permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StartBlocker {
    /// An image cannot be pulled.
    Image,
    /// An image cannot be pulled, and the agent will retry.
    #[serde(rename = "imageLater")]
    ImageBackOff,
    /// The image name is invalid.
    ImageName,
    /// The image is not on the host, and the pull policy forbids pulling it.
    ImageAbsent,
    /// A ConfigMap or Secret, or a key of one, is missing.
    Config,
    /// The host cannot provide a network, volume or port that the containers need.
    #[serde(rename = "surroundings")]
    HostSetup,
    /// A Pod sets a sysctl that would affect the host.
    Sysctl,
    /// The host has no account for the task's submitter.
    Account,
    /// The agent has found its host at fault, whatever the task is.
    Host,
}

/// The error behind [`StartBlocker::Account`].
#[derive(Debug, thiserror::Error)]
#[error("agent {agent} has no account {account:?}; an administrator must create it on every host")]
pub struct MissingAccount {
    /// The agent's name.
    pub agent: String,
    /// The submitter's name.
    pub account: String,
}

impl StartBlocker {
    /// Returns the value for `status.reason`.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Image => "ErrImagePull",
            Self::ImageBackOff => "ImagePullBackOff",
            Self::ImageName => "InvalidImageName",
            Self::ImageAbsent => "ErrImageNeverPull",
            Self::Config => "CreateContainerConfigError",
            Self::HostSetup => "CreateContainerError",
            Self::Sysctl => "SysctlForbidden",
            Self::Account => ACCOUNT_MISSING,
            Self::Host => HOST_FAILED,
        }
    }
}
