//! Probe state of one run. It takes the supervisor's records and probe results. It returns the
//! probes that are due, probe failures, and the run's readiness.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use stoa_runtime::StopReason;
use stoa_runtime::container_spec::{
    ContainerRole, ProcessRecord, ProcessRestartPolicy, RunContainer, RunContainers,
};

use super::container_prober::{ContainerProber, ProbeFailure, ProbeResults};
use super::spec::{ProbeSpec, probe_specs};
use crate::task::{Readiness, RunFailure};

/// The current time on the monotonic and wall clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProbeTime {
    /// The agent's monotonic clock, in milliseconds.
    pub(crate) ms: u64,
    /// Unix time in microseconds.
    pub(crate) us: i64,
}

impl ProbeTime {
    /// Converts a wall-clock time to the monotonic clock.
    fn to_monotonic_ms(self, at_us: i64) -> u64 {
        let since_ms = self.us.saturating_sub(at_us) / 1_000;
        self.ms.saturating_sub(u64::try_from(since_ms).unwrap_or(0))
    }
}

/// The probe state of all containers of one run.
#[derive(Clone, Debug)]
pub(crate) struct RunProber {
    pod: RunContainers,
    /// Whether the containers use the host network.
    is_on_host: bool,
    /// The state saved by the previous agent process.
    saved_state: SavedProbeState,
    /// A number that differs between runs. It staggers the probes that resume after an agent
    /// restart.
    spread: u64,
    containers: BTreeMap<String, ProbedContainer>,
    is_stopping: bool,
    readiness: Option<Readiness>,
    failure_message: Option<String>,
}

/// The probe state of one container.
#[derive(Clone, Debug, Default)]
struct ProbedContainer {
    record: ProcessRecord,
    /// The container's prober, or `None` while the container is not running.
    prober: Option<ContainerProber>,
    /// Whether the container is being stopped because a probe failed.
    has_failed: bool,
}

impl ProbedContainer {
    /// Returns the container's probe results. A container that is being stopped because a probe
    /// failed counts as not ready.
    fn results(&self) -> Option<ProbeResults> {
        let known = self.prober.as_ref()?.results();
        let is_ready = known.is_ready && !self.has_failed;
        Some(ProbeResults { is_ready, ..known })
    }
}

/// The probe state that survives an agent restart: the content of a run's `health.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct SavedProbeState {
    /// The running containers that have probes, by name.
    processes: BTreeMap<String, SavedContainerProbes>,
    /// Why the agent is stopping the run.
    pub(crate) fault: Option<String>,
}

/// The saved probe results of one container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SavedContainerProbes {
    /// The PID and process start time, as in the supervisor's record.
    running: (i32, u64),
    known: ProbeResults,
}

/// A probe that is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DueProbe {
    /// The container's name.
    pub(crate) name: String,
    /// The PID and start time of the container's process. They are used to ignore a probe result
    /// from before a restart.
    pub(crate) running: (i32, u64),
    index: usize,
    pub(crate) probe: ProbeSpec,
}

/// The action that a failed probe requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProbeVerdict {
    /// Stop the run.
    StopRun(RunFailure),
    /// Stop this container. Its supervisor restarts it, if its restart policy says so.
    RestartContainer {
        /// The PID and process start time.
        running: (i32, u64),
        /// The grace period for stopping the container. `None` means that the task's grace period
        /// applies.
        grace_ms: Option<u64>,
    },
}

impl RunProber {
    /// Creates the probe state of a run. `saved_state` is the state saved by the previous agent
    /// process.
    pub(crate) fn new(pod: RunContainers, saved_state: SavedProbeState, spread: u64) -> Self {
        Self {
            pod,
            is_on_host: true,
            spread,
            containers: BTreeMap::new(),
            is_stopping: false,
            readiness: None,
            failure_message: saved_state.fault.clone(),
            saved_state,
        }
    }

    /// Replaces the containers and their network, which can change while a Pod runs.
    pub(crate) fn update(&mut self, pod: RunContainers, is_on_host: bool) {
        (self.pod, self.is_on_host) = (pod, is_on_host);
    }

