//! The second promise: once the faults end, everything converges without an operator.
//!
//! While hosts are lost, their work runs on the others. Only what must never run twice waits for
//! them: a StatefulSet's Pod, and the end of a Job that has a Pod there.
//!
//! Within ten minutes of the last fault, all work must run or have finished. The endpoints,
//! replicas, quota and system objects must be right, old Events expired, and idle hosts stopped.
//! That is checked while a zone is lost, and again after its return.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::Value;

use super::cluster::{AUTOSCALED_REPLICAS, RECONCILED_OBJECTS, SYSTEM_CLASS, WEB};
use super::safety::SafetyChecker;
use super::scheduler::{FRAMEWORK, MESOS_TASKS};
use crate::checks::ensure;
use crate::fields::{has_condition, number, text};
use crate::host::BEHAVIOR_LABEL;
use crate::provider::GROUP;
use crate::server::{NAMESPACE, SimulatedServer};
use crate::transport::timestamp;
use crate::world::SimulatedWorld;

const EVENT_TTL_MS: u64 = 3_600_000;

/// A cluster as its users see it.
struct ClusterOutcome<'a> {
    server: &'a SimulatedServer,
    /// The hosts that work.
    hosts: BTreeSet<&'a str>,
    /// The processes on them, each with its host.
    processes: BTreeSet<(&'a str, &'a str)>,
}

/// Returns what has not converged. The faults have ended at `since_ms`.
pub(super) fn check(world: &SimulatedWorld<SafetyChecker>, since_ms: u64) -> Result<(), String> {
    let hosts = world.hosts.iter().filter(|it| !it.is_lost && !it.is_off);
    let processes = hosts
        .clone()
        .flat_map(|host| host.running().map(|(_, task)| (task, &*host.name)));
    let outcome = ClusterOutcome {
        server: &world.server,
        hosts: hosts.map(|host| &*host.name).collect(),
        processes: processes.collect(),
    };
    outcome.check_agents()?;
    outcome.check_services()?;
    outcome.check_tasks()?;
    outcome.check_jobs(timestamp(since_ms))?;
    outcome.check_endpoints()?;
    outcome.check_autoscaler()?;
    outcome.check_server_objects()?;
    outcome.check_events(timestamp(since_ms - EVENT_TTL_MS))?;
    let is_booting = world
        .provider
        .as_ref()
        .is_some_and(|it| !it.booting.is_empty());
    ensure(!is_booting, || "a host has not joined".to_owned())
}

fn belongs_to(task: &str, owner: &str) -> bool {
    task.strip_prefix(owner)
        .is_some_and(|rest| rest.starts_with('-'))
}

