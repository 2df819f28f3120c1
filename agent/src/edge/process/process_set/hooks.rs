//! Lifecycle hooks (postStart and preStop), which run inside a container.

use std::io;
use std::os::fd::OwnedFd;
use std::process::ExitCode;
use std::rc::Rc;

use rustix::stdio;

use super::{ForkedChild, SupervisedRun};
use crate::edge::kernel::clock;
use crate::edge::kernel::fork::{ParentProcess, SingleThreaded};
use crate::edge::process::container::HookKind;
use crate::edge::process::enter::ContainerExec;
use crate::edge::process::exit_status::ProcessExit;
use crate::edge::process::supervise::log_error;
use crate::task::container_spec::ProcessPlan;

/// A forked child of the supervisor that runs a hook.
#[derive(Debug)]
pub(in crate::edge::process) struct HookProcess {
    exec: ContainerExec,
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
        stdio::dup2_stderr(stderr)?;
        self.exec.run(self.single_threaded)
    }
}

impl SupervisedRun<'_> {
    /// Stops a container gracefully, running its preStop hook first. The hook is skipped if the
    /// command has not started.
    pub(super) fn request_stop(&mut self, index: usize) {
        let container = &self.containers[index];
        if container.plan.hooks.stopping.is_some() && container.record.running.is_some() {
            self.hooks.push((index, HookKind::PreStop));
        } else {
            container.request_stop();
        }
    }

    pub(super) fn start_hook(&mut self, index: usize, hook: HookKind) -> Option<ForkedChild> {
        let container = &mut self.containers[index];
        let hooks = &container.plan.hooks;
        let command = match hook {
            HookKind::PostStart => hooks.started.clone(),
            HookKind::PreStop => hooks.stopping.clone(),
        };
        let (Some(command), Some(target)) = (command, container.record.running) else {
            return None;
        };
        // A hook writes to its container's log, because users look there first and the log's size
        // limits then cover the hook too.
        let outputs = self.pump.write_ends(index);
        let forked = outputs.and_then(|outputs| Ok((self.single_threaded.fork()?, outputs)));
        match forked {
            Ok((None, outputs)) => {
                let plan = ProcessPlan {
                    command,
                    ..container.plan.clone()
                };
                let hook = HookProcess {
                    exec: ContainerExec { plan, target },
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
        let container = &mut self.containers[index];
        let error = match outcome {
            Ok(ProcessExit::Exited(0)) => None,
            Ok(status) => Some(format!("exit code {}", status.code())),
            Err(e) => Some(e.to_string()),
        };
        match (hook, error) {
            (HookKind::PostStart, None) => return,
            (HookKind::PostStart, Some(error)) => {
                if let Some(process) = &mut container.process {
                    let what = "the postStart hook failed";
                    process.start_error = Some(format!("{what}: {error}"));
                }
                self.lifecycle.on_terminating(index, clock::now_ms());
            }
            (HookKind::PreStop, Some(error)) => {
                let name = &container.plan.name;
                log_error(&format!("the preStop hook of {name:?} failed: {error}"));
            }
            (HookKind::PreStop, None) => {}
        }
        container.request_stop();
    }
}
