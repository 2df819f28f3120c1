//! Builds the events of the scheduler API.

use serde_json::{Value, json};
use stoa_mesos_types::message::MesosTaskStatus;

/// Seconds between heartbeats, as in Mesos.
pub(crate) const HEARTBEAT_INTERVAL_S: u32 = 15;

/// `HEARTBEAT`.
#[must_use]
pub(crate) fn heartbeat() -> Value {
    json!({"type": "HEARTBEAT"})
}

/// `SUBSCRIBED`: the first event of a stream.
#[must_use]
pub(crate) fn subscribed(framework: &str, master: &Value) -> Value {
    json!({"type": "SUBSCRIBED", "subscribed": {
        "framework_id": {"value": framework}, "heartbeat_interval_seconds": f64::from(HEARTBEAT_INTERVAL_S),
        "master_info": master,
    }})
}

/// `ERROR`: the last event of a stream.
#[must_use]
pub(crate) fn error(message: &str) -> Value {
    json!({"type": "ERROR", "error": {"message": message}})
}

/// `UPDATE`.
#[must_use]
pub(crate) fn update(status: MesosTaskStatus) -> Value {
    // `json!` would copy the status.
    let mut event = json!({"type": "UPDATE"});
    event["update"]["status"] = status.into();
    event
}

/// Builds an `OFFERS` event. It carries a single offer, because some clients cannot read large
/// records.
#[must_use]
pub(crate) fn offer(offer: &Value) -> Value {
    json!({"type": "OFFERS", "offers": {"offers": [offer]}})
}

/// `RESCIND`.
#[must_use]
pub(crate) fn rescind(offer: &str) -> Value {
    json!({"type": "RESCIND", "rescind": {"offer_id": {"value": offer}}})
}

/// Builds an `INVERSE_OFFERS` event with a single inverse offer. The inverse offer announces the
/// agent's maintenance window.
#[must_use]
pub(crate) fn inverse_offer(
    id: &str,
    framework: &Value,
    agent: &str,
    unavailability: &Value,
) -> Value {
    json!({"type": "INVERSE_OFFERS", "inverse_offers": {"inverse_offers": [{
        "id": {"value": id}, "framework_id": framework, "agent_id": {"value": agent},
        "unavailability": unavailability,
    }]}})
}

/// `RESCIND_INVERSE_OFFER`.
#[must_use]
pub(crate) fn rescind_inverse_offer(id: &str) -> Value {
    json!({"type": "RESCIND_INVERSE_OFFER", "rescind_inverse_offer": {"inverse_offer_id": {"value": id}}})
}

/// `MESSAGE` from an executor.
#[must_use]
pub(crate) fn message(agent: &str, executor: &str, data: &str) -> Value {
    json!({"type": "MESSAGE", "message": {
        "agent_id": {"value": agent}, "executor_id": {"value": executor}, "data": data,
    }})
}

/// Builds the `FAILURE` event for a terminated executor. `status` is its exit status in `waitpid`
/// format.
#[must_use]
pub(crate) fn executor_lost(agent: &str, executor: &str, status: i32) -> Value {
    json!({"type": "FAILURE", "failure": {
        "agent_id": {"value": agent}, "executor_id": {"value": executor}, "status": status,
    }})
}

/// `FAILURE` for an agent that became unreachable or was removed.
#[must_use]
pub(crate) fn agent_lost(agent: &str) -> Value {
    json!({"type": "FAILURE", "failure": {"agent_id": {"value": agent}}})
}

/// `UPDATE_OPERATION_STATUS`.
#[must_use]
pub(crate) fn operation_update(status: &Value) -> Value {
    json!({"type": "UPDATE_OPERATION_STATUS", "update_operation_status": {"status": status}})
}

/// `UPDATE_OPERATION_STATUS` for an operation that had no effect.
#[must_use]
pub(crate) fn operation_failed(id: &str, message: &str) -> Value {
    operation_update(
        &json!({"operation_id": {"value": id}, "state": "OPERATION_ERROR", "message": message}),
    )
}

/// Returns a server's `MasterInfo`. `ip` is its IPv4 address.
#[must_use]
pub(crate) fn master_info(id: &str, hostname: &str, ip: std::net::Ipv4Addr, port: u16) -> Value {
    // The `ip` field packs the address into an integer. Its bytes are in network order, whatever
    // the host's byte order.
    let packed = u32::from_ne_bytes(ip.octets());
    json!({
        "id": id, "ip": packed, "port": port, "hostname": hostname, "pid": format!("master@{ip}:{port}"),
        "version": crate::VERSION,
        "address": {"hostname": hostname, "ip": ip.to_string(), "port": port},
        "capabilities": [{"type": "AGENT_UPDATE"}, {"type": "AGENT_DRAINING"}, {"type": "QUOTA_V2"}],
    })
}
