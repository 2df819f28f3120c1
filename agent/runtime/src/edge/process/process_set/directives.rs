//! The supervisor follows the agent's directives, and records each instance of each container.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::mem;
use std::os::unix::fs::PermissionsExt;

use super::stdio::ContainerStdio;
use super::{SupervisedRun, termination_message};
use crate::container_spec::{
    ContainerDirective, ContainerHistory, InstanceExit, InstanceExitCause, ProcessPlan,
    ProcessRecord, RunDirectives,
};
use crate::edge::files::output::attached::AttachedClient;
use crate::edge::files::run::RunDir;
use crate::edge::files::segments::{LogSegments, MAIN_PROCESS};
use crate::edge::kernel::clock;
use crate::edge::process::container::{ContainerTermination, SupervisedContainer};
use crate::edge::process::exit_status::ProcessExit;
use crate::edge::process::supervisor_output::log_run_error;
use crate::edge::process::{cgroup, interrupted, steps};
use crate::{CgroupLimits, IsolationStep, RunSpec};

/// Delay before a resize is tried again, for example because too much memory was in use.
const RESIZE_RETRY_MS: u64 = 1_000;

/// What the agent has directed, and how much of it is applied.
#[derive(Debug, Default)]
pub(super) struct DirectedRun {
    /// In the order of the run's containers.
    pub(super) containers: Vec<DirectedContainer>,
    /// The steps that the supervisor has applied to itself, so that all containers inherit them.
    shared_steps: Vec<IsolationStep>,
    /// The new limits of the Pod as a whole, until they are applied.
    pending_limits: Option<CgroupLimits>,
    /// The limits of the Pod as a whole that were applied last.
    applied_limits: Option<CgroupLimits>,
    /// The time of the next attempt to resize, in milliseconds.
    pub(super) resize_at_ms: Option<u64>,
}

impl DirectedRun {
    pub(super) fn new(dir: &RunDir, spec: &RunSpec) -> io::Result<Self> {
        // The agent has created the cgroups with the limits of the first checkpoint.
        let is_applied = !dir.may_have_replaced_spec()?;
        Ok(Self {
            applied_limits: is_applied.then_some(spec.limits),
            ..Self::default()
        })
    }
}

/// What the agent has directed for one container, and the streams that follow from it.
#[derive(Debug)]
pub(super) struct DirectedContainer {
    directive: ContainerDirective,
    /// The plan for the next start. The running instance keeps the plan from which it started.
    next_plan: Option<ProcessPlan>,
    pub(super) stdio: ContainerStdio,
}

