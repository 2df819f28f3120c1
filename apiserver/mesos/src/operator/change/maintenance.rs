//! The Mesos maintenance schedule. Each agent has its own maintenance windows (`spec.maintenance`).
//! The controllers drain the agent when one of its windows starts.

use std::collections::BTreeMap;
use std::net::IpAddr;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Map, Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::kinds::{Agent, Maintenance};
use stoa_mesos_types::message::MesosSchedule;
use stoa_mesos_types::offer::unavailability;

use super::operation;
use crate::operator::error::OperatorError;
use crate::operator::message::host_and_port;
use crate::operator::snapshot::OperatorSnapshot;

/// `maintenance::Schedule`.
pub(crate) fn schedule(snapshot: &OperatorSnapshot) -> Value {
    let mut windows = Vec::new();
    for ((_, name), agent) in snapshot.agents.iter() {
        let own = agent.spec.maintenance.iter();
        windows.extend(own.map(|window| {
            json!({
                "machine_ids": [target_id(name, agent)], "unavailability": unavailability(window),
            })
        }));
    }
    non_empty_lists([("windows", windows)])
}

/// Builds `maintenance::ClusterStatus`. A host with a maintenance window is reported as draining
/// until the window starts, and as down from then on.
pub(crate) fn status(snapshot: &OperatorSnapshot, now: Timestamp) -> Value {
    let mut draining = Vec::new();
    let mut down = Vec::new();
    for ((_, name), agent) in snapshot.agents.iter() {
        let windows = &agent.spec.maintenance;
        let mut ahead = windows.iter().filter(|one| !is_over(one, now)).peekable();
        let is_scheduled = ahead.peek().is_some();
        if ahead.any(|window| has_started(window, now)) {
            down.push(target_id(name, agent));
        } else if is_scheduled {
            draining.push(json!({"id": target_id(name, agent)}));
        }
    }
    non_empty_lists([("draining_machines", draining), ("down_machines", down)])
}

/// `UPDATE_MAINTENANCE_SCHEDULE`: replaces the current schedule. A host that is down stays down.
pub(crate) fn update_schedule(
    snapshot: &OperatorSnapshot,
    schedule: &Value,
    now: Timestamp,
) -> Result<Vec<TransactionOperation>, OperatorError> {
    let targets = MaintenanceTargets::from_snapshot(snapshot);
    let mut wanted: BTreeMap<&str, Vec<Maintenance>> = BTreeMap::new();
    for window in MesosSchedule::from(schedule.clone()).windows {
        let times = parse_unavailability(&window.unavailability)?;
        for name in targets.resolve(&window.machine_ids)?.into_keys() {
            wanted.entry(name).or_default().push(times.clone());
        }
    }
    let mut changes = Vec::new();
    for ((_, name), agent) in snapshot.agents.iter() {
        let mut windows = wanted.remove(name.as_str()).unwrap_or_default();
        let mut present = agent.spec.maintenance.iter();
        if let Some(down) = present.find(|one| one.until.is_none() && has_started(one, now)) {
            let Some(next) = next_window(&mut windows, now) else {
                return Err(OperatorError::bad_request(format!(
                    "Machine '{name}' is down and cannot be removed from the schedule: \
                     STOP_MAINTENANCE brings it up"
                )));
            };
            next.clone_from(down);
        }
        if agent.spec.maintenance != windows {
            changes.push(patch_windows(name, &windows));
        }
    }
    Ok(changes)
}

/// `START_MAINTENANCE`: starts each host's next maintenance window now and keeps the window open
/// until `STOP_MAINTENANCE`. The scheduled duration is dropped, because it is only an estimate and
/// the work may take longer.
pub(crate) fn start(
    snapshot: &OperatorSnapshot,
    body: &Value,
    now: Timestamp,
) -> Result<Vec<TransactionOperation>, OperatorError> {
    let mut changes = Vec::new();
    for (name, agent) in MaintenanceTargets::from_snapshot(snapshot).resolve(target_ids(body))? {
        let mut windows = agent.spec.maintenance.clone();
        let Some(next) = next_window(&mut windows, now) else {
            return Err(OperatorError::bad_request(format!(
                "Machine '{name}' is not part of a maintenance schedule"
            )));
        };
        if !has_started(next, now) {
            next.from = Some(Time(now));
        }
        next.until = None;
        if agent.spec.maintenance != windows {
            changes.push(patch_windows(name, &windows));
        }
    }
    Ok(changes)
}

/// `STOP_MAINTENANCE`: brings the hosts back up.
pub(crate) fn stop(
    snapshot: &OperatorSnapshot,
    body: &Value,
    now: Timestamp,
) -> Result<Vec<TransactionOperation>, OperatorError> {
    let mut changes = Vec::new();
    for (name, agent) in MaintenanceTargets::from_snapshot(snapshot).resolve(target_ids(body))? {
        let mut windows = agent.spec.maintenance.clone();
        let before = windows.len();
        windows.retain(|window| !has_started(window, now));
        if windows.len() == before {
            return Err(OperatorError::bad_request(format!(
                "Machine '{name}' is not in DOWN mode and cannot be brought up"
            )));
        }
        changes.push(patch_windows(name, &windows));
    }
    Ok(changes)
}

