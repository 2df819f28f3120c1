//! The fields of `spec.mesos` that come from a new task's Framework and Agent. They are copied into
//! the task because agents may not read Frameworks, and status updates are built from the task alone.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Resource;
use serde::Deserialize;
use stoa_manifests::codec;
use stoa_manifests::kinds::{AgentStatus, Framework, GROUP, TaskSpec};
use stoa_objects::{keys, object};

use crate::staged_txn::StagedTxn;
use crate::write::ObjectWrite;

/// The values of `spec.mesos.frameworkId` and `spec.mesos.agentIp`.
#[derive(Debug, Default)]
pub(super) struct MesosOrigin {
    /// The Framework, if it is a Mesos framework.
    pub owner: Option<OwnerReference>,
    framework_id: Option<String>,
    agent_ip: Option<String>,
}

#[derive(Deserialize)]
struct OfferedAgentJson {
    status: AgentStatus,
}

impl MesosOrigin {
    /// Reads the values for the tasks that a framework launches on an agent. The Framework does not
    /// guard the write, because the fields that are read are immutable.
    pub(super) fn read(staged: &StagedTxn, write: &ObjectWrite, name: &str, agent: &str) -> Self {
        let key = keys::object(GROUP, "frameworks", write.namespace.as_deref(), name);
        let read = || {
            let item = staged.view().get(&key)?;
            let framework: Framework = codec::from_slice(object::stored_json(&item)).ok()?;
            let id = framework.spec.mesos.as_ref()?["id"]["value"].as_str();
            let agent = keys::object(GROUP, "agents", None, agent);
            let agent = id.and_then(|_| staged.peek::<OfferedAgentJson>(&agent));
            Some(Self {
                owner: framework.owner_ref(&()),
                framework_id: id.filter(|id| *id != name).map(str::to_owned),
                agent_ip: agent.and_then(|agent| ip_address(agent.status)),
            })
        };
        read().unwrap_or_default()
    }

    /// Sets the fields in the spec of a Mesos task or executor, which every new task of a Mesos framework is.
    pub(super) fn add_to(&self, spec: &mut TaskSpec) {
        if self.owner.is_some() {
            spec.mesos.get_or_insert_default();
        }
        if let Some(mesos) = &mut spec.mesos {
            mesos.framework_id.clone_from(&self.framework_id);
            mesos.agent_ip.clone_from(&self.agent_ip);
        }
    }
}

fn ip_address(agent: AgentStatus) -> Option<String> {
    let address = agent.address.unwrap_or_default();
    let literal = address.parse::<std::net::SocketAddr>().ok();
    literal.map(|at| at.ip().to_string()).or(agent.ip)
}
