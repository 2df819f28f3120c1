//! Simulates the writes that servers make for Mesos frameworks.

use serde_json::json;
use stoa_controllers::effect::WriteRejection;
use stoa_controllers::model::ObjectKey;
use stoa_controllers::txn;

use super::server::ScenarioServer;

/// An event of a Mesos framework, or of the server that holds its stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MesosSimEvent {
    /// The framework connects through this server.
    Connected(ObjectKey, String),
    /// The framework disconnects.
    Disconnected(ObjectKey),
    /// The framework is torn down.
    TornDown(ObjectKey),
    /// A server renews its Lease.
    LeaseRenewed(String),
}

impl MesosSimEvent {
    /// Applies the event to the server.
    pub(super) fn apply(&self, server: &mut ScenarioServer) -> Result<(), WriteRejection> {
        let now = txn::format_micro_time(server.now_ms);
        let (framework, status) = match self {
            Self::Connected(framework, through) => {
                let stream = format!("{through}-{now}");
                let connection = json!({
                    "stream": stream, "server": through, "connected": true, "since": now,
                });
                (framework, json!({ "connection": connection }))
            }
            Self::Disconnected(framework) => {
                let connection = json!({ "connected": false, "since": now });
                (framework, json!({ "connection": connection }))
            }
            Self::TornDown(framework) => (framework, json!({ "endedAt": now })),
            Self::LeaseRenewed(name) => {
                let name = format!("stoa-mesos-{name}");
                let lease = json!({
                    "apiVersion": "coordination.k8s.io/v1",
                    "kind": "Lease",
                    "metadata": { "namespace": "kube-system", "name": name },
                    "spec": { "leaseDurationSeconds": 10, "renewTime": now },
                });
                return server.put("leases", lease);
            }
        };
        server.patch("frameworks", framework, &json!({ "status": status }))
    }
}