/// Returns the `MachineID` list of a v1 call. For the legacy endpoint, the body is the list.
fn target_ids(body: &Value) -> &Value {
    if body.is_array() {
        body
    } else {
        &body["machines"]
    }
}

fn patch_windows(name: &str, windows: &[Maintenance]) -> TransactionOperation {
    let body = json!({"spec": {"maintenance": windows}});
    operation(TransactionVerb::Patch, "agents", ("", name), body)
}

fn has_started(window: &Maintenance, now: Timestamp) -> bool {
    window.from.as_ref().is_none_or(|from| from.0 <= now)
}

fn is_over(window: &Maintenance, now: Timestamp) -> bool {
    window.until.as_ref().is_some_and(|until| until.0 <= now)
}

/// Returns the current or next window.
fn next_window(windows: &mut [Maintenance], now: Timestamp) -> Option<&mut Maintenance> {
    let ahead = windows.iter_mut().filter(|window| !is_over(window, now));
    ahead.min_by_key(|window| window.from.as_ref().map(|from| from.0))
}

/// Builds an object from the non-empty lists. Mesos omits empty ones.
fn non_empty_lists<const N: usize>(lists: [(&str, Vec<Value>); N]) -> Value {
    let lists = lists.into_iter().filter(|(_, list)| !list.is_empty());
    let lists = lists.map(|(name, list)| (name.to_owned(), Value::from(list)));
    Value::Object(lists.collect::<Map<String, Value>>())
}

/// Builds the Mesos `MachineID` of an agent.
fn target_id(name: &str, agent: &Agent) -> Value {
    let (host, _) = host_and_port(name, agent);
    if host.parse::<IpAddr>().is_ok() {
        json!({"hostname": name, "ip": host})
    } else {
        json!({"hostname": host})
    }
}

/// An index of agents by agent name and by host. A `MachineID` can refer to an agent by either.
struct MaintenanceTargets<'a>(BTreeMap<String, BTreeMap<&'a str, &'a Agent>>);

impl<'a> MaintenanceTargets<'a> {
    fn from_snapshot(snapshot: &'a OperatorSnapshot) -> Self {
        let mut all: BTreeMap<String, BTreeMap<&'a str, &'a Agent>> = BTreeMap::new();
        for ((_, name), agent) in snapshot.agents.iter() {
            let name = name.as_str();
            let agent = &**agent;
            let (host, _) = host_and_port(name, agent);
            for word in [name, host] {
                let those = all.entry(word.to_ascii_lowercase()).or_default();
                those.insert(name, agent);
            }
        }
        Self(all)
    }

    /// Returns the agents that match a list of `MachineID`s.
    fn resolve(&self, ids: &Value) -> Result<BTreeMap<&'a str, &'a Agent>, OperatorError> {
        let ids = ids.as_array().filter(|ids| !ids.is_empty());
        let ids = ids.ok_or_else(|| OperatorError::bad_request("List of machines is empty"))?;
        let mut found = BTreeMap::new();
        for id in ids {
            let text = |field: &str| id[field].as_str().filter(|text| !text.is_empty());
            let hostname = text("hostname");
            let ip = text("ip");
            let wanted = hostname.or(ip).unwrap_or_default();
            let fits = |name: &str, agent: &Agent| {
                let (host, _) = host_and_port(name, agent);
                // If the agent advertises a host name, its IP address is unknown and cannot be
                // compared.
                let is_unknown = hostname.is_some() && host.parse::<IpAddr>().is_err();
                is_unknown || ip.is_none_or(|ip| ip == host)
            };
            let those = self.0.get(&wanted.to_ascii_lowercase());
            let those = those.into_iter().flatten();
            let those = those.map(|(name, agent)| (*name, *agent));
            let mut those = those.filter(|(name, agent)| fits(name, agent)).peekable();
            if those.peek().is_none() {
                return Err(OperatorError::bad_request(format!(
                    "Machine '{wanted}' matches no agent in this cluster: specify an agent's name \
                     or host"
                )));
            }
            found.extend(those);
        }
        Ok(found)
    }
}

fn parse_unavailability(unavailability: &Value) -> Result<Maintenance, OperatorError> {
    let wrong = || {
        OperatorError::bad_request(
            "'unavailability' requires a 'start'; 'duration', if set, must be positive",
        )
    };
    let part = |field: &str| unavailability[field]["nanoseconds"].as_i64();
    let start = part("start").ok_or_else(wrong)?;
    let from = Timestamp::from_nanosecond(i128::from(start)).ok();
    let from = from.ok_or_else(wrong)?;
    let until = match part("duration") {
        None => None,
        Some(length) if length > 0 => {
            // If the end time overflows, the window has no end.
            let end = from.checked_add(SignedDuration::from_nanos(length)).ok();
            end.map(Time)
        }
        Some(_) => return Err(wrong()),
    };
    Ok(Maintenance {
        from: Some(Time(from)),
        until,
    })
}
