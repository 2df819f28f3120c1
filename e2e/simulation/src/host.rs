//! One agent: the real `TaskManager`, and a model of the processes that it starts.

mod disk;
mod inventory;
mod process;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use stoa_agent::task::{
    ContainersReport, Effect, Event, ExitCause, ObservedTask, Readiness, ReportResponse, RunEvent,
    RunExit, RunId, RunNote, Started, StatusReport, TaskManager, TaskManagerSettings,
};
use stoa_client::ListWatchUpdate;
use stoa_manifests::bundle::Transaction;

use self::disk::ModelledDisk;
pub(crate) use self::inventory::{ModelledUpload, UploadRequest};
pub(crate) use self::process::{HostEvent, ModelledProcess, qualified};
use crate::server::status_patch;
use crate::stored_object::StoredObject;
use crate::transport::{
    ApiClient, ClockOffset, NEVER_MS, ProcessEvent, SimulatedMessage, SimulatedNetwork,
    TransactionResponse, timestamp,
};

/// The label of a Pod or Task that says what its process does: `serve`, `hang` (it never becomes ready),
/// `work` (it soon succeeds or fails) or `batch` (it succeeds within half a minute).
pub(crate) const BEHAVIOR_LABEL: &str = "behavior";

/// The name of every Pod's only container.
pub(crate) const CONTAINER: &str = "c";

#[derive(Debug)]
pub(crate) struct SimulatedHost {
    pub name: String,
    index: usize,
    pub clock: ClockOffset,
    manager: TaskManager,
    /// The runs that the agent has seen, and that have not ended.
    processes: BTreeMap<RunId, ModelledProcess>,
    /// The tasks of a list that is not complete yet.
    listed: Option<Vec<ObservedTask>>,
    /// The reports of the batch in flight, by request id, with the responses so far.
    reports: BTreeMap<u64, (StatusReport, Option<ReportResponse>)>,
    last_request: u64,
    /// Until then, no message passes between this agent and the server.
    pub cut_off_until_ms: u64,
    /// Whether the host has failed: it is off, or it alone is cut off.
    pub is_lost: bool,
    pub is_off: bool,
    pub next_heartbeat_ms: u64,
    /// The processes that got a signal, or whose host was switched off.
    pub interrupted: Vec<String>,
    /// What the checker has not seen yet.
    pub events: Vec<HostEvent>,
    /// Only the agent of a cluster with an id uploads an inventory, and has volumes.
    pub inventory: Option<ModelledUpload>,
    /// Whether any cluster has had its inventory.
    has_uploaded: bool,
    pub disk: ModelledDisk,
}

fn microseconds(ms: u64) -> i64 {
    ms.cast_signed() * 1_000
}

impl SimulatedHost {
    pub(crate) fn start(
        index: usize,
        name: &str,
        cluster: Option<u64>,
        network: &mut SimulatedNetwork,
    ) -> Self {
        network.relist((ApiClient::Agent(index), "tasks"));
        Self {
            name: name.to_owned(),
            index,
            clock: ClockOffset::default(),
            manager: TaskManager::new(TaskManagerSettings {
                agent: name.to_owned(),
                sandboxes: "/sandboxes".into(),
                pids_max: 100,
                retention_ms: cluster.map_or(1_000, |_| 86_400_000),
                mesos: Default::default(),
            }),
            processes: BTreeMap::new(),
            listed: None,
            reports: BTreeMap::new(),
            last_request: 0,
            cut_off_until_ms: 0,
            is_lost: false,
            is_off: false,
            next_heartbeat_ms: network.now_ms,
            interrupted: Vec::new(),
            events: Vec::new(),
            inventory: cluster.map(|id| ModelledUpload::new(id, network.now_ms)),
            has_uploaded: false,
            disk: ModelledDisk::default(),
        }
    }

