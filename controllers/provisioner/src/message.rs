//! The inputs and outputs of [`Provisioner`](crate::Provisioner).

use std::collections::BTreeMap;

use serde_json::Value;
use stoa_manifests::kinds::{Agent, AgentGroup};
use stoa_manifests::resources::ResourceList;

use crate::status::HostStatus;

/// Something for the edge to do. Names are those of agents, and patches are JSON merge patches.
#[derive(Clone, Debug, PartialEq)]
pub enum ProvisionAction {
    /// Patch the group's status. Ends with [`ProvisionEvent::LeaseWritten`].
    WriteLease(Value),
    /// Patch an Agent's status. Ends with [`ProvisionEvent::AgentWritten`].
    WriteStatus(String, Value),
    /// Patch an Agent's finalizers. Ends with [`ProvisionEvent::AgentWritten`].
    WriteFinalizers(String, Value),
    /// Start a host with these resources. Ends with [`ProvisionEvent::StartEnded`].
    Start(String, ResourceList),
    /// The agent has registered. A start that still runs may outlive the provisioner.
    Detach(String),
    /// Make a start end soon.
    Abort(String),
    /// Stop a host, which may not exist. Ends with [`ProvisionEvent::StopEnded`].
    Stop(String),
    /// Run the status command. Ends with [`ProvisionEvent::Checked`].
    Check(String),
    /// List the group's hosts at the lender. Ends with [`ProvisionEvent::Listed`].
    ListHosts,
    /// Stop a listed host if the server confirms that it has no Agent.
    StopOrphan(String),
}

/// Something that has happened.
#[derive(Clone, Debug)]
pub enum ProvisionEvent {
    /// The group as it was watched, or `None` if it is gone.
    Group(Option<Box<AgentGroup>>),
    /// An Agent of the group as it was watched, or `None` if it is gone.
    Agent(String, Option<Box<Agent>>),
    /// The group as written, or `None` if the write has failed or its outcome is unknown.
    LeaseWritten(Option<Box<AgentGroup>>),
    /// The same for an Agent.
    AgentWritten(String, Option<Box<Agent>>),
    /// The start no longer runs.
    StartEnded(String, Result<(), String>),
    /// The stop no longer runs.
    StopEnded(String, Result<(), String>),
    /// The status command has ended.
    Checked(String, Result<HostStatus, String>),
    /// The hosts at the lender, or why they could not be listed.
    Listed(Result<BTreeMap<String, LentHost>, String>),
}

/// The state of a host at the lender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LentHost {
    /// It does not run yet. Holds the reason, if the lender has not placed it, and its message.
    Waiting(Option<&'static str>, Option<String>),
    /// It runs.
    Running,
    /// It will not run again, for this reason.
    Ended(String),
}
