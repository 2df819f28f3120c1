//! Lifecycle hooks (postStart and preStop). Each runs in a forked child of the supervisor.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;
use std::{io, thread};

use rustix::stdio;

use super::{ForkedChild, SupervisedRun, http_hook};
use crate::container_spec::{HookAction, ProcessPlan};
use crate::edge::kernel::fork::{ParentProcess, SingleThreaded};
use crate::edge::kernel::{clock, procs};
use crate::edge::process::container::HookKind;
use crate::edge::process::enter::ContainerExec;
use crate::edge::process::exit_status::ProcessExit;
use crate::edge::process::supervisor_output::log_run_error;

/// A forked child of the supervisor that runs a hook.
#[derive(Debug)]
pub(in crate::edge::process) struct HookProcess {
    action: HookAction,
    /// The plan of the hook's container.
    plan: ProcessPlan,
    /// The PID and start time of the container's command.
    target: (i32, u64),
    /// The supervisor.
    parent: Rc<ParentProcess>,
    /// The write ends of stdout and stderr.
    outputs: [OwnedFd; 2],
    single_threaded: SingleThreaded,
}

impl HookProcess {
    /// Runs the hook. Returns when it has exited or failed to start.
    pub(super) fn run(self) -> io::Result<ExitCode> {
        self.parent.die_with_parent()?;
        let [stdout, stderr] = self.outputs;
        stdio::dup2_stdout(stdout)?;
        match self.action {
            HookAction::Command(command) => {
                stdio::dup2_stderr(stderr)?;
                let plan = ProcessPlan {
                    command,
                    secret_program: None,
                    ..self.plan
                };
                let target = self.target;
                return ContainerExec { plan, target }.run(self.single_threaded);
            }
            HookAction::Http(request) => http_hook::send(&request)?,
            HookAction::Sleep { sleep_ms } => thread::sleep(Duration::from_millis(sleep_ms)),
            HookAction::Invalid { problem } => return Err(io::Error::other(problem)),
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl SupervisedRun<'_> {
    /// Stops a container gracefully, running its preStop hook first. The hook is skipped if the
    /// command has not started.
    pub(super) fn request_stop(&mut self, index: usize) {
        self.update_history(index, |history| history.is_stopping = true);
        let container = &self.containers[index];
        if container.plan.hooks.stopping.is_some() && container.record.running.is_some() {
            self.hooks.push((index, HookKind::PreStop));
        } else {
            self.send_stop_signal(index);
        }
    }

    /// Sends the stop signal without waiting for a hook.
    pub(super) fn request_late_stop(&mut self, index: usize) {
        self.hooks.retain(|(due, _)| *due != index);
        let is_cut_short = self.kill_hook(index) == Some(HookKind::PreStop);
        let error = "the preStop hook did not finish within the grace period";
        self.update_history(index, |history| {
            history.is_stopping = true;
            if is_cut_short {
                history.pre_stop_error = Some(error.to_owned());
            }
        });
        self.send_stop_signal(index);
    }

    fn send_stop_signal(&mut self, index: usize) {
        if !self.stop_with_children(index) {
            self.containers[index].request_stop();
        }
        self.lifecycle.on_signaled(index, clock::now_ms());
    }

    /// Kills the hook that is running in a container, and returns its kind.
    fn kill_hook(&mut self, index: usize) -> Option<HookKind> {
        let (pid, hook) = self.containers[index].process.as_mut()?.hook.take()?;
        procs::kill_all(&[pid.as_raw_nonzero().get()]);
        Some(hook)
    }

    fn hook_action(&self, index: usize, hook: HookKind) -> Option<&HookAction> {
        let hooks = &self.containers[index].plan.hooks;
        match hook {
            HookKind::PostStart => hooks.started.as_ref(),
            HookKind::PreStop => hooks.stopping.as_ref(),
        }
    }

    /// A Task's hook writes to its container's log, because users look there first and the log's
    /// size limits then cover the hook too. A Pod's log holds only the container's own output.
    fn hook_outputs(&self, index: usize) -> io::Result<[OwnedFd; 2]> {
        if !self.policy.has_instance_streams {
            return self.pump.write_ends(index);
        }
        let null = File::options().write(true).open("/dev/null")?;
        Ok([null.try_clone()?.into(), null.into()])
    }

    pub(super) fn start_hook(&mut self, index: usize, hook: HookKind) -> Option<ForkedChild> {
        let action = self.hook_action(index, hook)?.clone();
        let target = self.containers[index].record.running?;
        self.kill_hook(index);
        let outputs = self.hook_outputs(index);
        let forked = outputs.and_then(|outputs| Ok((self.single_threaded.fork()?, outputs)));
        let container = &mut self.containers[index];
        match forked {
            Ok((None, outputs)) => {
                let hook = HookProcess {
                    action,
                    plan: container.plan.clone(),
                    target,
                    parent: Rc::clone(&self.this_process),
                    outputs,
                    single_threaded: self.single_threaded,
                };
                return Some(ForkedChild::Hook(Box::new(hook)));
            }
            Ok((Some(pid), _outputs)) => {
                if let Some(process) = &mut container.process {
                    process.hook = Some((pid, hook));
                }
            }
            Err(e) => self.on_hook_exit(index, hook, Err(e)),
        }
        None
    }

    /// Handles a hook's exit or its failure to start.
    pub(super) fn on_hook_exit(
        &mut self,
        index: usize,
        hook: HookKind,
        outcome: io::Result<ProcessExit>,
    ) {
        let error = match (outcome, self.hook_action(index, hook)) {
            (Ok(ProcessExit::Exited(0)), _) => None,
            (Ok(_), Some(HookAction::Http(http))) => Some(format!(
                "no response to GET {} from port {} of {}",
                http.path, http.port, http.host
            )),
            (Ok(_), Some(HookAction::Invalid { problem })) => Some(problem.clone()),
            (Ok(status), _) => Some(format!("exit code {}", status.code())),
            (Err(e), _) => Some(e.to_string()),
        };
        match (hook, error) {
            (HookKind::PostStart, None) => {
                self.lifecycle.on_running(index);
                self.update_history(index, |history| history.is_in_post_start = false);
            }
            (HookKind::PostStart, Some(error)) => {
                self.on_post_start_failure(index, format!("the postStart hook failed: {error}"));
            }
            (HookKind::PreStop, Some(error)) => {
                let name = &self.containers[index].plan.name;
                let error = format!("the preStop hook of {name:?} failed: {error}");
                log_run_error(self.dir, &error);
                self.update_history(index, |history| history.pre_stop_error = Some(error));
            }
            (HookKind::PreStop, None) => {}
        }
        if hook == HookKind::PreStop && self.lifecycle.on_pre_stop_exit(index) {
            self.send_stop_signal(index);
        }
    }

    fn on_post_start_failure(&mut self, index: usize, error: String) {
        if let Some(process) = &mut self.containers[index].process
            && !self.policy.reports_as_kubelet
        {
            // Without Events, only the exit can name the hook.
            process.start_error = Some(error.clone());
        }
        self.update_history(index, |history| history.post_start_error = Some(error));
        self.lifecycle.on_post_start_failed(index, clock::now_ms());
    }
}
