//! The processes of one run: start order, restarts with backoff, shutdown order, and when the run
//! is over.
//!
//! The supervisor reports events to a [`ProcessSet`] and performs the actions from
//! [`ProcessSet::take_actions`].

mod slot;

use std::mem;

use self::slot::{EarlyPreStop, ProcessSlot, SlotState};
use super::container_spec::{
    ContainerDirective, ContainerRole, LifecyclePolicy, ProcessPlan, ProcessRecord, RestartScope,
};
use super::stop::DEFAULT_GRACE_MS;

/// Minimum time between the stop signal and SIGKILL, however long the preStop hook took.
const GRACE_AFTER_SIGNAL_MS: u64 = 2_000;

/// How long a restart waits for the agent to read the container's image and environment again. After
/// that, the container gets its old ones, so that it also restarts while the agent or the servers are down.
const ENV_TIMEOUT_MS: u64 = 5_000;

/// Interval between repeated SIGKILLs. The signal is repeated because the first one may be sent
/// before the process exists.
const KILL_RETRY_MS: u64 = 1_000;

/// An action for the supervisor. The process is given by its index in the list of plans.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessAction {
    /// Start the process.
    Start(usize),
    /// Run the preStop hook, if there is one, and then send the stop signal once it is due.
    Terminate(usize),
    /// Send the stop signal now, because the preStop hook has already run or the grace period has
    /// ended.
    Signal(usize),
    /// Kill the process.
    Kill(usize),
}

/// The processes of one run.
#[derive(Clone, Debug)]
pub(crate) struct ProcessSet {
    slots: Vec<ProcessSlot>,
    grace_ms: u64,
    /// The deadline for all processes to exit, once the run is being stopped.
    stop_deadline_ms: Option<u64>,
    /// The first process that failed and will not restart.
    first_failed: Option<usize>,
    /// The process that exited last, not counting sidecars.
    last_exited: Option<usize>,
    policy: &'static LifecyclePolicy,
    /// When all containers of a Pod start again, after a `RestartAllContainers` rule has matched.
    restart_all_ms: Option<u64>,
}

impl ProcessSet {
    /// Creates a set without containers. `grace_ms` is the grace period that applies when the run
    /// stops without an outside request.
    #[must_use]
    pub(crate) fn new(policy: &'static LifecyclePolicy, grace_ms: Option<u64>) -> Self {
        Self {
            slots: Vec::new(),
            grace_ms: grace_ms.unwrap_or(DEFAULT_GRACE_MS),
            stop_deadline_ms: None,
            first_failed: None,
            last_exited: None,
            policy,
            restart_all_ms: None,
        }
    }

    /// Appends a container. `record` is its record from before a reboot, or the default.
    pub(crate) fn add(&mut self, directive: &ContainerDirective, record: &ProcessRecord) {
        let mut slot = ProcessSlot::new(directive, record);
        if self.stop_deadline_ms.is_some() {
            slot.state = SlotState::Done;
        }
        self.slots.push(slot);
    }

    /// Applies the agent's current directive and plan for a container.
    pub(crate) fn direct(
        &mut self,
        index: usize,
        directive: &ContainerDirective,
        plan: Option<&ProcessPlan>,
        now_ms: u64,
    ) {
        let slot = &mut self.slots[index];
        slot.awaits_post_start = plan.is_some_and(|plan| self.policy.awaits_post_start(plan));
        slot.has_early_pre_stop = self.policy.starts_pre_stop_hooks_together
            && plan.is_some_and(|plan| plan.hooks.stopping.is_some());
        slot.direct(directive, plan, self.grace_ms, now_ms);
    }

    /// Records that a container has exec'd its command.
    pub(crate) fn on_started(&mut self, index: usize) {
        if !self.slots[index].is_in_post_start() {
            self.on_running(index);
        }
    }

