//! `LifecycleState`: what the agent knows about the containers of one run, and what follows from it.

use std::collections::{BTreeMap, BTreeSet};

use stoa_runtime::container_spec::{
    ContainerDirective, ContainerRole, PlanOrigin, PreparedResources, ProcessPlan, ProcessRecord,
    RunContainer, RunDirectives, UnhealthyInstance, top_layer,
};
use stoa_runtime::{RunSpec, StartBlocker, StopReason};

use super::events::PodEvent;
use super::status::ContainerStatusView;
use crate::probe::run_prober::{DueProbe, ProbeTime, ProbeVerdict, RunProber, SavedProbeState};
use crate::probe::spec::ProbeKind;
use crate::task::{ContainersReport, RunFailure};

/// How long before a restart its plan is built, if the supervisor does not wait for that plan.
const PLAN_LEAD_MS: u64 = 1_000;

/// The records of a run that only the agent writes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LifecycleRecords {
    pub(crate) spec: RunSpec,
    /// The volumes, network and images. `None` until the volumes and the network exist.
    pub(crate) prepared: Option<PreparedResources>,
    /// The plans of the containers that can start.
    pub(crate) plans: Vec<ProcessPlan>,
    pub(crate) directives: RunDirectives,
    pub(crate) probes: SavedProbeState,
}

/// The state of the containers of one run.
#[derive(Debug)]
pub(crate) struct LifecycleState {
    own: LifecycleRecords,
    /// The supervisor's record of each container.
    processes: BTreeMap<String, ProcessRecord>,
    /// Why containers have no up-to-date plan.
    blockers: BTreeMap<String, (StartBlocker, String)>,
    pub(crate) prober: RunProber,
    /// Whether the whole run is being stopped.
    is_stopping: bool,
    /// Whether the exceeded deadline has been reported.
    is_overdue: bool,
    /// The events that have not been recorded yet.
    pub(crate) events: Vec<PodEvent>,
}

