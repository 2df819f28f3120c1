//! What must hold at every instant after a restore.
//!
//! Data and hosts are always safe. The other promises depend on the agents that report within the
//! documented wait.

use std::collections::BTreeSet;

use stoa_agent::task::RunId;
use stoa_manifests::workload::{COMPLETION_INDEX_KEY, JOB_NAME_LABEL, JOB_UID_LABEL};

use super::AGENT_TIMEOUT_MS;
use super::data::{DataLedger, by_uid};
use super::user::{CRON, WEB};
use crate::checks::{CommitChecker, check_processes, ensure};
use crate::fields::number;
use crate::host::{HostEvent, ModelledProcess, SimulatedHost};
use crate::provider::GROUP;
use crate::server::{SimulatedServer, StoredChange};
use crate::transport::ApiClient;

/// The wait for an agent that is not ready in the snapshot.
const UNKNOWN_AGENT_WAIT_MS: u64 = 8_000;

/// A process that has started, and that its agent remembers.
#[derive(Debug)]
struct StartedRun {
    host: usize,
    id: RunId,
    /// The scheduled time of the CronJob, or the index of a Job.
    work: Option<String>,
    is_signalled: bool,
}

/// The bounds on the processes of the Deployment that got no signal.
#[derive(Clone, Copy, Debug)]
struct ProcessBounds {
    ready_min: usize,
    running_max: usize,
}

#[derive(Debug, Default)]
pub(super) struct RestoreChecker {
    pub situations: BTreeSet<&'static str>,
    pub data: DataLedger,
    runs: Vec<StartedRun>,
    /// Until when the restored cluster must wait for each host. Empty until it starts.
    deadlines_ms: Vec<u64>,
    /// The hosts that have missed a deadline.
    pub late: BTreeSet<usize>,
    /// What all versions of the Deployment allow, and what ran when the restored cluster started.
    bounds: Option<ProcessBounds>,
}

fn work_of(process: &ModelledProcess) -> Option<String> {
    let job = process.label(if process.label("app") == CRON {
        JOB_NAME_LABEL
    } else {
        JOB_UID_LABEL
    });
    (!job.is_empty()).then(|| format!("{job}/{}", process.label(COMPLETION_INDEX_KEY)))
}

fn deployment_processes(hosts: &[SimulatedHost]) -> ProcessBounds {
    let all = hosts.iter().flat_map(SimulatedHost::serving);
    let ready = Vec::from_iter(
        all.filter(|it| it.name.starts_with(WEB))
            .map(|it| it.is_ready),
    );
    ProcessBounds {
        ready_min: ready.iter().filter(|is| **is).count(),
        running_max: ready.len(),
    }
}

impl ProcessBounds {
    fn widen(&mut self, other: Self) {
        self.ready_min = self.ready_min.min(other.ready_min);
        self.running_max = self.running_max.max(other.running_max);
    }
}

impl CommitChecker for RestoreChecker {
    /// Notes what the user wants.
    fn check_commit(
        &mut self,
        client: ApiClient,
        changes: &[StoredChange],
        _: &SimulatedServer,
    ) -> Result<(), String> {
        for StoredChange { object, .. } in changes.iter().filter(|_| client == ApiClient::User) {
            if object.plural == "statefulsets" {
                self.data.on_applied(object);
            } else if object.plural == "deployments" {
                let spec = &object.value()["spec"];
                let limit = |name| number(&spec["strategy"]["rollingUpdate"][name]);
                let allowed = ProcessBounds {
                    ready_min: number(&spec["replicas"]) - limit("maxUnavailable"),
                    running_max: number(&spec["replicas"]) + limit("maxSurge"),
                };
                self.bounds.get_or_insert(allowed).widen(allowed);
            }
        }
        Ok(())
    }

    fn check_step(
        &mut self,
        hosts: &mut [SimulatedHost],
        server: &SimulatedServer,
        now_ms: u64,
    ) -> Result<(), String> {
        for (index, (host, until_ms)) in hosts.iter().zip(&self.deadlines_ms).enumerate() {
            if *until_ms <= now_ms && host.is_uploading() {
                self.late.insert(index);
                self.situations.insert("an agent reports after the wait");
            }
        }
        self.runs.retain(|run| hosts[run.host].remembers(&run.id));
        for index in 0..hosts.len() {
            for event in std::mem::take(&mut hosts[index].events) {
                self.check_event(index, event, hosts)?;
            }
        }
        if !self.late.is_empty() {
            return Ok(());
        }
        check_processes(hosts)?;
        self.check_bounds(hosts, server)
    }
}

impl RestoreChecker {
    pub(super) fn on_servers_lost(
        &mut self,
        hosts: &[SimulatedHost],
        lost: &SimulatedServer,
        snapshot: &SimulatedServer,
    ) {
        self.deadlines_ms.clear();
        // A Job replaces a Pod that was stopped.
        for run in self.runs.iter_mut().filter(|run| run.is_signalled) {
            run.work.take_if(|work| !work.starts_with(CRON));
        }
        self.data.on_servers_lost(hosts, lost);
        self.situations
            .extend(self.data.situations(hosts, snapshot));
    }

