//! Handles the exit of a container's process: cleans up after it and records how it ended.

use std::{fs, mem};

use rustix::process::{Signal, kill_process_group};

use super::SupervisedRun;
use super::results::SYNC_FAILED_CODE;
use super::stdio::ContainerStdio;
use crate::container_spec::ContainerRole;
use crate::edge::kernel::{clock, procs};
use crate::edge::process::cgroup;
use crate::edge::process::container::ContainerTermination;
use crate::edge::process::exit_status::ProcessExit;
use crate::edge::process::supervisor_output::log_run_error;

impl SupervisedRun<'_> {
    pub(super) fn on_container_exit(&mut self, index: usize, status: ProcessExit) {
        // The agent signals a plain command itself, but records the kill first.
        if !matches!(self.dir.kill_record(), Ok(None)) {
            self.note_stop();
        }
        // The process may have reported a launch error just before exiting.
        self.check_launch(index);
        self.check_script_request();
        let container = &mut self.containers[index];
        let Some(mut process) = container.process.take() else {
            return;
        };
        if let Some((hook, _)) = process.hook {
            procs::kill_all(&[hook.as_raw_nonzero().get()]);
        }
        if self.has_plans && !container.plan.own_pids {
            // Kill leftover processes, which could hold a port that the restarted container needs.
            // In a PID namespace, the kernel kills them instead.
            let _nothing_left = kill_process_group(process.pid, Signal::KILL);
        }
        if !process.namespaces.is_empty() {
            let cgroups = container.plan.cgroups();
            let shared = cgroup::memory_cgroup(&cgroups).and_then(cgroup::shared_bytes_after_oom);
            self.shared_bytes = shared.or(self.shared_bytes);
            process.namespaces.clear();
        }
        let mut termination = process.termination(status);
        if container.plan.script.is_some()
            && let Some(request) = self
                .script
                .as_ref()
                .and_then(|script| script.request.as_ref())
        {
            termination = ContainerTermination::requested(request, container.plan.stop_signal);
        }
        // A Pod's container that starts again decides no result, so it keeps its code as under a kubelet.
        let keeps_code = self.spec.pod().is_some() && self.lifecycle.restarts_after_success(index);
        let is_unhealthy = self.lifecycle.is_unhealthy(index) && !keeps_code;
        let termination = if !self.has_plans {
            termination.diagnosed(&container.plan)
        } else if (fs::remove_file(self.dir.failure_marker(&container.plan.name)).is_ok()
            || is_unhealthy)
            && termination.is_success()
        {
            ContainerTermination::Terminated(ProcessExit::Signaled(container.plan.stop_signal))
        } else {
            termination
        };
        self.record_termination(index, termination);
    }

    /// Records a container's termination and passes it to the state machine.
    pub(super) fn record_termination(&mut self, index: usize, termination: ContainerTermination) {
        let stdio = &mut self.directed.containers[index].stdio;
        mem::replace(stdio, ContainerStdio::Plain).copy(&mut self.pump, index);
        let synced = termination.is_success().then(|| self.sync_results(index));
        let sync_error = synced.and_then(Result::err);
        let termination = match sync_error {
            Some(_) => ContainerTermination::Terminated(ProcessExit::Exited(SYNC_FAILED_CODE)),
            None => termination,
        };
        self.mark_log_end(index);
        let container = &mut self.containers[index];
        container.record.running = None;
        container.record.ended = Some((termination.code(), clock::now_us()));
        container.record.refused = termination.start_error().map(str::to_owned);
        if self.has_plans {
            // As with an OOM kill, a restart makes up for a failure.
            if container.plan.limits.is_some() {
                let cgroups = container.plan.cgroups();
                if hides_oom_kill(self.lifecycle.role(index), &termination) {
                    self.fork_watch.add_container(&cgroups);
                } else {
                    self.fork_watch.note_failure(&cgroups);
                }
            }
            let is_oom = container.release_cgroups(&mut self.oom_kills, self.oom_watch.as_ref());
            container.record.out_of_memory = is_oom;
            self.has_oom_kill |= is_oom && hides_oom_kill(self.lifecycle.role(index), &termination);
        }
        self.end_instance(index);
        let container = &mut self.containers[index];
        if let Some(exit) = &mut container.record.history.exit {
            exit.message = sync_error.or(exit.message.take());
        }
        if self.has_plans {
            let written = self
                .dir
                .write_process_record(&container.plan.name, &container.record);
            if let Err(error) = written {
                log_run_error(
                    self.dir,
                    &format!("cannot record a process's exit: {error}"),
                );
            }
        }
        container.termination = Some(termination);
    }
}

/// Whether an OOM kill in a container that has ended in this way casts doubt on a success of its run.
fn hides_oom_kill(role: ContainerRole, termination: &ContainerTermination) -> bool {
    match role {
        // After a failure, either the run fails, or a restart does the container's work again.
        ContainerRole::Init | ContainerRole::Main => termination.is_success(),
        ContainerRole::Sidecar => true,
        ContainerRole::Ephemeral => false,
    }
}
