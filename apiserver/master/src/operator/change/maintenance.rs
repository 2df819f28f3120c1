//! The maintenance schedule: when machines are away. Each agent has its own windows (`spec.maintenance`), and the
//! controllers drain it when one begins.

use std::collections::BTreeMap;
use std::net::IpAddr;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use manifests::bundle::{Operation, Verb};
use manifests::kinds::{Agent, Maintenance};
use mesos::offer::unavailability;
use serde_json::{Map, Value, json};

use super::operation;
use crate::operator::board::Board;
use crate::operator::message::place;
use crate::operator::refusal::Refusal;

/// `maintenance::Schedule`.
pub(crate) fn schedule(board: &Board) -> Value {
    let mut windows = Vec::new();
    for ((_, name), agent) in board.agents.iter() {
        let own = agent.spec.maintenance.iter();
        windows.extend(own.map(|window| {
            json!({
                "machine_ids": [machine(name, agent)], "unavailability": unavailability(window),
            })
        }));
    }
    present([("windows", windows)])
}

/// `maintenance::ClusterStatus`: machines are down from the beginning of a window on, and draining before.
pub(crate) fn status(board: &Board, now: Timestamp) -> Value {
    let (mut draining, mut down) = (Vec::new(), Vec::new());
    for ((_, name), agent) in board.agents.iter() {
        let windows = &agent.spec.maintenance;
        let mut ahead = windows.iter().filter(|one| !is_over(one, now)).peekable();
        let is_scheduled = ahead.peek().is_some();
        if ahead.any(|window| has_begun(window, now)) {
            down.push(machine(name, agent));
        } else if is_scheduled {
            draining.push(json!({"id": machine(name, agent)}));
        }
    }
    present([("draining_machines", draining), ("down_machines", down)])
}

/// `UPDATE_MAINTENANCE_SCHEDULE`: this schedule takes the place of the present one. A machine that is down stays so.
pub(crate) fn update(
    board: &Board,
    schedule: &Value,
    now: Timestamp,
) -> Result<Vec<Operation>, Refusal> {
    let machines = Machines::of(board);
    let mut wanted: BTreeMap<&str, Vec<Maintenance>> = BTreeMap::new();
    for window in schedule["windows"].as_array().into_iter().flatten() {
        let times = read(&window["unavailability"])?;
        for name in machines.named(&window["machine_ids"])?.into_keys() {
            wanted.entry(name).or_default().push(times.clone());
        }
    }
    let mut changes = Vec::new();
    for ((_, name), agent) in board.agents.iter() {
        let mut windows = wanted.remove(name.as_str()).unwrap_or_default();
        let mut present = agent.spec.maintenance.iter();
        if let Some(down) = present.find(|one| one.until.is_none() && has_begun(one, now)) {
            let Some(next) = next(&mut windows, now) else {
                return Err(Refusal::bad(format!(
                    "Machine '{name}' is down and cannot be removed from the schedule: \
                     STOP_MAINTENANCE brings it up"
                )));
            };
            next.clone_from(down);
        }
        if agent.spec.maintenance != windows {
            changes.push(write(name, &windows));
        }
    }
    Ok(changes)
}

/// `START_MAINTENANCE`: the next window of each machine begins now, and lasts until `STOP_MAINTENANCE`. How long it was
/// to be was a guess, and the machine may still be in pieces by then.
pub(crate) fn start(
    board: &Board,
    body: &Value,
    now: Timestamp,
) -> Result<Vec<Operation>, Refusal> {
    let mut changes = Vec::new();
    for (name, agent) in Machines::of(board).named(machines(body))? {
        let mut windows = agent.spec.maintenance.clone();
        let Some(next) = next(&mut windows, now) else {
            return Err(Refusal::bad(format!(
                "Machine '{name}' is not part of a maintenance schedule"
            )));
        };
        if !has_begun(next, now) {
            next.from = Some(Time(now));
        }
        next.until = None;
        if agent.spec.maintenance != windows {
            changes.push(write(name, &windows));
        }
    }
    Ok(changes)
}

/// `STOP_MAINTENANCE`: the machines are back.
pub(crate) fn stop(board: &Board, body: &Value, now: Timestamp) -> Result<Vec<Operation>, Refusal> {
    let mut changes = Vec::new();
    for (name, agent) in Machines::of(board).named(machines(body))? {
        let mut windows = agent.spec.maintenance.clone();
        let before = windows.len();
        windows.retain(|window| !has_begun(window, now));
        if windows.len() == before {
            return Err(Refusal::bad(format!(
                "Machine '{name}' is not in DOWN mode and cannot be brought up"
            )));
        }
        changes.push(write(name, &windows));
    }
    Ok(changes)
}