    /// Returns the runs whose process is alive, each with the name of its task.
    pub(crate) fn running(&self) -> impl Iterator<Item = (&RunId, &str)> {
        let alive = self.processes.iter();
        let alive = alive.filter(|(_, process)| process.started_ms.is_some());
        alive.map(|(id, process)| (id, process.name.as_str()))
    }

    /// Returns the names of the Pods whose process is alive.
    pub(crate) fn running_pods(&self) -> impl Iterator<Item = &str> {
        let pods = self.running().filter(|(id, _)| self.processes[*id].is_pod);
        pods.map(|(_, name)| name)
    }

    /// Returns the processes that are alive, and got no signal.
    pub(crate) fn serving(&self) -> impl Iterator<Item = &ModelledProcess> {
        let all = self.processes.values();
        all.filter(|it| it.started_ms.is_some() && !it.is_signalled)
    }

    pub(crate) fn remembers(&self, id: &RunId) -> bool {
        !self.is_off && self.manager.run(id).is_some()
    }

    /// Whether the agent has yet to complete its inventory.
    pub(crate) fn is_uploading(&self) -> bool {
        !self.is_off
            && self
                .inventory
                .as_ref()
                .is_some_and(|it| it.next_ms().is_some())
    }

    /// Returns from when messages pass between this agent and a server that is up.
    pub(crate) const fn connected_from_ms(&self) -> u64 {
        if self.is_lost || self.is_off {
            NEVER_MS
        } else {
            self.cut_off_until_ms
        }
    }

    /// Ends the agent and all processes permanently.
    pub(crate) fn switch_off(&mut self) {
        let names: Vec<_> = self.running().map(|(_, name)| name.to_owned()).collect();
        let had = names.iter().chain(self.disk.volumes.keys());
        self.events
            .push(HostEvent::SwitchedOff(had.cloned().collect()));
        self.interrupted.extend(names);
        self.processes.clear();
        self.is_off = true;
    }

    fn now_ms(&self, network: &SimulatedNetwork) -> u64 {
        self.clock.local_ms(network.now_ms)
    }

    pub(crate) fn next_ms(&self) -> Option<u64> {
        let wake_ms = self.manager.wake_ms().filter(|_| !self.is_off)?;
        Some(self.clock.true_ms(wake_ms))
    }

    pub(crate) fn on_update(
        &mut self,
        plural: &str,
        update: &ListWatchUpdate<Arc<StoredObject>>,
        network: &mut SimulatedNetwork,
    ) {
        if self
            .inventory
            .as_ref()
            .is_some_and(|it| it.uploaded_ms.is_none())
        {
            return;
        }
        if plural == "volumes" {
            return self.on_volume_update(update, network);
        }
        let observe = |it: &StoredObject| ObservedTask::new(it.decode()).expect("it has a uid");
        let event = match update {
            ListWatchUpdate::Reset => return self.listed = Some(Vec::new()),
            ListWatchUpdate::Synced(_) => Event::Synced(self.listed.take().unwrap_or_default()),
            ListWatchUpdate::Deleted(object) => Event::Deleted(observe(object).id.uid().into()),
            ListWatchUpdate::Item(object) => {
                let task = observe(object);
                if self.manager.run(&task.id).is_none() {
                    self.processes
                        .insert(task.id.clone(), ModelledProcess::new(object));
                }
                match &mut self.listed {
                    Some(listed) => return listed.push(task),
                    None => Event::Observed(Box::new(task)),
                }
            }
        };
        self.handle(event, network);
    }

    pub(crate) fn on_response(
        &mut self,
        id: u64,
        response: TransactionResponse,
        network: &mut SimulatedNetwork,
    ) {
        if !self.reports.contains_key(&id) {
            return;
        }
        let response = match response {
            Ok(results) => {
                let version = results[0]["metadata"]["resourceVersion"].as_str();
                let version = version.and_then(|text| text.parse().ok());
                version.map_or(ReportResponse::Stale, |version| ReportResponse::Stored {
                    version,
                })
            }
            Err(status) if status.code == 404 => ReportResponse::Gone,
            Err(status) if status.code == 409 => ReportResponse::Stale,
            Err(status) => ReportResponse::Refused {
                message: status.message,
            },
        };
        self.reports
            .entry(id)
            .and_modify(|it| it.1 = Some(response));
        if self
            .reports
            .values()
            .all(|(_, response)| response.is_some())
        {
            let batch = std::mem::take(&mut self.reports).into_values();
            let batch = batch.filter_map(|(report, response)| Some((report, response?)));
            self.handle(Event::ReportResponses(batch.collect()), network);
        }
    }

