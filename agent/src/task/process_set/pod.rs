//! What a [`ProcessSet`] does differently for a Pod. As in the kubelet, containers restart
//! independently, and each container can be stopped alone.

use super::{ProcessAction, ProcessSet, ProcessSlot, SlotState};
use crate::task::container_spec::{
    ContainerDirective, ContainerRole, ProcessPlan, ProcessRecord, ProcessRestartPolicy,
    RestartScope,
};

/// Minimum time between the stop signal and SIGKILL, however long the preStop hook took.
const GRACE_AFTER_SIGNAL_MS: u64 = 2_000;

/// How long a restart waits for the agent to read the container's environment again. After that,
/// the container gets its old one, so that it also restarts while the agent or the servers are down.
const ENV_TIMEOUT_MS: u64 = 5_000;

/// The state of a container that only a Pod needs.
#[derive(Clone, Debug, Default)]
pub(super) struct PodSlot {
    directive: ContainerDirective,
    /// The revision of the container's plan. The container cannot start without a plan.
    revision: Option<u32>,
    /// The instance for which the plan was built.
    planned_instance: Option<u32>,
    has_post_start: bool,
    /// The number of the last instance, if the container has ever started.
    number: Option<u32>,
    /// Whether the last exit had a code other than 0.
    has_failed: bool,
    instance: InstanceState,
}

/// The state of a container's current instance.
#[derive(Clone, Copy, Debug, Default)]
struct InstanceState {
    /// The revision of the plan from which it started.
    revision: Option<u32>,
    /// Whether it has exec'd its command and finished its postStart hook.
    is_running: bool,
    /// Whether it is being stopped because a probe or its postStart hook failed.
    is_unhealthy: bool,
    /// The deadline of a stop that has not begun yet.
    stop_by_ms: Option<u64>,
    /// The earliest time for SIGKILL. It is set once the stop signal has been sent.
    kill_from_ms: Option<u64>,
    /// Whether it ended without a restart, before another container restarted the whole Pod. The
    /// agent does not expect its next instance, and builds no plan for it.
    was_final: bool,
}

impl ProcessSet {
    /// Creates the process set of a Pod, without containers.
    #[must_use]
    pub(crate) fn for_pod(grace_ms: Option<u64>) -> Self {
        Self {
            is_pod: true,
            ..Self::new(&[], grace_ms)
        }
    }

    /// Appends a container. `record` is its record from before a reboot, or the default.
    pub(crate) fn add(&mut self, directive: &ContainerDirective, record: &ProcessRecord) {
        let exit = record.history.exit.as_ref();
        let is_done = exit.is_some() && record.history.backoff_ms.is_none();
        let is_done = is_done || self.stop_deadline_ms.is_some();
        self.slots.push(ProcessSlot {
            role: directive.role,
            restart: directive.restart.policy,
            state: if is_done {
                SlotState::Done
            } else {
                SlotState::New
            },
            has_started: false,
            backoff_ms: 0,
            pod: Some(PodSlot {
                directive: directive.clone(),
                number: exit.map(|_| record.restarts),
                has_failed: exit.is_some_and(|exit| exit.code != 0),
                ..PodSlot::default()
            }),
        });
    }

    /// Applies the agent's current directive and plan for a container.
    pub(crate) fn direct(
        &mut self,
        index: usize,
        directive: &ContainerDirective,
        plan: Option<&ProcessPlan>,
        now_ms: u64,
    ) {
        let grace_ms = self.grace_ms;
        let Some(slot) = self.slots.get_mut(index) else {
            return;
        };
        let Some(pod) = &mut slot.pod else { return };
        pod.directive = directive.clone();
        pod.revision = plan.map(|plan| plan.origin.revision).or(pod.revision);
        pod.planned_instance = plan.map(|plan| plan.origin.instance);
        pod.has_post_start = plan.is_some_and(|plan| plan.hooks.started.is_some());
        let unhealthy = directive.unhealthy;
        let unhealthy = unhealthy.filter(|unhealthy| Some(unhealthy.instance) == pod.number);
        if let Some(unhealthy) = unhealthy {
            pod.instance.is_unhealthy = true;
            pod.stop_by(now_ms.saturating_add(unhealthy.grace_ms.unwrap_or(grace_ms)));
        }
        if let SlotState::BackingOff { until_ms } = &mut slot.state
            && directive.rereads_env
            && pod.planned_instance > pod.number
        {
            // The agent builds this plan only after the backoff.
            *until_ms = now_ms;
        }
        if pod.is_outdated() {
            pod.stop_by(now_ms.saturating_add(grace_ms));
            if matches!(slot.state, SlotState::BackingOff { .. }) {
                (slot.state, slot.backoff_ms) = (SlotState::BackingOff { until_ms: now_ms }, 0);
            }
        }
        slot.check_started();
    }