/// The list of a call, or the body of the older page, which is the list itself.
fn machines(body: &Value) -> &Value {
    if body.is_array() {
        body
    } else {
        &body["machines"]
    }
}

fn write(name: &str, windows: &[Maintenance]) -> Operation {
    let body = json!({"spec": {"maintenance": windows}});
    operation(Verb::Patch, "agents", ("", name), body)
}

fn has_begun(window: &Maintenance, now: Timestamp) -> bool {
    window.from.as_ref().is_none_or(|from| from.0 <= now)
}

fn is_over(window: &Maintenance, now: Timestamp) -> bool {
    window.until.as_ref().is_some_and(|until| until.0 <= now)
}

/// The window that lasts, or is the next to begin.
fn next(windows: &mut [Maintenance], now: Timestamp) -> Option<&mut Maintenance> {
    let ahead = windows.iter_mut().filter(|window| !is_over(window, now));
    ahead.min_by_key(|window| window.from.as_ref().map(|from| from.0))
}

/// Lists that are not empty: Mesos leaves out the others.
fn present<const N: usize>(lists: [(&str, Vec<Value>); N]) -> Value {
    let lists = lists.into_iter().filter(|(_, list)| !list.is_empty());
    let lists = lists.map(|(name, list)| (name.to_owned(), Value::from(list)));
    Value::Object(lists.collect::<Map<String, Value>>())
}

/// `MachineID`.
fn machine(name: &str, agent: &Agent) -> Value {
    let (host, _) = place(name, agent);
    if host.parse::<IpAddr>().is_ok() {
        json!({"hostname": name, "ip": host})
    } else {
        json!({"hostname": host})
    }
}

/// The agents by what their machines are called: by their own names, and by their hosts.
struct Machines<'a>(BTreeMap<String, BTreeMap<&'a str, &'a Agent>>);

impl<'a> Machines<'a> {
    fn of(board: &'a Board) -> Self {
        let mut all: BTreeMap<String, BTreeMap<&'a str, &'a Agent>> = BTreeMap::new();
        for ((_, name), agent) in board.agents.iter() {
            let (name, agent) = (name.as_str(), &**agent);
            let (host, _) = place(name, agent);
            for word in [name, host] {
                let those = all.entry(word.to_ascii_lowercase()).or_default();
                those.insert(name, agent);
            }
        }
        Self(all)
    }

    /// The agents on the machines of this list.
    fn named(&self, ids: &Value) -> Result<BTreeMap<&'a str, &'a Agent>, Refusal> {
        let ids = ids.as_array().filter(|ids| !ids.is_empty());
        let ids = ids.ok_or_else(|| Refusal::bad("List of machines is empty"))?;
        let mut found = BTreeMap::new();
        for id in ids {
            let text = |field: &str| id[field].as_str().filter(|text| !text.is_empty());
            let (hostname, ip) = (text("hostname"), text("ip"));
            let wanted = hostname.or(ip).unwrap_or_default();
            let fits = |name: &str, agent: &Agent| {
                let (host, _) = place(name, agent);
                // Of an agent that is reached by name, the address is not known.
                let is_unknown = hostname.is_some() && host.parse::<IpAddr>().is_err();
                is_unknown || ip.is_none_or(|ip| ip == host)
            };
            let those = self.0.get(&wanted.to_ascii_lowercase());
            let those = those.into_iter().flatten();
            let those = those.map(|(name, agent)| (*name, *agent));
            let mut those = those.filter(|(name, agent)| fits(name, agent)).peekable();
            if those.peek().is_none() {
                return Err(Refusal::bad(format!(
                    "Machine '{wanted}' has no agent of this cluster: name an agent, or its host"
                )));
            }
            found.extend(those);
        }
        Ok(found)
    }
}

fn read(unavailability: &Value) -> Result<Maintenance, Refusal> {
    let wrong =
        || Refusal::bad("'unavailability' needs a 'start', and a 'duration' above 0 if any");
    let part = |field: &str| unavailability[field]["nanoseconds"].as_i64();
    let start = part("start").ok_or_else(wrong)?;
    let from = Timestamp::from_nanosecond(i128::from(start)).ok();
    let from = from.ok_or_else(wrong)?;
    let until = match part("duration") {
        None => None,
        Some(length) if length > 0 => {
            // Longer than time can be told is for ever.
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
