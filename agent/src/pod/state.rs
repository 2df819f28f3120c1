//! `PodState`: what the agent knows about one Pod, and what follows from it.

use std::collections::BTreeMap;

use super::events::PodEvent;
use super::status::PodContainerView;
use crate::probe::run_prober::{DueProbe, ProbeTime, ProbeVerdict, RunProber, SavedProbeState};
use crate::probe::spec::ProbeKind;
use crate::task::container_spec::{
    ContainerDirective, ContainerRole, PlanOrigin, PodDirectives, PreparedResources, ProcessPlan,
    ProcessRecord, RunContainer, UnhealthyInstance,
};
use crate::task::{ContainersReport, RunFailure, RunSpec, StartBlocker, StopReason};

/// How long before a restart its plan is built, if the supervisor does not wait for that plan.
const PLAN_LEAD_MS: u64 = 1_000;

/// The records of a Pod's run that only the agent writes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PodRecords {
    pub(crate) spec: RunSpec,
    /// The volumes, network and images. `None` until the volumes and the network exist.
    pub(crate) prepared: Option<PreparedResources>,
    /// The plans of the containers that can start.
    pub(crate) plans: Vec<ProcessPlan>,
    pub(crate) directives: PodDirectives,
    pub(crate) probes: SavedProbeState,
}

/// The state of one Pod.
#[derive(Debug)]
pub(crate) struct PodState {
    own: PodRecords,
    /// The supervisor's record of each container.
    processes: BTreeMap<String, ProcessRecord>,
    /// Why containers have no up-to-date plan.
    blockers: BTreeMap<String, (StartBlocker, String)>,
    pub(crate) prober: RunProber,
    /// Whether the whole Pod is being stopped.
    pub(crate) is_stopping: bool,
    /// The events that have not been recorded yet.
    pub(crate) events: Vec<PodEvent>,
}

impl PodState {
    /// Restores a Pod from its records. `spread` staggers the probes of different Pods.
    pub(crate) fn new(mut own: PodRecords, spread: u64, now: ProbeTime) -> Self {
        if own.directives.since_us == 0 {
            own.directives.since_us = now.us;
        }
        let saved = own.probes.clone();
        let mut state = Self {
            prober: RunProber::new(Default::default(), Default::default(), saved, spread),
            own,
            processes: BTreeMap::new(),
            blockers: BTreeMap::new(),
            is_stopping: false,
            events: Vec::new(),
        };
        state.on_change();
        state
    }

    pub(crate) const fn spec(&self) -> &RunSpec {
        &self.own.spec
    }

    pub(crate) const fn prepared(&self) -> Option<&PreparedResources> {
        self.own.prepared.as_ref()
    }

    pub(crate) fn containers(&self) -> &[RunContainer] {
        let pod = self.own.spec.container_spec.as_ref();
        pod.map_or(&[], |pod| &pod.containers)
    }

    /// Returns the records as they must be on disk.
    pub(crate) fn records(&mut self) -> &PodRecords {
        self.own.probes = self.prober.saved_state();
        &self.own
    }

    /// Takes over the changeable parts of a newer spec.
    pub(crate) fn update_spec(&mut self, wanted: &RunSpec) {
        if self.own.spec.update_pod(wanted, true) {
            self.on_change();
        }
    }

    /// Records the Pod's volumes and network.
    pub(crate) fn on_prepared(&mut self, prepared: PreparedResources) {
        self.own.prepared = Some(prepared);
        self.on_change();
    }

    /// Returns the containers that need a new plan, each with the origin of that plan.
    pub(crate) fn wanted_plans(&self, now: ProbeTime) -> BTreeMap<String, PlanOrigin> {
        let containers = self.containers().iter().filter(|_| !self.is_stopping);
        let wanted = containers.filter_map(|container| {
            let name = &container.spec.name;
            let due = self
                .next_restart(name)
                .filter(|(_, at_us)| *at_us <= now.us);
            let (due, limits) = (due.map(|(instance, _)| instance), &self.own.spec.limits);
            let next = PlanOrigin::next(self.planned(name), &container.spec, limits, due)?;
            Some((name.clone(), next))
        });
        wanted.collect()
    }