    /// Handles the timers that are due, and sends each new report as a transaction of its own.
    pub(crate) fn step(&mut self, network: &mut SimulatedNetwork) {
        if self.next_ms().is_some_and(|at_ms| at_ms <= network.now_ms) {
            self.handle(Event::Tick, network);
        }
        let reports = self.manager.take_reports(self.now_ms(network));
        for report in reports.unwrap_or_default() {
            let version = report.version.to_string();
            let metadata = json!({ "uid": report.id.uid(), "resourceVersion": version });
            let patch = json!({ "metadata": metadata, "status": report.status });
            let target = ("stoa.dev/v1", "tasks", report.name.as_str());
            let mut write = status_patch(target, patch);
            write.target.namespace = Some(report.namespace.clone());
            self.last_request += 1;
            let transaction = Transaction::new(Vec::new(), vec![write]);
            network.submit(ApiClient::Agent(self.index), self.last_request, transaction);
            self.reports.insert(self.last_request, (report, None));
        }
    }

    fn after(&self, delay_ms: u64, event: ProcessEvent, network: &mut SimulatedNetwork) {
        let delay_ms = network.draw(1..delay_ms);
        network.schedule(delay_ms, SimulatedMessage::Process(self.index, event));
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other effects concern files"
    )]
    fn handle(&mut self, event: Event, network: &mut SimulatedNetwork) {
        let now_ms = self.now_ms(network);
        let mut effects = self.manager.handle(event, now_ms);
        // The model has no files to keep for rows.
        for (id, _) in self.manager.deleted_runs(None) {
            effects.extend(self.manager.handle(Event::HasNoRows(id), now_ms));
        }
        for effect in effects {
            match effect {
                Effect::Checkpoint(id, _) => {
                    self.after(20, ProcessEvent::Checkpointed(id), network)
                }
                Effect::Fetch(id) => self.after(80, ProcessEvent::Prepared(id), network),
                Effect::ManageContainers(id) => {
                    self.processes
                        .entry(id.clone())
                        .and_modify(|it| it.is_pod = true);
                    self.after(80, ProcessEvent::Prepared(id), network);
                }
                Effect::Spawn(id) => self.spawn(id, network),
                Effect::Abort(id, _, cause) => self.end(id, cause, network),
                Effect::Terminate(id, _) => {
                    // A process may handle the signal, and may take longer than its grace period.
                    let code = if network.chance(0.2) { 0 } else { 143 };
                    self.signal(id, 3_000, code, network);
                }
                Effect::Destroy(id, _) => self.signal(id, 2, 137, network),
                _ => {}
            }
        }
    }

    fn signal(&mut self, id: RunId, within_ms: u64, code: i32, network: &mut SimulatedNetwork) {
        let process = self.processes.get_mut(&id);
        if let Some(process) = process.filter(|it| it.started_ms.is_some()) {
            process.is_signalled = true;
            self.interrupted.push(process.name.clone());
            self.events.push(HostEvent::Signalled(id.clone()));
        }
        self.after(within_ms, ProcessEvent::Exit(id, code), network);
    }

    fn spawn(&mut self, id: RunId, network: &mut SimulatedNetwork) {
        let now_ms = self.now_ms(network);
        let process = self
            .processes
            .get_mut(&id)
            .expect("a run starts at most once");
        process.started_ms = Some(now_ms);
        self.events
            .push(HostEvent::Started(id.clone(), process.clone()));
        let next = match process.label(BEHAVIOR_LABEL) {
            "serve" => Some((2_500, ProcessEvent::Ready(id.clone(), true))),
            "work" => Some((
                2_500,
                ProcessEvent::Exit(id.clone(), network.chance(0.25).into()),
            )),
            "batch" => Some((30_000, ProcessEvent::Exit(id.clone(), 0))),
            _ => None,
        };
        if let Some((within_ms, event)) = next {
            self.after(within_ms, event, network);
        }
        self.report_container(&id, false, None, network);
        let started = Started {
            pid: 1,
            ticks: 0,
            at_us: microseconds(now_ms),
        };
        self.handle(Event::Run(id, RunEvent::Started(started)), network);
    }

    pub(crate) fn on_process(&mut self, event: ProcessEvent, network: &mut SimulatedNetwork) {
        let is_alive = |id| self.processes.get(id).map(|it| it.started_ms.is_some());
        match event {
            ProcessEvent::Checkpointed(id) => self.handle(Event::Prepared(id, Vec::new()), network),
            ProcessEvent::Prepared(ref id) if is_alive(id) == Some(false) => match self.mount(id) {
                Some(()) => self.handle(Event::Run(id.clone(), RunEvent::Fetched), network),
                None => self.after(1_000, event, network),
            },
            ProcessEvent::Ready(ref id, is_ready) if is_alive(id) == Some(true) => {
                let is_ready = is_ready && self.processes[id].label(BEHAVIOR_LABEL) == "serve";
                self.processes
                    .entry(id.clone())
                    .and_modify(|it| it.is_ready = is_ready);
                self.report_container(id, is_ready, None, network);
            }
            ProcessEvent::Exit(ref id, code) if is_alive(id) == Some(true) => {
                self.report_container(id, false, Some(code), network);
                let cause = ExitCause::Exited {
                    code,
                    out_of_memory: false,
                };
                self.end(id.clone(), cause, network);
            }
            ProcessEvent::Prepared(_) | ProcessEvent::Ready(..) | ProcessEvent::Exit(..) => {}
        }
    }

    fn end(&mut self, id: RunId, cause: ExitCause, network: &mut SimulatedNetwork) {
        let process = self.processes.remove(&id);
        if let Some((_, volume)) = process.as_ref().and_then(ModelledProcess::claim) {
            self.sync_volume(volume, network);
        }
        let started_ms = process.and_then(|it| it.started_ms);
        let now_us = microseconds(self.now_ms(network));
        let exit = RunExit::new(cause, started_ms.map(microseconds), now_us);
        self.handle(Event::Run(id, RunEvent::Ended(exit)), network);
    }

    /// Reports the container as the Pod's worker does.
    fn report_container(
        &mut self,
        id: &RunId,
        is_ready: bool,
        exit_code: Option<i32>,
        network: &mut SimulatedNetwork,
    ) {
        if !self.processes[id].is_pod {
            return;
        }
        let started_ms = self.processes[id].started_ms.unwrap_or_default();
        let now_ms = self.now_ms(network);
        let [started, now] = [started_ms, now_ms].map(|ms| timestamp(ms / 1_000 * 1_000));
        let (started, now) = (started.to_string(), now.to_string());
        let state = match exit_code {
            Some(code) => json!({ "terminated": { "exitCode": code, "finishedAt": now } }),
            None => json!({ "running": { "startedAt": started } }),
        };
        let container = json!({ "name": CONTAINER, "ready": is_ready, "state": state });
        let report = ContainersReport {
            ready: Some(Readiness {
                is_ready,
                reason: None,
                since_us: microseconds(now_ms),
            }),
            containers: vec![serde_json::from_value(container).expect("the fields are valid")],
            pod_since_us: Some(microseconds(started_ms)),
            address: Some([10, 0, self.index as u8, (started_ms % 250 + 1) as u8].into()),
        };
        let note = RunNote::Containers(Arc::new(report));
        self.handle(Event::Note(id.clone(), note), network);
    }
}