    /// Records that a container has exec'd its command and finished its postStart hook.
    pub(crate) fn on_running(&mut self, index: usize) {
        if let Some(pod) = self.pod_slot(index) {
            pod.instance.is_running = true;
            self.slots[index].check_started();
        }
    }

    /// Records that a container's postStart hook has failed, which stops the container.
    pub(crate) fn on_post_start_failed(&mut self, index: usize, now_ms: u64) {
        let by_ms = now_ms.saturating_add(self.grace_ms);
        if let Some(pod) = self.pod_slot(index) {
            pod.instance.is_unhealthy = true;
            pod.stop_by(by_ms);
        }
    }

    /// Records that a container was sent its stop signal.
    pub(crate) fn on_signaled(&mut self, index: usize, now_ms: u64) {
        if let Some(pod) = self.pod_slot(index) {
            let from_ms = now_ms.saturating_add(GRACE_AFTER_SIGNAL_MS);
            pod.instance.kill_from_ms.get_or_insert(from_ms);
        }
    }

    /// Records the exit of a Pod's container. Returns the backoff before its restart in
    /// milliseconds, or `None` if it does not restart.
    pub(crate) fn on_exit_code(&mut self, index: usize, code: i32, now_ms: u64) -> Option<u64> {
        let slot = self.slots.get_mut(index)?;
        let pod = slot.pod.as_mut()?;
        pod.has_failed = code != 0;
        let (scope, is_outdated) = (pod.restart_scope(code), pod.is_outdated());
        let rereads_env = pod.directive.rereads_env;
        let is_ephemeral = slot.role == ContainerRole::Ephemeral;
        if self.stop_deadline_ms.is_some() || is_ephemeral {
            slot.state = SlotState::Done;
            return None;
        }
        if self.restart_all_ms.is_some() {
            slot.state = SlotState::New;
            return Some(0);
        }
        if is_outdated {
            (slot.state, slot.backoff_ms) = (SlotState::BackingOff { until_ms: now_ms }, 0);
            return Some(0);
        }
        let Some(scope) = scope else {
            slot.state = SlotState::Done;
            return None;
        };
        let until_ms = slot.back_off(now_ms);
        if scope == RestartScope::Pod {
            self.restart_all(until_ms, now_ms);
        } else if rereads_env {
            let until_ms = until_ms.saturating_add(ENV_TIMEOUT_MS);
            slot.state = SlotState::BackingOff { until_ms };
        }
        Some(until_ms - now_ms)
    }

    /// Kills all containers at once, and starts them again in order from `at_ms`.
    fn restart_all(&mut self, at_ms: u64, now_ms: u64) {
        self.restart_all_ms = Some(at_ms);
        for slot in &mut self.slots {
            let (Some(pod), false) = (&mut slot.pod, slot.role == ContainerRole::Ephemeral) else {
                continue;
            };
            pod.instance.kill_from_ms = Some(now_ms);
            pod.instance.is_running = false;
            pod.instance.was_final |= matches!(slot.state, SlotState::Done);
            slot.has_started = false;
            if slot.is_alive() {
                slot.kill_at(now_ms);
            } else {
                slot.state = SlotState::New;
            }
        }
    }

    /// Returns the time of a pending restart of all containers, once all of them have exited.
    pub(super) fn restart_all_due_ms(&self) -> Option<u64> {
        let is_left = |slot: &ProcessSlot| slot.is_alive() && slot.role != ContainerRole::Ephemeral;
        self.restart_all_ms
            .filter(|_| !self.slots.iter().any(is_left))
    }