    /// Records a container's new plan, and the image in `resources` from which it was built.
    pub(crate) fn on_planned(&mut self, plan: ProcessPlan, resources: &PreparedResources) {
        self.blockers.remove(&plan.name);
        if let (Some(own), Some(image)) = (&mut self.own.prepared, resources.images.get(&plan.name))
        {
            own.images.insert(plan.name.clone(), image.clone());
        }
        self.own.plans.retain(|old| old.name != plan.name);
        self.own.plans.push(plan);
    }

    /// Records why a container cannot get its plan, or forgets the reason.
    pub(crate) fn set_blocker(&mut self, name: &str, blocker: Option<(StartBlocker, String)>) {
        match blocker {
            Some(blocker) => self.blockers.insert(name.to_owned(), blocker),
            None => self.blockers.remove(name),
        };
    }

    /// Returns the reason of the first container that cannot get its plan.
    pub(crate) fn first_blocker(&self) -> Option<&(StartBlocker, String)> {
        let mut containers = self.containers().iter();
        containers.find_map(|container| self.blockers.get(&container.spec.name))
    }

    /// Whether the supervisor has a container to start.
    pub(crate) fn can_start(&self) -> bool {
        let has_plan = |container: &RunContainer| self.planned(&container.spec.name).is_some();
        let is_main = |container: &&RunContainer| container.role == ContainerRole::Main;
        match self.containers().first() {
            Some(first) if !is_main(&first) => has_plan(first),
            Some(_) | None => self.containers().iter().filter(is_main).any(has_plan),
        }
    }

    /// Takes the supervisor's record of a container. The first record causes no events, since an
    /// earlier agent process may have recorded them.
    pub(crate) fn observe(&mut self, name: &str, record: ProcessRecord, now: ProbeTime) {
        if let Some(before) = self.processes.get(name) {
            self.events.extend(PodEvent::between(name, before, &record));
        }
        let mut probed = record.clone();
        probed.running = record.running.filter(|_| !record.history.is_in_post_start);
        self.prober.observe(name, probed, now);
        self.processes.insert(name.to_owned(), record);
    }

    /// Takes a probe's result.
    pub(crate) fn on_probe(&mut self, due: &DueProbe, result: Result<(), String>, now: ProbeTime) {
        let record = self.processes.get(&due.name);
        let Some(record) = record.filter(|record| record.running == Some(due.running)) else {
            return;
        };
        if let Err(reason) = &result {
            let kind = match due.probe.kind {
                ProbeKind::Startup => "Startup",
                ProbeKind::Readiness => "Readiness",
                ProbeKind::Liveness => "Liveness",
            };
            let message = format!("{kind} probe failed: {reason}");
            let event = PodEvent::warning(Some(&due.name), "Unhealthy", &message);
            self.events.push(event);
        }
        let verdict = self.prober.on_result(due, result, now);
        let mut directives = self.own.directives.containers.iter_mut();
        let Some(directive) = directives.find(|directive| directive.name == due.name) else {
            return;
        };
        let (instance, results) = (record.restarts, self.prober.results(&due.name));
        if directive.has_startup_probe && results.is_some_and(|results| results.is_started) {
            directive.started_instance = Some(instance);
        }
        if let Some(ProbeVerdict::RestartContainer { grace_ms, .. }) = verdict {
            directive.unhealthy = Some(UnhealthyInstance { instance, grace_ms });
        }
    }

    /// Returns a failure if the Pod has just exceeded its deadline.
    pub(crate) fn check_deadline(&mut self, now: ProbeTime) -> Option<RunFailure> {
        self.deadline_ms(now).filter(|at_ms| *at_ms <= now.ms)?;
        let deadline = self.own.spec.pod()?.active_deadline?;
        let message = format!("the Pod was active for longer than its deadline of {deadline}");
        let stop = StopReason::DeadlineExceeded;
        let event = PodEvent::warning(None, stop.reason(), &message);
        self.events.push(event);
        self.own.directives.failure = Some(message.clone());
        self.is_stopping = true;
        Some(RunFailure {
            stop,
            message,
            grace_ms: None,
        })
    }

