//! The restored cluster reaches the state that its objects describe, without an operator.

use super::RestoredWorld;
use super::data::{CLAIMS, by_uid};
use super::user::{CRON, WEB};
use crate::checks::{check_processes, ensure};
use crate::fields::{has_condition, number, text};
use crate::host::{SimulatedHost, qualified};
use crate::scenario::VERSION_LABEL;
use crate::stored_object::StoredObject;
use crate::transport::timestamp;

/// The CronJob's period and its longest run together are shorter.
const SCHEDULE_AGE_MAX_MS: u64 = 60_000;

/// Returns what is still missing.
pub(super) fn check(world: &RestoredWorld) -> Result<(), String> {
    let server = &world.server;
    world
        .hosts
        .iter()
        .try_for_each(|host| check_host(host, world))?;
    check_processes(&world.hosts)?;
    server
        .all("statefulsets")
        .try_for_each(|set| check_stateful_set(set, world))?;
    if let Some(deployment) = server.get("deployments", WEB) {
        let spec = &deployment["spec"];
        let version = text(&spec["template"]["metadata"]["labels"][VERSION_LABEL]);
        let all = world.hosts.iter().flat_map(SimulatedHost::serving);
        let running = Vec::from_iter(
            all.filter(|it| it.label("app") == WEB)
                .map(|it| it.label(VERSION_LABEL)),
        );
        let is_complete = running == vec![&*version; number(&spec["replicas"])]
            && deployment["status"]["availableReplicas"] == spec["replicas"];
        ensure(is_complete, || {
            format!("the Deployment of {version} runs {running:?}")
        })?;
    }
    let recent = timestamp(world.network.now_ms - SCHEDULE_AGE_MAX_MS).to_string();
    if let Some(cron_job) = server.get("cronjobs", CRON) {
        let last = text(&cron_job["status"]["lastScheduleTime"]);
        ensure(last > recent, || format!("the CronJob last ran at {last}"))?;
    }
    for job in server.all("jobs") {
        let is_new = job.name.starts_with(CRON)
            && text(&job.value()["metadata"]["creationTimestamp"]) > recent;
        ensure(is_new || has_condition(job.value(), "Complete"), || {
            format!("{} is not complete", job.name)
        })?;
    }
    let mut tasks = server.all("tasks").filter(|it| it.name.starts_with("task"));
    tasks.try_for_each(|task| {
        let state = &task.value()["status"]["state"];
        ensure(state == "Finished", || format!("{} is {state}", task.name))
    })
}

/// Everything on a host has its object.
fn check_host(host: &SimulatedHost, world: &RestoredWorld) -> Result<(), String> {
    ensure(!host.is_uploading(), || {
        format!("{} has not reported", host.name)
    })?;
    let namesakes = world
        .hosts
        .iter()
        .filter(|it| it.name == host.name && !it.is_off);
    ensure(namesakes.count() < 2, || {
        format!("{} was started twice", host.name)
    })?;
    let status = |plural, uid: &str, field: &str| {
        let object = by_uid(&world.server, plural, uid).map(StoredObject::value);
        let own = object.filter(|it| it["spec"]["agent"] == host.name);
        own.map_or("unknown".to_owned(), |it| text(&it["status"][field]))
    };
    for (id, name) in host.running() {
        let state = status("tasks", id.uid(), "state");
        ensure(state == "Running", || {
            format!("{name} runs, but its task is {state}")
        })?;
    }
    host.disk.volumes.keys().try_for_each(|uid| {
        let phase = status("volumes", uid, "phase");
        ensure(phase == "Ready", || {
            format!("the volume {uid} exists, but is {phase}")
        })
    })
}

/// Each replica runs on the volume of its claim. Only one whose data the user has deleted may wait, because
/// it must not start empty in silence, and those that are ordered after it.
fn check_stateful_set(set: &StoredObject, world: &RestoredWorld) -> Result<(), String> {
    let spec = &set.value()["spec"];
    for ordinal in 0..number(&spec["replicas"]) {
        let pod = qualified(set, &format!("{}-{ordinal}", set.name));
        let name = qualified(set, &format!("data-{}-{ordinal}", set.name));
        let claim = world
            .server
            .all(CLAIMS)
            .find(|it| qualified(it, &it.name) == name);
        let claim = claim
            .ok_or_else(|| format!("{name} does not exist"))?
            .value();
        let volume = claim["spec"]["volumeName"]
            .as_str()
            .ok_or_else(|| format!("{name} is not bound"))?;
        let uid = world
            .server
            .get("volumes", volume)
            .map(|it| text(&it["metadata"]["uid"]));
        let mut on_disk = world.hosts.iter().flat_map(|host| host.disk.volumes.keys());
        let wanted = world.checker.data.wanted_by(&name);
        if !on_disk.any(|own| Some(own) == uid.as_ref()) {
            ensure(wanted.is_none(), || {
                format!("{name} does not get its data back")
            })?;
            if spec["podManagementPolicy"] == "Parallel" {
                continue;
            }
            break;
        }
        let mut processes = world.hosts.iter().flat_map(SimulatedHost::serving);
        let runs = processes.any(|it| it.name == pod && it.volume == uid);
        ensure(runs && claim["status"]["phase"] == "Bound", || {
            format!(
                "{pod} does not run on its claim, which is {}",
                claim["status"]["phase"]
            )
        })?;
    }
    Ok(())
}