impl ClusterOutcome<'_> {
    fn running(&self, owner: &str) -> impl Iterator<Item = &str> {
        let tasks = self.processes.iter().map(|(task, _)| *task);
        tasks.filter(move |task| belongs_to(task, owner))
    }

    fn is_on_lost_host(&self, object: &Value) -> bool {
        let agent = object["spec"]["agent"].as_str();
        agent.is_some_and(|agent| !self.hosts.contains(agent))
    }

    /// Returns the number of an owner's tasks that have not ended on lost hosts.
    fn stranded(&self, owner: &str) -> usize {
        let own = self
            .server
            .all("tasks")
            .filter(|it| belongs_to(&it.name, owner));
        own.filter(|task| self.is_on_lost_host(task.value()))
            .count()
    }

    /// Each agent has the phase of its host, and the group has exactly the hosts that are in use.
    fn check_agents(&self) -> Result<(), String> {
        for agent in self.server.all("agents") {
            let (name, phase) = (&*agent.name, &agent.value()["status"]["phase"]);
            let expected = if self.hosts.contains(name) {
                "Ready"
            } else {
                "Unreachable"
            };
            ensure(phase == expected, || format!("{name} is {phase}"))?;
            let mut volumes = self.server.all("volumes");
            let is_used = self.processes.iter().any(|(_, host)| *host == name)
                || volumes.any(|volume| volume.value()["spec"]["agent"] == name);
            ensure(is_used || !belongs_to(name, GROUP), || {
                format!("{name} is idle")
            })?;
        }
        self.hosts.iter().try_for_each(|host| {
            let has_agent = self.server.get("agents", host).is_some();
            ensure(has_agent, || format!("{host} has no Agent"))
        })
    }

    /// Deployments, StatefulSets, DaemonSets and the Mesos framework have their processes.
    fn check_services(&self) -> Result<(), String> {
        let fixed_hosts = self.hosts.iter().filter(|host| !belongs_to(host, GROUP));
        for plural in ["deployments", "statefulsets", "daemonsets"] {
            for workload in self.server.all(plural) {
                let (name, object) = (&workload.name, workload.value());
                let replicas = number(&object["spec"]["replicas"]);
                let (wanted, field) = match plural {
                    "deployments" => (replicas, "availableReplicas"),
                    "statefulsets" => (
                        replicas.saturating_sub(self.stranded(name)),
                        "readyReplicas",
                    ),
                    _ => (fixed_hosts.clone().count(), "numberReady"),
                };
                let counts = [self.running(name).count(), number(&object["status"][field])];
                ensure(counts == [wanted; 2], || {
                    format!("{name} wants {wanted} Pods; running and ready are {counts:?}")
                })?;
            }
        }
        let Some(framework) = self.server.get("frameworks", FRAMEWORK) else {
            return Ok(());
        };
        let is_connected = framework["status"]["connection"]["connected"] == true;
        let running = self.running(FRAMEWORK).count();
        ensure(is_connected && running == MESOS_TASKS, || {
            format!("the Mesos framework has {running} tasks; connected: {is_connected}")
        })
    }

    /// Each plain Task runs or has finished, and the processes are those of the tasks.
    fn check_tasks(&self) -> Result<(), String> {
        let mut expected = BTreeSet::new();
        for task in self.server.all("tasks") {
            let (name, object) = (&*task.name, task.value());
            let state = text(&object["status"]["state"]);
            let wanted = match object["metadata"]["labels"][BEHAVIOR_LABEL].as_str() {
                Some("batch") => "Finished",
                _ => "Running",
            };
            let is_plain = object["spec"]["unreachable"]["replaceAfter"].is_string();
            ensure(!is_plain || state == wanted, || {
                format!("{name} is {state}")
            })?;
            if state == "Running" {
                expected.insert((name, object["spec"]["agent"].as_str().unwrap_or_default()));
            }
        }
        ensure(expected == self.processes, || {
            format!(
                "the processes are {:?}, but the tasks {expected:?}",
                self.processes
            )
        })
    }

    /// The Job has ended, and the CronJob has succeeded again.
    fn check_jobs(&self, since: Timestamp) -> Result<(), String> {
        if let Some(job) = self.server.get("jobs", "job") {
            let ends = match self.stranded("job") {
                0 => ["Complete", "Failed"],
                _ => ["SuccessCriteriaMet", "FailureTarget"],
            };
            let has_ended = ends.iter().any(|end| has_condition(job, end));
            ensure(has_ended, || {
                format!("the Job has not ended: {}", job["status"])
            })?;
        }
        let Some(cron_job) = self.server.get("cronjobs", "cron") else {
            return Ok(());
        };
        let succeeded = text(&cron_job["status"]["lastSuccessfulTime"]).parse::<Timestamp>();
        let waits = cron_job["spec"]["concurrencyPolicy"] == "Forbid" && self.stranded("cron") > 0;
        ensure(waits || succeeded.is_ok_and(|at| at > since), || {
            format!(
                "the CronJob has not succeeded again: {}",
                cron_job["status"]
            )
        })
    }

    fn check_autoscaler(&self) -> Result<(), String> {
        let has_autoscaler = self.server.get("horizontalpodautoscalers", WEB).is_some();
        let running = self.running(WEB).count();
        ensure(!has_autoscaler || running == AUTOSCALED_REPLICAS, || {
            format!("the autoscaler keeps {running} Pods")
        })
    }

    /// The system objects exist, and the quota counts the Pods.
    fn check_server_objects(&self) -> Result<(), String> {
        let class = (!self.server.has_changed_system_objects).then_some(SYSTEM_CLASS);
        for (_, plural, name) in RECONCILED_OBJECTS.into_iter().chain(class) {
            let named = self.server.all(plural).filter(|it| it.name == name);
            let mut namespaces = named.map(|it| &it.value()["metadata"]["namespace"]);
            let exists = namespaces.any(|it| it.is_null() || it == NAMESPACE);
            ensure(exists, || format!("{plural}/{name} is missing"))?;
        }
        self.server.all("resourcequotas").try_for_each(|quota| {
            let used = text(&quota.value()["status"]["used"]["count/pods"]);
            let pods = self.server.all("pods").count();
            ensure(used.parse() == Ok(pods), || {
                format!("the quota counts {used} of {pods} Pods")
            })
        })
    }

    /// No Event is left that was written before `oldest`.
    fn check_events(&self, oldest: Timestamp) -> Result<(), String> {
        self.server.all("events").try_for_each(|event| {
            let object = event.value();
            let times = [
                &object["lastTimestamp"],
                &object["metadata"]["creationTimestamp"],
            ];
            let is_recent = |at| text(at).parse::<Timestamp>().is_ok_and(|at| at >= oldest);
            ensure(times.into_iter().any(is_recent), || {
                format!("the Event {} has not expired", event.name)
            })
        })
    }

    /// The Service sends its traffic to the Pods that run on hosts that work.
    fn check_endpoints(&self) -> Result<(), String> {
        if self.server.get("services", WEB).is_none() {
            return Ok(());
        }
        let slices = self.server.all("endpointslices");
        let endpoints = slices
            .filter_map(|it| it.value()["endpoints"].as_array())
            .flatten();
        let ready = endpoints.filter(|it| it["conditions"]["ready"] == true);
        let ready: BTreeSet<_> = ready
            .filter_map(|it| it["targetRef"]["name"].as_str())
            .collect();
        ensure(ready == self.running(WEB).collect(), || {
            format!("the endpoints are {ready:?}")
        })
    }
}