    pub(super) fn on_servers_start(
        &mut self,
        hosts: &[SimulatedHost],
        snapshot: &SimulatedServer,
        now_ms: u64,
    ) {
        for host in hosts {
            let agent = snapshot.get("agents", &host.name);
            let is_ready = agent.is_some_and(|it| it["status"]["phase"] == "Ready");
            self.deadlines_ms.push(
                now_ms
                    + if is_ready {
                        AGENT_TIMEOUT_MS
                    } else {
                        UNKNOWN_AGENT_WAIT_MS
                    },
            );
            let is_new = !is_ready && host.name.starts_with(GROUP);
            let found = [
                (
                    is_ready && host.is_off,
                    "a host of the snapshot was stopped",
                ),
                (
                    is_new && !host.disk.volumes.is_empty(),
                    "a newer host of a group has a volume",
                ),
                (
                    is_new && host.running().count() > 0,
                    "a newer host of a group has a process",
                ),
            ];
            self.situations
                .extend(found.iter().filter(|it| it.0).map(|it| it.1));
        }
        for run in &self.runs {
            let task = by_uid(snapshot, "tasks", run.id.uid()).map(|it| &it.value()["status"]);
            self.situations.insert(match (task, &run.work) {
                (None, Some(work)) if work.starts_with(CRON) => {
                    "a run of the CronJob is newer than the snapshot"
                }
                (None, Some(_)) => "a Pod of a Job is newer than the snapshot",
                (None, None) => "another task is newer than the snapshot",
                (Some(old), _) if number(&old["attempt"]) < run.id.attempt() as usize => {
                    "a task was retried"
                }
                (Some(old), _) if old["state"] == "Pending" => "a pending task has started",
                (Some(_), _) => continue,
            });
        }
        if let Some(bounds) = &mut self.bounds {
            bounds.widen(deployment_processes(hosts));
        }
    }

    fn check_event(
        &mut self,
        host: usize,
        event: HostEvent,
        hosts: &[SimulatedHost],
    ) -> Result<(), String> {
        match event {
            HostEvent::Started(id, process) => {
                self.check_mount(&process, &hosts[host], hosts)?;
                let run = StartedRun {
                    host,
                    id,
                    work: work_of(&process),
                    is_signalled: false,
                };
                self.check_start(run, &process.name, hosts)
            }
            HostEvent::Signalled(id) => {
                let own = self
                    .runs
                    .iter_mut()
                    .filter(|run| run.host == host && run.id == id);
                own.for_each(|run| run.is_signalled = true);
                Ok(())
            }
            HostEvent::VolumeDeleted(uid) => self.data.check_deletion(&uid),
            HostEvent::VolumeShrunk(uid) => Err(format!("the volume {uid} shrinks")),
            HostEvent::SwitchedOff(had) => ensure(had.is_empty(), || {
                format!("{} is stopped with {had:?}", hosts[host].name)
            }),
        }
    }

    fn check_start(
        &mut self,
        run: StartedRun,
        name: &str,
        hosts: &[SimulatedHost],
    ) -> Result<(), String> {
        let is_repeated = |old: &&StartedRun| {
            old.id.uid() == run.id.uid() && old.id.attempt() >= run.id.attempt()
                || old.work.is_some() && old.work == run.work
        };
        let is_awaited = |old: &&StartedRun| !self.late.contains(&old.host);
        if let Some(old) = self.runs.iter().filter(is_repeated).find(is_awaited) {
            let host = &hosts[old.host].name;
            return Err(format!(
                "{name} repeats the run {}, which {host} remembers",
                old.id
            ));
        }
        if name.starts_with(WEB) && !self.deadlines_ms.is_empty() && self.late.is_empty() {
            self.situations
                .insert("the Deployment rolls or scales within its bounds");
        }
        self.runs.push(run);
        Ok(())
    }

    /// A claim may get another volume only while the agent with its data is late.
    fn check_mount(
        &mut self,
        process: &ModelledProcess,
        own: &SimulatedHost,
        hosts: &[SimulatedHost],
    ) -> Result<(), String> {
        let Some(((claim, _), uid)) = process.claim().zip(process.volume.as_ref()) else {
            return Ok(());
        };
        match self.data.wanted_by(&claim) {
            Some((wanted, _)) if wanted == uid => {
                _ = self
                    .situations
                    .insert("a new process gets its claim's data")
            }
            Some((wanted, &index)) => {
                let object = &own.disk.volumes[uid].object;
                let created = object.metadata.creation_timestamp.as_ref();
                let created_ms = created.map(|it| it.0.as_millisecond().unsigned_abs());
                let uploaded_ms = hosts[index]
                    .inventory
                    .as_ref()
                    .and_then(|it| it.uploaded_ms);
                let is_excused = self.late.contains(&index)
                    && uploaded_ms.is_none_or(|ms| created_ms <= Some(ms));
                ensure(is_excused, || {
                    format!(
                        "{claim} runs on the volume {uid}, but {} has its data in {wanted}",
                        hosts[index].name
                    )
                })?;
                self.situations
                    .insert("a claim gets another volume while its agent is late");
            }
            None => {}
        }
        self.data.check_write(&claim, uid)
    }

    fn check_bounds(
        &self,
        hosts: &[SimulatedHost],
        server: &SimulatedServer,
    ) -> Result<(), String> {
        let Some(bounds) = self.bounds.filter(|_| !self.deadlines_ms.is_empty()) else {
            return Ok(());
        };
        let ProcessBounds {
            ready_min: ready,
            running_max: running,
        } = deployment_processes(hosts);
        ensure(ready >= bounds.ready_min, || {
            format!("{ready} processes are ready, below {bounds:?}")
        })?;
        // As in Kubernetes, a Pod leaves the surge with its deletion, which its agent sees a little later.
        let deleted = || {
            server
                .all("pods")
                .filter(|it| !super::data::is_live(it))
                .count()
        };
        ensure(
            running <= bounds.running_max || running <= bounds.running_max + deleted(),
            || format!("{running} processes run, above {bounds:?}"),
        )
    }
}