    /// Begins the stops of single containers.
    pub(super) fn single_stop_actions(&mut self) -> Vec<ProcessAction> {
        let mut actions = Vec::new();
        for (index, slot) in self.slots.iter_mut().enumerate() {
            let pod = slot.pod.as_mut();
            if let Some(by_ms) = pod.and_then(|pod| pod.instance.stop_by_ms.take())
                && matches!(slot.state, SlotState::Alive { kill_ms: None, .. })
            {
                slot.kill_at(by_ms);
                actions.push(ProcessAction::Terminate(index));
            }
        }
        actions
    }

    /// Returns the container that determines a Pod's result: the first one whose last exit was a
    /// failure, or else a main container, provided that all main containers have run.
    pub(super) fn deciding_container(&self) -> Option<usize> {
        let counts =
            |slot: &ProcessSlot| matches!(slot.role, ContainerRole::Init | ContainerRole::Main);
        let is_main = |slot: &ProcessSlot| slot.role == ContainerRole::Main;
        let has_run = |slot: &ProcessSlot| slot.pod.as_ref().is_some_and(|p| p.number.is_some());
        let have_run = self.slots.iter().all(|one| !is_main(one) || has_run(one));
        let failed = self
            .slots
            .iter()
            .position(|one| counts(one) && one.has_failed());
        failed.or(self.slots.iter().position(is_main).filter(|_| have_run))
    }

    fn pod_slot(&mut self, index: usize) -> Option<&mut PodSlot> {
        self.slots.get_mut(index)?.pod.as_mut()
    }
}

impl ProcessSlot {
    /// Whether this is an init container of a Pod that has failed and does not restart.
    pub(super) fn fails_its_pod(&self) -> bool {
        let is_done = matches!(self.state, SlotState::Done);
        self.role == ContainerRole::Init && is_done && self.has_failed()
    }

    fn has_failed(&self) -> bool {
        self.pod.as_ref().is_some_and(|pod| pod.has_failed)
    }

    fn check_started(&mut self) {
        let Some(pod) = &self.pod else { return };
        let directive = &pod.directive;
        let has_passed = !directive.has_startup_probe || directive.started_instance == pod.number;
        self.has_started |= pod.instance.is_running && has_passed;
    }
}

impl PodSlot {
    /// Whether the next instance has a plan. As in the kubelet, a restart waits for its pull.
    pub(super) fn has_plan(&self) -> bool {
        let is_planned = self.planned_instance > self.number || self.is_outdated();
        let awaits_pull = self.directive.always_pulls && !is_planned && !self.instance.was_final;
        self.revision.is_some() && !awaits_pull
    }

    /// Begins the next instance.
    pub(super) fn on_start(&mut self) {
        self.number = Some(self.number.map_or(0, |number| number.saturating_add(1)));
        self.instance = InstanceState {
            revision: self.revision,
            ..InstanceState::default()
        };
    }

    /// Whether the instance has a postStart hook that has not finished.
    pub(super) const fn is_in_post_start(&self) -> bool {
        self.has_post_start && !self.instance.is_running && !self.instance.is_unhealthy
    }

    /// Returns the earliest time for SIGKILL, or `None` if the stop signal has not been sent.
    pub(super) const fn kill_from_ms(&self) -> Option<u64> {
        self.instance.kill_from_ms
    }

    /// Whether the instance started from a plan that has been replaced.
    fn is_outdated(&self) -> bool {
        self.instance.revision.is_some() && self.instance.revision != self.revision
    }

    fn stop_by(&mut self, by_ms: u64) {
        self.instance.stop_by_ms.get_or_insert(by_ms);
    }

    /// A container that was stopped as unhealthy restarts even if it exits with 0.
    fn restart_scope(&self, code: i32) -> Option<RestartScope> {
        let rules = &self.directive.restart;
        let is_forced = self.instance.is_unhealthy && rules.policy != ProcessRestartPolicy::Never;
        let forced = is_forced.then_some(RestartScope::Container);
        rules.after_exit(code).or(forced)
    }
}

#[cfg(test)]
mod tests;