    /// Returns a container's probe results, or `None` while it is not running.
    pub(crate) fn results(&self, name: &str) -> Option<ProbeResults> {
        self.containers.get(name)?.results()
    }

    /// Returns the container names.
    pub(crate) fn names(&self) -> Vec<String> {
        let containers = self.pod.containers.iter();
        containers
            .map(|container| container.spec.name.clone())
            .collect()
    }

    /// Records that the run is being stopped. From now on, a failed probe stops neither the run nor
    /// a container.
    pub(crate) const fn on_stopping(&mut self) {
        self.is_stopping = true;
    }

    /// Handles the supervisor's record of a container.
    pub(crate) fn observe(&mut self, name: &str, record: ProcessRecord, now: ProbeTime) {
        let Some(container) = self.pod.containers.iter().find(|one| one.spec.name == name) else {
            return;
        };
        let is_new = self
            .containers
            .get(name)
            .is_none_or(|probed_container| probed_container.record.running != record.running);
        let probed_container = self.containers.entry(name.to_owned()).or_default();
        if is_new {
            probed_container.has_failed = false;
            probed_container.prober = record.running.map(|running| {
                let mut probes = probe_specs(&container.spec, &self.pod.ports, self.is_on_host);
                if self.pod.policy().expands_probe_commands {
                    for probe in &mut probes {
                        probe.expand_command(&container.spec);
                    }
                }
                let saved = self.saved_state.processes.remove(name);
                let since_ms = record
                    .started_us
                    .map_or(now.ms, |at| now.to_monotonic_ms(at));
                let mut prober = ContainerProber::new(probes, since_ms);
                if let Some(saved) = saved.filter(|saved| saved.running == running) {
                    prober.resume(saved.known, now.ms, self.spread);
                }
                prober
            });
        }
        probed_container.record = record;
    }

    /// Returns the time of the next probe, in milliseconds.
    pub(crate) fn wake_ms(&self) -> Option<u64> {
        if self.is_stopping {
            return None;
        }
        let probers = self
            .containers
            .values()
            .filter_map(|probed_container| probed_container.prober.as_ref());
        probers.filter_map(ContainerProber::wake_ms).min()
    }

    /// Returns the probes that are due.
    pub(crate) fn due_probes(&mut self, now: ProbeTime) -> Vec<DueProbe> {
        if self.is_stopping {
            return vec![];
        }
        let mut due_probes = Vec::new();
        for (name, probed_container) in &mut self.containers {
            let Some(prober) = &mut probed_container.prober else {
                continue;
            };
            let Some(running) = probed_container.record.running else {
                continue;
            };
            let due = prober.take_due(now.ms).into_iter();
            due_probes.extend(due.map(|(index, probe)| DueProbe {
                name: name.clone(),
                running,
                index,
                probe,
            }));
        }
        due_probes
    }

    /// Handles a probe result.
    pub(crate) fn on_result(
        &mut self,
        due_probe: &DueProbe,
        result: Result<(), String>,
        now: ProbeTime,
    ) -> Option<ProbeVerdict> {
        let probed_container = self.containers.get_mut(&due_probe.name)?;
        let running = probed_container
            .record
            .running
            .filter(|running| *running == due_probe.running)?;
        let prober = probed_container.prober.as_mut()?;
        let ProbeFailure { reason, grace_ms } =
            prober.on_result(due_probe.index, result, now.ms)?;
        if self.is_stopping {
            return None;
        }
        probed_container.has_failed = true;
        let mut containers = self.pod.containers.iter();
        let container = containers.find(|container| container.spec.name == due_probe.name)?;
        let restarts = self.pod.restart_rules(container).policy != ProcessRestartPolicy::Never;
        if restarts || !self.pod.policy().fails_together {
            return Some(ProbeVerdict::RestartContainer { running, grace_ms });
        }
        let message = if self.pod.containers.len() == 1 {
            reason
        } else {
            format!("{}: {reason}", due_probe.name)
        };
        self.is_stopping = true;
        self.failure_message = Some(message.clone());
        Some(ProbeVerdict::StopRun(RunFailure {
            stop: StopReason::Unhealthy,
            message,
            grace_ms,
        }))
    }

