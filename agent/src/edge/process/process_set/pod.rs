//! The supervisor's part in a Pod: it follows the agent's directives, and records each instance of
//! each container.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::mem;
use std::os::unix::fs::PermissionsExt;

use super::SupervisedRun;
use super::stdio::ContainerStdio;
use super::termination_message;
use crate::edge::files::segments::LogSegments;
use crate::edge::kernel::clock;
use crate::edge::process::container::{ContainerTermination, SupervisedContainer};
use crate::edge::process::exit_status::ProcessExit;
use crate::edge::process::supervise::log_error;
use crate::edge::process::{cgroup, interrupted, steps};
use crate::task::container_spec::{
    ContainerDirective, ContainerHistory, InstanceExit, InstanceExitCause, ProcessPlan,
    ProcessRecord,
};
use crate::task::{CgroupLimits, IsolationStep};

/// The exit code of a container that could not be started, as under containerd.
const START_ERROR_CODE: i32 = 128;

/// Delay before a resize is tried again, for example because too much memory was in use.
const RESIZE_RETRY_MS: u64 = 1_000;

/// What the supervisor of a Pod knows in addition.
#[derive(Debug, Default)]
pub(super) struct SupervisedPod {
    /// In the order of the run's containers.
    pub(super) containers: Vec<SupervisedPodContainer>,
    /// The steps that the supervisor has applied to itself, so that all containers inherit them.
    shared_steps: Vec<IsolationStep>,
    /// The new limits of the Pod as a whole, until they are applied.
    pending_limits: Option<CgroupLimits>,
    /// The limits of the Pod as a whole that were applied last.
    applied_limits: Option<CgroupLimits>,
    /// The time of the next attempt to resize, in milliseconds.
    pub(super) resize_at_ms: Option<u64>,
}

/// What the supervisor knows in addition about a Pod's container.
#[derive(Debug)]
pub(super) struct SupervisedPodContainer {
    directive: ContainerDirective,
    /// The plan for the next start. The running instance keeps the plan from which it started.
    next_plan: Option<ProcessPlan>,
    pub(super) stdio: ContainerStdio,
}