impl SupervisedRun<'_> {
    /// Whether the Pod's containers were stopped only because the agent or the host shuts down.
    /// The run then gets no exit record, so that the next agent process starts it again.
    pub(in crate::edge::process) fn is_suspended(&self) -> io::Result<bool> {
        if !interrupted::may_resume(self.dir, self.spec)? {
            return Ok(false);
        }
        Ok(self.is_shutting_down || self.dir.kill_record()?.is_some())
    }

    /// Reads the agent's directives again, and its plans if those can change.
    pub(super) fn reload_directives(&mut self) -> io::Result<()> {
        let directives = self.dir.directives()?.unwrap_or_default();
        let plans = if self.policy.plans_together {
            None
        } else {
            self.dir.plans()?
        };
        self.apply_directives(directives, plans.unwrap_or_default())
    }

    /// A container that is missing from `plans` keeps its plan, or waits for its first.
    pub(super) fn apply_directives(
        &mut self,
        directives: RunDirectives,
        mut plans: Vec<ProcessPlan>,
    ) -> io::Result<()> {
        for (index, directive) in directives.containers.into_iter().enumerate() {
            if index == self.containers.len() {
                self.add_container(&directive)?;
            }
            if let Some(at) = plans.iter().position(|plan| plan.name == directive.name) {
                let plan = self.share_steps(plans.swap_remove(at))?;
                self.directed.containers[index].next_plan = Some(plan);
            }
            let own = &mut self.directed.containers[index];
            self.lifecycle
                .direct(index, &directive, own.next_plan.as_ref(), clock::now_ms());
            if directive.stdin_once && self.dir.attach_marker(&directive.name).exists() {
                own.stdio.release_stdin();
            }
            own.directive = directive;
        }
        if !self.policy.plans_together {
            let applied = self.directed.applied_limits;
            self.directed.pending_limits =
                Some(directives.limits).filter(|new| Some(*new) != applied);
            self.resize();
        }
        Ok(())
    }

    /// Applies new limits to the Pod's cgroups and to those of its running containers.
    pub(super) fn resize(&mut self) {
        // A container's limit cannot exceed the Pod's on cgroup v1. A Pod that grows must therefore
        // go first, and one that shrinks last.
        self.resize_pod();
        let mut is_done = true;
        for index in 0..self.containers.len() {
            is_done &= self.resize_container(index);
        }
        is_done &= self.resize_pod();
        self.directed.resize_at_ms = (!is_done).then(|| clock::now_ms() + RESIZE_RETRY_MS);
    }

    /// Returns false if the Pod's limits are still pending.
    fn resize_pod(&mut self) -> bool {
        if let Some(limits) = &self.directed.pending_limits
            && cgroup::container::resize(&self.spec.cgroups, limits).is_ok()
        {
            self.directed.applied_limits = self.directed.pending_limits.take();
        }
        self.directed.pending_limits.is_none()
    }

    /// Returns false if the container's limits are still pending.
    fn resize_container(&mut self, index: usize) -> bool {
        let container = &mut self.containers[index];
        let current = &container.plan.origin;
        let next = self.directed.containers[index].next_plan.as_ref();
        let next = next.filter(|next| next.origin.revision == current.revision);
        let Some(next) = next.filter(|next| next.origin != *current) else {
            return true;
        };
        if container.record.running.is_none() {
            // A process that is being launched may still be writing its old limits.
            return container.process.is_none();
        }
        let limits = next.limits.unwrap_or_default();
        let resized = cgroup::container::resize(&next.cgroups(), &limits);
        let is_done = resized.is_ok();
        if is_done {
            container.plan.origin = next.origin.clone();
        } else if container.record.history.resize_error.is_some() {
            return false;
        }
        let origin = container.plan.origin.clone();
        self.update_history(index, |history| {
            history.origin = origin;
            history.resize_error = resized.err().map(|error| error.to_string());
        });
        is_done
    }

    fn add_container(&mut self, directive: &ContainerDirective) -> io::Result<()> {
        let name = &directive.name;
        let record = self
            .spec
            .is_resumable()
            .then(|| self.dir.process_record(name));
        let record = record.transpose()?.flatten().unwrap_or_default();
        let outputs = LogSegments::for_process(&self.spec.sandbox, self.dir.path(), name);
        self.pump.open(outputs, self.spec.log_rotation)?;
        if let Some(attach) = self.spec.attach
            && name == MAIN_PROCESS
        {
            let client = AttachedClient::listen(self.dir, attach)?;
            self.pump.attach(self.containers.len(), client);
        }
        self.lifecycle.add(directive, &record);
        let mut container = SupervisedContainer::new(ProcessPlan {
            name: name.clone(),
            ..ProcessPlan::default()
        });
        let earlier = record.history.exit.as_ref();
        let earlier = earlier.map(|exit| ProcessExit::Exited(exit.code));
        container.termination = earlier.map(ContainerTermination::Terminated);
        container.record = record;
        self.containers.push(container);
        self.directed.containers.push(DirectedContainer {
            directive: directive.clone(),
            next_plan: None,
            stdio: ContainerStdio::Plain,
        });
        Ok(())
    }

    /// Returns a plan without the steps that the containers share, after applying those steps to
    /// this process. Plans that were built together have been through `steps::apply_shared` instead.
    fn share_steps(&mut self, mut plan: ProcessPlan) -> io::Result<ProcessPlan> {
        if self.policy.plans_together {
            return Ok(plan);
        }
        for step in plan.steps.extract_if(.., |step| step.is_per_run()) {
            if !self.directed.shared_steps.contains(&step) {
                steps::apply(&step, None)?;
                self.directed.shared_steps.push(step);
            }
        }
        Ok(plan)
    }

    /// Prepares the next instance of a container.
    pub(super) fn begin_instance(&mut self, index: usize) -> io::Result<()> {
        let own = &mut self.directed.containers[index];
        let container = &mut self.containers[index];
        if let Some(plan) = &own.next_plan {
            container.plan = plan.clone();
        }
        let plan = &container.plan;
        let mut previous = mem::take(&mut container.record.history);
        previous.previous = None;
        let previous = previous.exit.is_some().then(|| Box::new(previous));
        container.termination = None;
        container.record = ProcessRecord {
            restarts: container.record.restarts + u32::from(previous.is_some()),
            history: ContainerHistory {
                origin: plan.origin.clone(),
                top_layer: if self.policy.plans_together {
                    None
                } else {
                    plan.top_layer()
                },
                is_in_post_start: self.policy.awaits_post_start(plan),
                previous,
                ..ContainerHistory::default()
            },
            ..ProcessRecord::default()
        };
        if !self.policy.has_instance_streams {
            return Ok(());
        }
        // Only an image has this file mounted.
        if plan.has_image() {
            // The container may run as any user. The run's directory keeps other users out.
            let message_file = File::create(self.dir.termination_message_file(&plan.name))?;
            message_file.set_permissions(Permissions::from_mode(0o666))?;
        }
        match fs::remove_file(self.dir.attach_marker(&plan.name)) {
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
            Ok(()) | Err(_) => {}
        }
        own.stdio = ContainerStdio::open(&own.directive, &self.dir.stdin_fifo(&plan.name))?;
        container.record.history.terminal = own.stdio.terminal_path();
        Ok(())
    }

    /// Adds the exit of an instance to the container's record, and passes it to the state machine.
    pub(super) fn end_instance(&mut self, index: usize) {
        let is_interrupted = self.policy.reports_as_kubelet && self.is_interrupted();
        let container = &mut self.containers[index];
        let name = &container.plan.name;
        let record = &mut container.record;
        let mut exit = record.last_exit().unwrap_or_default();
        exit.started_us = record.started_us.or(exit.finished_us);
        let is_start_error = exit.cause == InstanceExitCause::StartError;
        if is_start_error && self.policy.reports_as_kubelet {
            exit.code = InstanceExit::START_ERROR_CODE;
        }
        if !is_start_error && self.policy.has_instance_streams {
            let uses_log =
                self.directed.containers[index].directive.falls_back_to_log && exit.code != 0;
            exit.message = termination_message::read(self.dir, &self.spec.sandbox, name, uses_log);
        }
        if is_interrupted {
            exit.interrupt(&self.directed.containers[index].directive.restart);
        }
        record.history.terminal = None;
        record.history.backoff_ms = self.lifecycle.on_exited(index, exit.code, clock::now_ms());
        record.history.exit = Some(exit);
        self.request_pulls();
    }

    /// Records the restart of the finished containers that `RestartAllContainers` has revived. The
    /// agent pulls an image only for a restart that it finds in the container's record.
    fn request_pulls(&mut self) {
        for (index, container) in self.containers.iter_mut().enumerate() {
            let SupervisedContainer { plan, record, .. } = container;
            let has_finished = record.history.exit.is_some() && record.history.backoff_ms.is_none();
            if !has_finished || !self.lifecycle.awaits_pull(index) {
                continue;
            }
            record.history.backoff_ms = Some(0);
            if let Err(error) = self.dir.write_process_record(&plan.name, record) {
                log_run_error(
                    self.dir,
                    &format!("cannot record a container's restart: {error}"),
                );
            }
        }
    }

    /// Changes the history of a running container. A plain command has no record.
    pub(super) fn update_history(
        &mut self,
        index: usize,
        change: impl FnOnce(&mut ContainerHistory),
    ) {
        if !self.has_plans {
            return;
        }
        let SupervisedContainer { plan, record, .. } = &mut self.containers[index];
        change(&mut record.history);
        if record.running.is_some()
            && let Err(error) = self.dir.write_process_record(&plan.name, record)
        {
            log_run_error(
                self.dir,
                &format!("cannot record a container's state: {error}"),
            );
        }
    }
}