    /// Records that a container has exec'd its command and finished its postStart hook.
    pub(crate) fn on_running(&mut self, index: usize) {
        self.slots[index].instance.is_running = true;
        self.slots[index].check_started();
    }

    /// Records that a container's postStart hook has failed, which stops the container.
    pub(crate) fn on_post_start_failed(&mut self, index: usize, now_ms: u64) {
        self.slots[index].instance.is_unhealthy = true;
        self.slots[index].stop_by(now_ms.saturating_add(self.grace_ms));
    }

    /// Records the exit of a container's preStop hook. Returns whether its stop signal is due.
    pub(crate) fn on_pre_stop_exit(&mut self, index: usize) -> bool {
        let slot = &mut self.slots[index];
        slot.instance.early_pre_stop = EarlyPreStop::Exited;
        slot.kill_due_ms().is_some()
    }

    /// Records that a container was sent its stop signal.
    pub(crate) fn on_signaled(&mut self, index: usize, now_ms: u64) {
        let instance = &mut self.slots[index].instance;
        if mem::take(&mut instance.awaits_signal) {
            instance.kill_from_ms = now_ms.saturating_add(GRACE_AFTER_SIGNAL_MS);
        }
    }

    /// Whether a container is being stopped because a probe or its postStart hook failed.
    pub(crate) fn is_unhealthy(&self, index: usize) -> bool {
        self.slots[index].instance.is_unhealthy
    }

    /// Whether a container starts again if its current instance exits with 0.
    pub(crate) fn restarts_after_success(&self, index: usize) -> bool {
        self.slots[index].restart_scope(0).is_some()
    }

    pub(crate) fn role(&self, index: usize) -> ContainerRole {
        self.slots[index].role()
    }

    /// Whether a container starts in its turn, as soon as the agent has pulled its image.
    pub(crate) fn awaits_pull(&self, index: usize) -> bool {
        let slot = &self.slots[index];
        matches!(slot.state, SlotState::New) && slot.directive.always_pulls && !slot.has_plan()
    }

    /// Records that a container has exited or failed to exec. Returns the backoff before its restart
    /// in milliseconds, or `None` if it does not restart.
    pub(crate) fn on_exited(&mut self, index: usize, code: i32, now_ms: u64) -> Option<u64> {
        let backoff_ms = self.schedule_restart(index, code, now_ms);
        let slot = &mut self.slots[index];
        slot.has_failed = code != 0;
        if backoff_ms.is_none() {
            slot.state = SlotState::Done;
        }
        if slot.role() != ContainerRole::Sidecar && self.first_failed.is_none() {
            // The success of an init container is not that of the run.
            self.last_exited =
                (slot.has_failed || slot.role() == ContainerRole::Main).then_some(index);
            self.first_failed = (backoff_ms.is_none() && slot.has_failed).then_some(index);
        }
        backoff_ms
    }

    /// Stops the run by this deadline. Later calls can only move the deadline earlier.
    pub(crate) fn stop(&mut self, by_ms: u64) {
        let by_ms = self
            .stop_deadline_ms
            .map_or(by_ms, |earlier| earlier.min(by_ms));
        (self.stop_deadline_ms, self.restart_all_ms) = (Some(by_ms), None);
        for slot in &mut self.slots {
            match &mut slot.state {
                SlotState::Alive {
                    kill_ms: Some(at_ms),
                    ..
                } => *at_ms = (*at_ms).min(by_ms),
                SlotState::Alive { kill_ms: None, .. } => {}
                state @ (SlotState::New | SlotState::BackingOff { .. } | SlotState::Done) => {
                    *state = SlotState::Done
                }
            }
        }
    }

    /// Stops the run, allowing the grace period that was passed to `new`.
    pub(crate) fn stop_gracefully(&mut self, now_ms: u64) {
        self.stop(now_ms.saturating_add(self.grace_ms));
    }