impl SupervisedRun<'_> {
    pub(super) fn is_pod(&self) -> bool {
        self.spec.pod().is_some()
    }

    /// Whether the Pod's containers were stopped only because the agent or the host shuts down.
    /// The run then gets no exit record, so that the next agent process starts it again.
    pub(in crate::edge::process) fn is_suspended(&self) -> io::Result<bool> {
        if !interrupted::may_resume(self.dir, self.spec)? {
            return Ok(false);
        }
        Ok(self.is_shutting_down || self.dir.kill_record()?.is_some())
    }

    /// Reads the agent's directives and plans.
    pub(super) fn load_directives(&mut self) -> io::Result<()> {
        let directives = self.dir.pod_directives()?.unwrap_or_default();
        let plans = self.dir.plans()?.unwrap_or_default();
        for (index, directive) in directives.containers.into_iter().enumerate() {
            if index == self.containers.len() {
                self.add_container(&directive)?;
            }
            let plan = plans.iter().find(|plan| plan.name == directive.name);
            let plan = plan.map(|plan| self.share_steps(plan)).transpose()?;
            self.lifecycle
                .direct(index, &directive, plan.as_ref(), clock::now_ms());
            let own = &mut self.pod.containers[index];
            if self.dir.attach_marker(&directive.name).exists() {
                own.stdio.release_stdin();
            }
            own.directive = directive;
            own.next_plan = plan;
        }
        let applied = self.pod.applied_limits;
        self.pod.pending_limits = Some(directives.limits).filter(|new| Some(*new) != applied);
        self.resize();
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
        self.pod.resize_at_ms = (!is_done).then(|| clock::now_ms() + RESIZE_RETRY_MS);
    }

    /// Returns false if the Pod's limits are still pending.
    fn resize_pod(&mut self) -> bool {
        if let Some(limits) = &self.pod.pending_limits
            && cgroup::container::resize(&self.spec.cgroups, limits).is_ok()
        {
            self.pod.applied_limits = self.pod.pending_limits.take();
        }
        self.pod.pending_limits.is_none()
    }

    /// Returns false if the container's limits are still pending.
    fn resize_container(&mut self, index: usize) -> bool {
        let container = &mut self.containers[index];
        let current = &container.plan.origin;
        let next = self.pod.containers[index].next_plan.as_ref();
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
        let record = self.dir.process_record(name)?.unwrap_or_default();
        let outputs = LogSegments::for_process(&self.spec.sandbox, self.dir.path(), name);
        self.pump.open(outputs, self.spec.log_rotation)?;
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
        self.pod.containers.push(SupervisedPodContainer {
            directive: directive.clone(),
            next_plan: None,
            stdio: ContainerStdio::Plain,
        });
        Ok(())
    }

    /// Returns a plan without the steps that the containers share, after applying those steps to
    /// this process. Unlike in a Task, this is done even for one container, since more may follow.
    fn share_steps(&mut self, plan: &ProcessPlan) -> io::Result<ProcessPlan> {
        let mut plan = plan.clone();
        for step in plan.steps.extract_if(.., |step| step.is_per_run()) {
            if !self.pod.shared_steps.contains(&step) {
                steps::apply(&step, None)?;
                self.pod.shared_steps.push(step);
            }
        }
        Ok(plan)
    }

    /// Prepares the next instance of a Pod's container.
    pub(super) fn begin_instance(&mut self, index: usize) -> io::Result<()> {
        let Some(own) = self.pod.containers.get_mut(index) else {
            return Ok(());
        };
        let container = &mut self.containers[index];
        if let Some(plan) = &own.next_plan {
            container.plan = plan.clone();
        }
        let (plan, mut previous) = (&container.plan, mem::take(&mut container.record.history));
        previous.previous = None;
        let previous = previous.exit.is_some().then(|| Box::new(previous));
        container.termination = None;
        container.record = ProcessRecord {
            restarts: container.record.restarts + u32::from(previous.is_some()),
            history: ContainerHistory {
                origin: plan.origin.clone(),
                is_in_post_start: plan.hooks.started.is_some(),
                previous,
                ..ContainerHistory::default()
            },
            ..ProcessRecord::default()
        };
        // The container may run as any user. The run's directory keeps other users out.
        let message_file = File::create(self.dir.termination_message_file(&plan.name))?;
        message_file.set_permissions(Permissions::from_mode(0o666))?;
        match fs::remove_file(self.dir.attach_marker(&plan.name)) {
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
            Ok(()) | Err(_) => {}
        }
        own.stdio = ContainerStdio::open(&own.directive, &self.dir.stdin_fifo(&plan.name))?;
        container.record.history.terminal = own.stdio.terminal_path();
        Ok(())
    }

    /// Adds the exit of an instance to the container's record, and passes it to the state machine.
    pub(super) fn end_instance(&mut self, index: usize, termination: &ContainerTermination) {
        let container = &mut self.containers[index];
        let (name, record) = (&container.plan.name, &mut container.record);
        let (code, cause, message) = if let Some(error) = termination.start_error() {
            let message = Some(error.to_owned());
            (START_ERROR_CODE, InstanceExitCause::StartError, message)
        } else {
            let uses_log = self.pod.containers[index].directive.falls_back_to_log;
            let uses_log = uses_log && !termination.is_success();
            let message = termination_message::read(self.dir, &self.spec.sandbox, name, uses_log);
            let cause = if record.out_of_memory {
                InstanceExitCause::OutOfMemory
            } else {
                InstanceExitCause::Exited
            };
            (termination.code(), cause, message)
        };
        let finished_us = Some(clock::now_us());
        record.history.exit = Some(InstanceExit {
            code,
            cause,
            message,
            started_us: record.started_us.or(finished_us),
            finished_us,
        });
        record.history.terminal = None;
        record.history.backoff_ms = self.lifecycle.on_exit_code(index, code, clock::now_ms());
    }

    /// Changes the history of a Pod's running container. Does nothing for other tasks.
    pub(super) fn update_history(
        &mut self,
        index: usize,
        change: impl FnOnce(&mut ContainerHistory),
    ) {
        if !self.is_pod() {
            return;
        }
        let SupervisedContainer { plan, record, .. } = &mut self.containers[index];
        change(&mut record.history);
        if record.running.is_some()
            && let Err(error) = self.dir.write_process_record(&plan.name, record)
        {
            log_error(&format!("cannot record a container's state: {error}"));
        }
    }
}