    /// Returns the time of the next probe or restart, or of the deadline, in milliseconds. `since`
    /// must not be later than the last call to [`Self::wanted_plans`].
    pub(crate) fn wake_ms(&self, since: ProbeTime) -> Option<u64> {
        let restarts = self.containers().iter().map(|container| {
            let (_, at_us) = self.next_restart(&container.spec.name)?;
            let left_us = u64::try_from(at_us - since.us).ok().filter(|us| *us > 0)?;
            Some(since.ms + left_us.div_ceil(1_000))
        });
        let times = [self.prober.wake_ms(), self.deadline_ms(since)];
        restarts.chain(times).flatten().min()
    }

    /// Returns the status to report. `has_ended` means that the run has ended.
    pub(crate) fn status(&mut self, has_ended: bool, now: ProbeTime) -> ContainersReport {
        let report = self.prober.status(has_ended, now);
        let is_init = |role| matches!(role, ContainerRole::Init | ContainerRole::Sidecar);
        let has_init_containers = self.containers().iter().any(|one| is_init(one.role));
        let (never_started, mut is_turn) = (ProcessRecord::default(), true);
        let statuses = self.containers().iter().map(|container| {
            let (name, role) = (&container.spec.name, container.role);
            let is_due = is_turn || role == ContainerRole::Ephemeral;
            let view = PodContainerView {
                pod_uid: self.own.spec.pod().map_or("", |pod| &pod.uid),
                container,
                record: self.processes.get(name).unwrap_or(&never_started),
                blocker: self.blockers.get(name).filter(|_| is_due),
                results: self.prober.results(name),
                has_init_containers,
                has_ended,
            };
            let status = view.status();
            is_turn &= match role {
                ContainerRole::Init => status.ready,
                ContainerRole::Sidecar => status.started == Some(true),
                ContainerRole::Main | ContainerRole::Ephemeral => true,
            };
            status
        });
        ContainersReport {
            containers: statuses.collect(),
            pod_since_us: Some(self.own.directives.since_us),
            ..report
        }
    }

    /// If a container's restart needs a new plan, returns the next instance and the time to build
    /// that plan in Unix microseconds. The supervisor waits for a new environment or a pull, but not
    /// for new variables of Services, so those are read before the backoff ends.
    fn next_restart(&self, name: &str) -> Option<(u32, i64)> {
        let mut directives = self.own.directives.containers.iter();
        let directive = directives.find(|one| one.name == name)?;
        let is_awaited = directive.rereads_env || directive.always_pulls;
        let lead_ms = if is_awaited { 0 } else { PLAN_LEAD_MS };
        let record = self.processes.get(name)?;
        let backoff_ms = record.history.backoff_ms?.checked_sub(lead_ms)?;
        let backoff_us = i64::try_from(backoff_ms * 1_000).ok()?;
        let finished_us = record.history.exit.as_ref()?.finished_us?;
        Some((record.restarts + 1, finished_us + backoff_us))
    }

    fn planned(&self, name: &str) -> Option<&PlanOrigin> {
        let plan = self.own.plans.iter().find(|plan| plan.name == name);
        plan.map(|plan| &plan.origin)
    }

    /// Returns the Pod's deadline on the monotonic clock, unless the Pod is already being stopped.
    fn deadline_ms(&self, now: ProbeTime) -> Option<u64> {
        let deadline = self.own.spec.pod()?.active_deadline?;
        let active_ms = now.us.saturating_sub(self.own.directives.since_us) / 1_000;
        let left_ms = deadline
            .ms()
            .saturating_sub(active_ms.try_into().unwrap_or(0));
        (!self.is_stopping).then_some(now.ms.saturating_add(left_ms))
    }

    /// Brings the directives and the prober up to date with the spec and the resources.
    fn on_change(&mut self) {
        let pod = self.own.spec.container_spec.clone().unwrap_or_default();
        self.own.directives.limits = self.own.spec.limits;
        let directives = &mut self.own.directives.containers;
        if let Some(settings) = &pod.pod {
            let added = pod.containers.iter().skip(directives.len());
            directives.extend(added.map(|one| ContainerDirective::new(one, settings)));
        }
        let prepared = self.own.prepared.clone().unwrap_or_default();
        self.prober.update(pod, prepared);
    }
}