    /// Returns the state to save for the next agent process.
    pub(crate) fn saved_state(&self) -> SavedProbeState {
        let saved = self
            .containers
            .iter()
            .filter_map(|(name, probed_container)| {
                let prober = probed_container.prober.as_ref();
                let saved = SavedContainerProbes {
                    running: probed_container.record.running?,
                    known: prober.filter(|prober| prober.has_probes())?.results(),
                };
                Some((name.clone(), saved))
            });
        SavedProbeState {
            processes: saved.collect(),
            fault: self.failure_message.clone(),
        }
    }

    /// Returns the readiness to report, if the run has readiness probes.
    pub(crate) fn readiness(&mut self, now: ProbeTime) -> Option<Readiness> {
        self.readiness = self.compute_readiness(now);
        self.readiness.clone()
    }

    /// Returns whether every container with a readiness probe is ready, and since when.
    fn compute_readiness(&self, now: ProbeTime) -> Option<Readiness> {
        // A Task is Running while a sidecar's startup probe delays its main containers, and would
        // get traffic if it reported no readiness.
        let delays_main = |it: &RunContainer| {
            it.role == ContainerRole::Sidecar && it.spec.startup_probe.is_some()
        };
        let is_main_delayed = self.pod.pod.is_none() && self.pod.containers.iter().any(delays_main);
        let has_probe = |container: &&RunContainer| {
            (container.spec.readiness_probe.is_some() && container.role != ContainerRole::Init)
                || (is_main_delayed && container.role == ContainerRole::Main)
        };
        let mut probed = self.pod.containers.iter().filter(has_probe).peekable();
        probed.peek()?;
        let reason = if self.is_stopping {
            Some("the task is being stopped".to_owned())
        } else {
            probed.find_map(|container| self.not_ready_reason(&container.spec.name))
        };
        let is_ready = reason.is_none();
        let before = self.readiness.as_ref();
        let before = before.filter(|before| before.is_ready == is_ready);
        // On the first report, an unready run counts as unready since it started. Using the start
        // time means that the agent reports the same time after a restart.
        let starts = self
            .containers
            .values()
            .filter_map(|probed_container| probed_container.record.started_us);
        let start_us = if !is_ready && self.readiness.is_none() {
            starts.min()
        } else {
            None
        };
        Some(Readiness {
            is_ready,
            reason,
            since_us: before.map_or(start_us.unwrap_or(now.us), |before| before.since_us),
        })
    }

