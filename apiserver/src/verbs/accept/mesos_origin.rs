//! The fields of `spec.mesos` that come from a new task's Framework and Agent. They are copied into
//! the task because agents may not read Frameworks, and status updates are built from the task alone.

use manifests::kinds::{AgentStatus, GROUP};
use objects::{keys, metadata};
use serde::Deserialize;
use serde_json::Value;

use crate::staged_txn::StagedTxn;

/// The values of `spec.mesos.frameworkId` and `spec.mesos.agentIp`.
#[derive(Debug, Default)]
pub(super) struct MesosOrigin {
    framework_id: Option<String>,
    agent_ip: Option<String>,
}

#[derive(Deserialize)]
struct OfferedAgentJson {
    status: AgentStatus,
}

impl MesosOrigin {
    /// Reads the values for the tasks that a framework launches on an offer.
    pub(super) fn read(staged: &StagedTxn, framework: &Value, offer: &Value) -> Self {
        let Some(id) = framework["spec"]["mesos"]["id"]["value"].as_str() else {
            return Self::default();
        };
        let name = offer["spec"]["agent"].as_str().unwrap_or_default();
        let agent = staged.peek::<OfferedAgentJson>(&keys::object(GROUP, "agents", None, name));
        Self {
            framework_id: (id != metadata::text(framework, "name")).then(|| id.to_owned()),
            agent_ip: agent.and_then(|agent| ip_address(agent.status)),
        }
    }

    /// Sets the fields in the spec of a Mesos task or executor.
    pub(super) fn add_to(&self, spec: &mut Value) {
        let Some(mesos) = spec.get_mut("mesos").and_then(Value::as_object_mut) else {
            return;
        };
        for (field, value) in [
            ("frameworkId", &self.framework_id),
            ("agentIp", &self.agent_ip),
        ] {
            match value {
                Some(value) => mesos.insert(field.to_owned(), value.as_str().into()),
                None => mesos.remove(field),
            };
        }
    }
}

fn ip_address(agent: AgentStatus) -> Option<String> {
    let address = agent.address.unwrap_or_default();
    let literal = address.parse::<std::net::SocketAddr>().ok();
    literal.map(|at| at.ip().to_string()).or(agent.ip)
}
