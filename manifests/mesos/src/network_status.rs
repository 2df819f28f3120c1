//! The `network_infos` of a task's status: the address at which the task is reached.

use serde_json::json;
use stoa_manifests::kinds::{MesosTask, TaskStatus};

use crate::message::{MesosTaskStatus, NetworkRequest};

/// Adds the task's IP address to its Mesos `TaskStatus`, unless an executor has reported one. A task
/// without a network of its own has the address of its agent.
pub fn add(status: &mut MesosTaskStatus, from: &TaskStatus, mesos: &MesosTask) {
    let Some(ip) = from.address.as_ref().or(mesos.agent_ip.as_ref()) else {
        return;
    };
    let Some(container) = &mut status.container_status else {
        return;
    };
    let reported = container.network_infos.first();
    if reported.is_some_and(|network| !network.ip_addresses.is_empty()) {
        return;
    }
    // As in Mesos, a joined network is reported with its name, labels and port mappings.
    let joined = if from.address.is_some()
        && let Some(info) = &mesos.task
    {
        let own = info.pointer("/container/network_infos/0");
        own.or_else(|| info.pointer("/executor/container/network_infos/0"))
    } else {
        None
    };
    let mut network = NetworkRequest::from(joined.cloned().unwrap_or_default());
    let protocol = if ip.contains(':') { "IPv6" } else { "IPv4" };
    network.ip_addresses = vec![json!({"protocol": protocol, "ip_address": ip})];
    container.network_infos = vec![network];
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn the_executors_address_precedes_the_tasks_and_the_agents() {
        let mesos = MesosTask {
            task: Some(json!({"container": {"network_infos": [{"name": "mesos-bridge"}]}})),
            agent_ip: Some("fd00::1".to_owned()),
            ..MesosTask::default()
        };
        let reported = json!({"ip_addresses": [{"ip_address": "10.9.9.9"}]});
        for (container, address, wanted) in [
            (
                json!({}),
                None,
                json!({"ip_addresses": [{"protocol": "IPv6", "ip_address": "fd00::1"}]}),
            ),
            (
                json!({}),
                Some("10.0.0.2"),
                json!({"name": "mesos-bridge", "ip_addresses": [{"protocol": "IPv4", "ip_address": "10.0.0.2"}]}),
            ),
            (json!({"network_infos": [reported]}), None, reported.clone()),
            (Value::Null, None, Value::Null),
        ] {
            let from = TaskStatus {
                address: address.map(str::to_owned),
                ..TaskStatus::default()
            };
            let mut status = json!({"container_status": container}).into();
            add(&mut status, &from, &mesos);
            let status = Value::from(status);
            assert_eq!(status["container_status"]["network_infos"][0], wanted);
        }
    }
}