impl LifecycleState {
    /// Restores a run from its records. `spread` staggers the probes of different runs.
    pub(crate) fn new(mut own: LifecycleRecords, spread: u64, now: ProbeTime) -> Self {
        if own.directives.since_us == 0 {
            own.directives.since_us = now.us;
        }
        let saved = own.probes.clone();
        let mut state = Self {
            prober: RunProber::new(Default::default(), saved, spread),
            own,
            processes: BTreeMap::new(),
            blockers: BTreeMap::new(),
            is_stopping: false,
            is_overdue: false,
            events: Vec::new(),
        };
        state.on_change();
        if state.own.spec.pod().is_some() {
            // Unlike `maxRunTime`, `activeDeadlineSeconds` includes the preparation.
            state.on_started(state.own.directives.since_us, now);
        }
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
    pub(crate) fn records(&mut self) -> &LifecycleRecords {
        self.own.probes = self.prober.saved_state();
        &self.own
    }

    /// Takes over the changeable parts of a newer spec.
    pub(crate) fn update_spec(&mut self, wanted: &RunSpec) {
        self.own.spec.extend_run(wanted.run_max_ms());
        if let Some(pilot) = wanted.pilot.as_deref() {
            self.own.directives.pilot = Some(pilot.clone());
        }
        if wanted.pod().is_some() && self.own.spec.update_pod(wanted, true) {
            self.on_change();
        }
    }

    /// Records the run's volumes and network, and the plans that were built with them.
    pub(crate) fn on_prepared(&mut self, prepared: PreparedResources, plans: Vec<ProcessPlan>) {
        self.blockers.clear();
        self.own.plans.extend(plans);
        self.own.prepared = Some(prepared);
        self.on_change();
    }

    /// Records the run's start time, in Unix microseconds. Only the first call counts.
    pub(crate) fn on_started(&mut self, at_us: i64, now: ProbeTime) {
        // The time limit of a pilot applies to each index, and its supervisor enforces it.
        if self.own.spec.is_pilot() {
            return;
        }
        // Only a Pod can get a time limit later. For another run, the record would be a needless write.
        if self.own.spec.pod().is_none() && self.own.spec.time_limit().is_none() {
            return;
        }
        let active_ms = now.us.saturating_sub(at_us).max(0) / 1_000;
        (self.own.directives.active_since_ms).get_or_insert(now.ms.cast_signed() - active_ms);
    }

    /// Records that the whole run is being stopped.
    pub(crate) fn on_stopping(&mut self) {
        self.is_stopping = true;
        if !self.own.spec.policy().probes_while_stopping {
            self.prober.on_stopping();
        }
    }

    /// Returns the containers that need a new plan, each with the origin of that plan.
    pub(crate) fn wanted_plans(&self, now: ProbeTime) -> BTreeMap<String, PlanOrigin> {
        let may_plan = !self.is_stopping && !self.own.spec.policy().plans_together;
        let containers = self
            .containers()
            .iter()
            .filter(|it| may_plan && !self.awaits_earlier_plan(it));
        let wanted = containers.filter_map(|container| {
            let name = &container.spec.name;
            let due = self
                .next_restart(name, now)
                .filter(|(_, at_us)| *at_us <= now.us);
            let due = due.map(|(instance, _)| instance);
            let limits = &self.own.spec.limits;
            let next = PlanOrigin::next(self.planned(name), &container.spec, limits, due)?;
            Some((name.clone(), next))
        });
        wanted.collect()
    }

    /// Records a container's new plan, and the image in `resources` from which it was built.
    pub(crate) fn on_planned(&mut self, plan: ProcessPlan, resources: &PreparedResources) {
        self.blockers.remove(&plan.name);
        if let Some(own) = &mut self.own.prepared
            && let Some(image) = resources.images.get(&plan.name)
        {
            own.images.insert(plan.name.clone(), image.clone());
        }
        self.own.plans.retain(|old| old.name != plan.name);
        self.own.plans.push(plan);
    }

    /// Returns the top layers of the images of the plans and volumes, once no instance runs or can
    /// still start from another image.
    pub(crate) fn needed_images(&self) -> Option<BTreeSet<String>> {
        let prepared = self.prepared()?;
        let mut needed = BTreeSet::new();
        for volume in &self.own.spec.container_spec.as_ref()?.volumes {
            if volume.image.is_some() {
                needed.insert(prepared.volume_layers.get(&volume.name)?.clone());
            }
        }
        for (name, image) in &prepared.images {
            let layer = top_layer(&image.layers);
            let record = self.processes.get(name)?;
            let history = &record.history;
            let has_finished = history.exit.is_some() && history.backoff_ms.is_none();
            let revision = self.planned(name)?.revision;
            let runs_plan =
                history.origin.revision == revision && history.top_layer.as_ref() == Some(&layer);
            // Until an instance has started from the new plan, the supervisor may use an older one.
            let is_settled = runs_plan || has_finished || (revision == 0 && !record.has_instance());
            if !is_settled {
                return None;
            }
            needed.insert(layer);
        }
        Some(needed)
    }

    /// Records why a container cannot get its plan, or forgets the reason.
    pub(crate) fn set_blocker(&mut self, name: &str, blocker: Option<(StartBlocker, String)>) {
        match blocker {
            Some(blocker) => self.blockers.insert(name.to_owned(), blocker),
            None => self.blockers.remove(name),
        };
    }

    /// Records why no container can start, until the run is prepared.
    pub(crate) fn block_all(&mut self, blocker: &(StartBlocker, String)) {
        let names = self.containers().iter().map(|one| one.spec.name.clone());
        self.blockers = names.map(|name| (name, blocker.clone())).collect();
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
        if record.history.is_in_post_start {
            probed.running = None;
        }
        self.prober.observe(name, probed, now);
        self.direct_startup(name, record.restarts);
        self.processes.insert(name.to_owned(), record);
    }

    /// Takes a probe's result. A verdict to restart also becomes a directive for the supervisor.
    pub(crate) fn on_probe(
        &mut self,
        due: &DueProbe,
        result: Result<(), String>,
        now: ProbeTime,
    ) -> Option<ProbeVerdict> {
        let record = self.processes.get(&due.name);
        let instance = record
            .filter(|record| record.running == Some(due.running))?
            .restarts;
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
        self.direct_startup(&due.name, instance);
        match verdict {
            Some(ProbeVerdict::RestartContainer { grace_ms, .. }) => {
                self.directive(&due.name)?.unhealthy =
                    Some(UnhealthyInstance { instance, grace_ms });
            }
            Some(ProbeVerdict::StopRun(_)) => self.on_stopping(),
            None => {}
        }
        verdict
    }

    /// Returns a failure if the run has just exceeded its deadline.
    pub(crate) fn check_deadline(&mut self, now: ProbeTime) -> Option<RunFailure> {
        self.deadline_ms().filter(|at_ms| *at_ms <= now.ms)?;
        let limit = self.own.spec.time_limit()?;
        let message = match self.own.spec.pod() {
            Some(pod) if pod.active_deadline == Some(limit) => {
                format!("the Pod was active for longer than its deadline of {limit}")
            }
            Some(_) => format!("the Pod was active for longer than its pool's limit of {limit}"),
            None => format!("ran longer than the {limit} that its maxRunTime or its pool allows"),
        };
        let stop = StopReason::DeadlineExceeded;
        self.is_overdue = true;
        if self.is_stopping {
            // The run keeps its stop reason. The deadline only bounds the rest of its grace period.
            return Some(RunFailure {
                stop,
                message,
                grace_ms: None,
            });
        }
        let event = PodEvent::warning(None, stop.reason(), &message);
        self.events.push(event);
        self.own.directives.failure = Some(message.clone());
        self.on_stopping();
        Some(RunFailure {
            stop,
            message,
            grace_ms: self.own.spec.policy().deadline_grace_ms,
        })
    }

    /// Returns the time of the next probe or restart, or of the deadline, in milliseconds. `since`
    /// must not be later than the last call to [`Self::wanted_plans`].
    pub(crate) fn wake_ms(&self, since: ProbeTime) -> Option<u64> {
        let restarts = self.containers().iter().map(|container| {
            let (_, at_us) = self.next_restart(&container.spec.name, since)?;
            let left_us = u64::try_from(at_us - since.us).ok().filter(|us| *us > 0)?;
            Some(since.ms + left_us.div_ceil(1_000))
        });
        let times = [self.prober.wake_ms(), self.deadline_ms()];
        restarts.chain(times).flatten().min()
    }

    /// Returns the status to report. `has_ended` means that the run has ended.
    pub(crate) fn status(&mut self, has_ended: bool, now: ProbeTime) -> ContainersReport {
        let ready = self.prober.readiness(now);
        let policy = self.own.spec.policy();
        let prepared = self.prepared();
        let has = |role| self.containers().iter().any(|one| one.role == role);
        let has_init = has(ContainerRole::Init);
        let has_sidecar = has(ContainerRole::Sidecar);
        let never_started = ProcessRecord::default();
        let mut is_turn = true;
        let statuses = self.containers().iter().map(|container| {
            let name = &container.spec.name;
            let role = container.role;
            let is_due = is_turn || role == ContainerRole::Ephemeral;
            let view = ContainerStatusView {
                policy,
                image: prepared.and_then(|all| all.images.get(name)),
                pod_uid: self.own.spec.pod().map_or("", |pod| &pod.uid),
                container,
                record: self.processes.get(name).unwrap_or(&never_started),
                blocker: if is_due {
                    self.blockers.get(name)
                } else {
                    None
                },
                results: self.prober.results(name),
                is_initializing: (has_init || has_sidecar)
                    && (policy.reports_as_kubelet || role == ContainerRole::Main),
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
            pod_since_us: policy
                .reports_as_kubelet
                .then_some(self.own.directives.since_us),
            ready,
            address: prepared.and_then(|all| all.network.as_ref()?.address),
        }
    }

    /// If a container's restart needs a new plan, returns the next instance and the time to build
    /// that plan in Unix microseconds. The supervisor waits for a new environment or a pull, but not
    /// for new variables of Services, so those are read before the backoff ends.
    fn next_restart(&self, name: &str, now: ProbeTime) -> Option<(u32, i64)> {
        let mut directives = self.own.directives.containers.iter();
        let directive = directives.find(|one| one.name == name)?;
        let is_awaited = directive.rereads_env || directive.always_pulls;
        let lead_ms = if is_awaited { 0 } else { PLAN_LEAD_MS };
        let record = self.processes.get(name)?;
        let backoff_ms = record.history.backoff_ms?.checked_sub(lead_ms)?;
        let backoff_us = i64::try_from(backoff_ms * 1_000).ok()?;
        let finished_us = record.history.exit.as_ref()?.finished_us?;
        // The clock was set back since the exit. Waiting for it could take years.
        if finished_us > now.us + backoff_us {
            return Some((record.restarts + 1, now.us));
        }
        Some((record.restarts + 1, finished_us + backoff_us))
    }

    /// Whether a container's first plan must wait for that of an earlier one with a postStart hook.
    /// The supervisor skips a main container without a plan, so the hook would delay nothing. As
    /// under a kubelet, a container whose pull or configuration has failed holds up no other.
    fn awaits_earlier_plan(&self, container: &RunContainer) -> bool {
        let is_unplanned = |it: &RunContainer| {
            it.role == ContainerRole::Main && self.planned(&it.spec.name).is_none()
        };
        let comes_first = |it: &RunContainer| {
            let has_hook = it
                .spec
                .lifecycle
                .iter()
                .any(|hooks| hooks.post_start.is_some());
            has_hook && is_unplanned(it) && !self.blockers.contains_key(&it.spec.name)
        };
        let all = self.containers().iter();
        let mut earlier = all.take_while(|it| it.spec.name != container.spec.name);
        is_unplanned(container) && earlier.any(comes_first)
    }

    fn planned(&self, name: &str) -> Option<&PlanOrigin> {
        let plan = self.own.plans.iter().find(|plan| plan.name == name);
        plan.map(|plan| &plan.origin)
    }

    /// Returns the run's deadline on the monotonic clock, until it has been reported.
    fn deadline_ms(&self) -> Option<u64> {
        if self.is_overdue {
            return None;
        }
        let since_ms = self.own.directives.active_since_ms?;
        Some(
            self.own
                .spec
                .time_limit()?
                .ms()
                .saturating_add_signed(since_ms),
        )
    }

    fn directive(&mut self, name: &str) -> Option<&mut ContainerDirective> {
        let mut directives = self.own.directives.containers.iter_mut();
        directives.find(|directive| directive.name == name)
    }

    /// Lets the later containers start, if this instance has passed its startup probe.
    fn direct_startup(&mut self, name: &str, instance: u32) {
        if self
            .prober
            .results(name)
            .is_some_and(|results| results.is_started)
            && let Some(directive) = self.directive(name).filter(|one| one.has_startup_probe)
        {
            directive.started_instance = Some(instance);
        }
    }

    /// Brings the directives and the prober up to date with the spec and the resources.
    fn on_change(&mut self) {
        let pod = self.own.spec.container_spec.clone().unwrap_or_default();
        self.own.directives.limits = self.own.spec.limits;
        let directives = &mut self.own.directives.containers;
        let added = pod.containers.iter().skip(directives.len());
        directives.extend(added.map(|one| ContainerDirective::new(one, &pod)));
        let is_on_host = self.prepared().is_none_or(|all| all.network.is_none());
        self.prober.update(pod, is_on_host);
    }
}