    /// Returns the reason why this container is not ready, or `None` if it is ready.
    fn not_ready_reason(&self, name: &str) -> Option<String> {
        let prober = self
            .containers
            .get(name)
            .and_then(|probed_container| probed_container.prober.as_ref());
        let Some(prober) = prober else {
            return Some(format!("{name} is not running"));
        };
        if prober.ready() != Some(false) {
            return None;
        }
        let reason = prober.reason().unwrap_or("it has not been probed yet");
        Some(format!("{name}: {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn at(second: u64) -> ProbeTime {
        ProbeTime {
            ms: second * 1_000,
            us: i64::try_from(second).unwrap() * 1_000_000,
        }
    }

    /// Builds a run from containers given as name, role, and a readiness or liveness probe with a
    /// ten-second period.
    fn run_prober(containers: &Value, earlier: SavedProbeState) -> RunProber {
        let pod = json!({"members": containers});
        RunProber::new(serde_json::from_value(pod).unwrap(), earlier, 0)
    }

    fn container(name: &str, role: &str, probe: &str) -> Value {
        let check = json!({"tcpSocket": {"port": 1}, "failureThreshold": 1});
        json!({"role": role, "container": {"name": name, probe: check}})
    }

    fn running(pid: i32, second: u64) -> ProcessRecord {
        ProcessRecord {
            running: Some((pid, 1)),
            started_us: Some(at(second).us),
            ..ProcessRecord::default()
        }
    }

    /// Gives this result to every probe that is due.
    fn complete_probes(
        prober: &mut RunProber,
        second: u64,
        response: &Result<(), String>,
    ) -> Vec<ProbeVerdict> {
        let due_probes = prober.due_probes(at(second)).into_iter();
        let verdicts =
            due_probes.filter_map(|one| prober.on_result(&one, response.clone(), at(second)));
        verdicts.collect()
    }

    #[test]
    fn a_run_is_ready_when_all_readiness_probes_pass() {
        let containers = json!([
            container("a", "main", "readinessProbe"),
            container("b", "main", "readinessProbe"),
            container("c", "main", "livenessProbe"),
        ]);
        let mut prober = run_prober(&containers, SavedProbeState::default());
        let reported = |prober: &mut RunProber, second| {
            let ready = prober.readiness(at(second)).unwrap();
            (
                ready.is_ready,
                ready.reason.unwrap_or_default(),
                ready.since_us / 1_000_000,
            )
        };
        assert_eq!(
            reported(&mut prober, 1),
            (false, "a is not running".to_owned(), 1)
        );
        for (pid, name) in [(1, "a"), (2, "b"), (3, "c")] {
            prober.observe(name, running(pid, 2), at(2));
        }
        let unasked = "a: it has not been probed yet".to_owned();
        assert_eq!(reported(&mut prober, 2), (false, unasked, 1));
        assert_eq!(complete_probes(&mut prober, 2, &Ok(())), []);
        assert_eq!(reported(&mut prober, 3), (true, String::new(), 3));
        prober.observe("b", ProcessRecord::default(), at(4));
        assert_eq!(
            reported(&mut prober, 4),
            (false, "b is not running".to_owned(), 4)
        );
        prober.on_stopping();
        assert_eq!(prober.wake_ms(), None);
        assert_eq!(
            reported(&mut prober, 5),
            (false, "the task is being stopped".to_owned(), 4)
        );
    }

    #[test]
    fn a_failed_probe_stops_the_run_unless_the_container_restarts() {
        let bad = Err("HTTP 503".to_owned());
        let main = container("main", "main", "livenessProbe");
        let beside = container("beside", "sidecar", "livenessProbe");
        let mut alone = run_prober(&json!([main]), SavedProbeState::default());
        alone.observe("main", running(7, 0), at(0));
        let reason = "its liveness probe failed: HTTP 503";
        let fault = |message: &str| {
            ProbeVerdict::StopRun(RunFailure {
                stop: StopReason::Unhealthy,
                message: message.to_owned(),
                grace_ms: None,
            })
        };
        assert_eq!(complete_probes(&mut alone, 10, &bad), [fault(reason)]);
        assert_eq!(alone.saved_state().fault.as_deref(), Some(reason));
        let mut both = run_prober(&json!([beside, main]), SavedProbeState::default());
        both.observe("beside", running(6, 0), at(0));
        let process = ProbeVerdict::RestartContainer {
            running: (6, 1),
            grace_ms: None,
        };
        assert_eq!(complete_probes(&mut both, 10, &bad), [process]);
        both.observe("beside", running(8, 19), at(19));
        both.observe("main", running(7, 19), at(19));
        let named = format!("main: {reason}");
        let ended = complete_probes(&mut both, 29, &bad);
        assert_eq!(ended.last(), Some(&fault(&named)));
    }

    #[test]
    fn a_result_from_before_a_restart_is_ignored() {
        let mut prober = run_prober(
            &json!([container("main", "main", "livenessProbe")]),
            SavedProbeState::default(),
        );
        prober.observe("main", running(7, 0), at(0));
        let due_probe = prober.due_probes(at(10)).remove(0);
        prober.observe("main", running(8, 11), at(11));
        let late = prober.on_result(&due_probe, Err("no".to_owned()), at(11));
        assert_eq!(late, None);
    }

    #[test]
    fn probe_state_survives_an_agent_restart() {
        let containers = json!([container("main", "main", "readinessProbe")]);
        let mut first = run_prober(&containers, SavedProbeState::default());
        first.observe("main", running(7, 0), at(0));
        complete_probes(&mut first, 0, &Ok(()));
        let written = serde_json::to_string(&first.saved_state()).unwrap();
        let mut next = run_prober(&containers, serde_json::from_str(&written).unwrap());
        next.observe("main", running(7, 0), at(500));
        assert!(next.readiness(at(500)).unwrap().is_ready);
        let mut another = run_prober(&containers, first.saved_state());
        another.observe("main", running(8, 400), at(500));
        assert!(!another.readiness(at(500)).unwrap().is_ready);
    }
}