    /// Returns the actions that are due. Each action is returned only once.
    pub(crate) fn take_actions(&mut self, now_ms: u64) -> Vec<ProcessAction> {
        if self.stop_deadline_ms.is_none() && self.should_stop() {
            self.stop_gracefully(now_ms);
        }
        let mut actions = match self.stop_deadline_ms {
            Some(by_ms) => self.stop_actions(by_ms, now_ms),
            None => self.start_actions(now_ms),
        };
        for index in 0..self.slots.len() {
            let slot = &mut self.slots[index];
            if slot.kill_due_ms().is_none_or(|at_ms| at_ms > now_ms) {
                continue;
            }
            if slot.instance.awaits_signal {
                self.on_signaled(index, now_ms);
                actions.push(ProcessAction::Signal(index));
            } else if let SlotState::Alive { kill_ms, .. } = &mut slot.state {
                *kill_ms = Some(now_ms.saturating_add(KILL_RETRY_MS));
                actions.push(ProcessAction::Kill(index));
            }
        }
        actions
    }

    /// Returns the earliest time at which a timed action may be due.
    #[must_use]
    pub(crate) fn wake_ms(&self) -> Option<u64> {
        let times = self.slots.iter().filter_map(|slot| match slot.state {
            SlotState::Alive { .. } => slot.kill_due_ms().or(self.stop_deadline_ms),
            SlotState::BackingOff { until_ms } if slot.has_plan() => Some(until_ms),
            SlotState::BackingOff { .. } | SlotState::New | SlotState::Done => None,
        });
        times.chain(self.restart_all_due_ms()).min()
    }

    /// Whether the run is being stopped, or has ended on its own apart from its sidecars.
    pub(crate) fn is_ending(&self) -> bool {
        self.stop_deadline_ms.is_some() || self.should_stop()
    }

    /// Whether no process is left and none will start.
    #[must_use]
    pub(crate) fn is_over(&self) -> bool {
        self.stop_deadline_ms.is_some() && !self.slots.iter().any(ProcessSlot::is_alive)
    }

    /// Returns the process that determines the run's exit status. If the containers fail together, it
    /// is the first that failed, or else the last to exit. Otherwise it is the first in start order
    /// whose last exit was a failure, or else a main container, provided that all of those have run.
    #[must_use]
    pub(crate) fn deciding_process(&self) -> Option<usize> {
        if self.policy.fails_together {
            return self.first_failed.or(self.last_exited);
        }
        let is_main = |slot: &ProcessSlot| slot.role() == ContainerRole::Main;
        let counts = |slot: &ProcessSlot| is_main(slot) || slot.role() == ContainerRole::Init;
        let slots = || self.slots.iter();
        let have_run = slots().all(|slot| !is_main(slot) || slot.number.is_some());
        let failed = slots().position(|slot| counts(slot) && slot.has_failed);
        if !have_run {
            return failed;
        }
        failed.or(slots().position(is_main))
    }

    /// Whether all main containers have exited, or a failure ends the run.
    fn should_stop(&self) -> bool {
        let with_role = |role| self.slots.iter().filter(move |slot| slot.role() == role);
        (self.policy.fails_together && self.first_failed.is_some())
            || with_role(ContainerRole::Init).any(|slot| slot.is_done() && slot.has_failed)
            || with_role(ContainerRole::Main).all(ProcessSlot::is_done)
    }

    fn schedule_restart(&mut self, index: usize, code: i32, now_ms: u64) -> Option<u64> {
        let slot = &mut self.slots[index];
        if self.stop_deadline_ms.is_some() || slot.role() == ContainerRole::Ephemeral {
            return None;
        }
        if self.restart_all_ms.is_some() {
            slot.state = SlotState::New;
            return Some(0);
        }
        if slot.is_outdated() {
            slot.skip_backoff(now_ms);
            return Some(0);
        }
        let scope = slot.restart_scope(code)?;
        let until_ms = slot.back_off(now_ms);
        if scope == RestartScope::Pod {
            self.restart_all_ms = Some(until_ms);
            self.slots.iter_mut().for_each(|slot| slot.reset(now_ms));
        } else if slot.directive.rereads_env {
            let until_ms = until_ms.saturating_add(ENV_TIMEOUT_MS);
            slot.state = SlotState::BackingOff { until_ms };
        }
        Some(until_ms - now_ms)
    }

