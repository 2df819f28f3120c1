//! This server's identity, version and flags, as the operator API reports them.

use jiff::Timestamp;
use serde_json::{Map, Value, json};
use stoa_mesos_types::message::{MasterInfo, without_nulls};

use super::counters::MessageCounters;
use super::message::unix_seconds;

/// This server's identity and uptime at one point in time.
#[derive(Clone, Debug)]
pub(crate) struct MasterDetails {
    /// `MasterInfo`.
    pub(crate) info: MasterInfo,
    /// Name of the server.
    pub(crate) server: String,
    /// The time at which the server started serving.
    pub(crate) started: Timestamp,
    /// The current time.
    pub(crate) now: Timestamp,
    /// Number of event stream subscribers.
    pub(crate) subscribers: usize,
    /// What this server has counted since it started.
    pub(crate) counters: MessageCounters,
}

impl MasterDetails {
    /// Returns the cluster name that user interfaces show.
    pub(crate) const fn cluster_name(&self) -> &'static str {
        "stoa"
    }

    /// Returns the host name of this endpoint.
    pub(crate) fn host(&self) -> &str {
        &self.info.hostname
    }

    /// Returns the seconds since the server started serving.
    pub(crate) fn uptime_s(&self) -> f64 {
        unix_seconds(self.now) - unix_seconds(self.started)
    }

    /// Returns `VersionInfo` with the emulated Mesos version, not Stoa's own.
    pub(crate) fn version() -> Value {
        json!({"version": crate::VERSION})
    }

    /// Returns the top-level fields of `/state`. Every server can serve the whole cluster, so each
    /// reports itself as the leader.
    pub(crate) fn state_fields(&self) -> Value {
        let info = &self.info;
        let started = unix_seconds(self.started);
        let types = Vec::from_iter(info.capabilities.iter().map(|one| &one.type_));
        let leader = without_nulls(json!({
            "id": info.id, "pid": info.pid, "port": info.port, "hostname": info.hostname,
            "domain": info.domain,
        }));
        without_nulls(json!({
            "version": crate::VERSION, "start_time": started, "elected_time": started, "id": info.id,
            "pid": info.pid, "hostname": info.hostname, "capabilities": types, "leader": info.pid,
            "leader_info": leader, "cluster": self.cluster_name(), "domain": info.domain,
        }))
    }

    /// Returns the master flags that tools look for.
    pub(crate) fn flags(&self) -> Map<String, Value> {
        let flags = [
            ("cluster", self.cluster_name().to_owned()),
            ("hostname", self.host().to_owned()),
            ("ip", self.info.address.ip.clone()),
            ("port", self.info.address.port.to_string()),
            ("server", self.server.clone()),
        ];
        flags
            .map(|(name, value)| (name.to_owned(), Value::from(value)))
            .into_iter()
            .collect()
    }

    /// `GetMaster`.
    pub(crate) fn get_master(&self) -> Value {
        let started = unix_seconds(self.started);
        let info = Value::from(self.info.clone());
        json!({"master_info": info, "start_time": started, "elected_time": started})
    }
}