    /// Returns the time of a pending restart of all containers, once all of them have exited.
    fn restart_all_due_ms(&self) -> Option<u64> {
        let is_left =
            |slot: &ProcessSlot| slot.is_alive() && slot.role() != ContainerRole::Ephemeral;
        let due_ms = self.restart_all_ms?;
        if self.slots.iter().any(is_left) {
            return None;
        }
        Some(due_ms)
    }

    /// Begins the stops of single containers.
    fn single_stop_actions(&mut self) -> Vec<ProcessAction> {
        let mut actions = Vec::new();
        for (index, slot) in self.slots.iter_mut().enumerate() {
            if let Some(by_ms) = slot.instance.stop_by_ms.take()
                && matches!(slot.state, SlotState::Alive { kill_ms: None, .. })
            {
                slot.kill_at(by_ms);
                actions.push(ProcessAction::Terminate(index));
            }
        }
        actions
    }

    fn start_actions(&mut self, now_ms: u64) -> Vec<ProcessAction> {
        let mut actions = self.single_stop_actions();
        if self.restart_all_due_ms().is_some_and(|at| at <= now_ms) {
            self.restart_all_ms = None;
        }
        let mut is_unblocked = self.restart_all_ms.is_none();
        for (index, slot) in self.slots.iter_mut().enumerate() {
            let is_due = match slot.state {
                SlotState::New => is_unblocked || slot.role() == ContainerRole::Ephemeral,
                SlotState::BackingOff { until_ms } => until_ms <= now_ms,
                SlotState::Alive { .. } | SlotState::Done => false,
            };
            if is_due && slot.has_plan() {
                slot.start(self.policy, now_ms);
                actions.push(ProcessAction::Start(index));
            }
            is_unblocked &= slot.unblocks_next();
        }
        actions
    }

    /// Stops init and main processes together, then the sidecars one at a time in reverse order.
    fn stop_actions(&mut self, by_ms: u64, now_ms: u64) -> Vec<ProcessAction> {
        let is_late = by_ms <= now_ms;
        let is_left = |slot: &ProcessSlot| slot.is_alive() && slot.role() != ContainerRole::Sidecar;
        let has_others = self.slots.iter().any(is_left);
        let last = self.slots.iter().rposition(ProcessSlot::is_alive);
        let mut actions = Vec::new();
        for (index, slot) in self.slots.iter_mut().enumerate() {
            let is_turn = match slot.role() {
                ContainerRole::Init | ContainerRole::Main | ContainerRole::Ephemeral => true,
                ContainerRole::Sidecar => is_late || (!has_others && last == Some(index)),
            };
            if !matches!(slot.state, SlotState::Alive { kill_ms: None, .. }) {
                continue;
            }
            let hook = slot.instance.early_pre_stop;
            if is_turn {
                slot.kill_at(by_ms);
                let action = match hook {
                    EarlyPreStop::NotStarted => Some(ProcessAction::Terminate(index)),
                    EarlyPreStop::Running => None,
                    EarlyPreStop::Exited => Some(ProcessAction::Signal(index)),
                };
                if !is_late {
                    actions.extend(action);
                }
            } else if slot.has_early_pre_stop
                && slot.instance.is_running
                && hook == EarlyPreStop::NotStarted
            {
                // A proxy's hook drains the connections that the main containers wait for.
                slot.instance.early_pre_stop = EarlyPreStop::Running;
                actions.push(ProcessAction::Terminate(index));
            }
        }
        actions
    }
}

#[cfg(test)]
mod pod_tests;
#[cfg(test)]
mod tests;
