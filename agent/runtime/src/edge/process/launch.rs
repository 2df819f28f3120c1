//! The launch stage: a forked child of the supervisor isolates itself and then execs the command.

use std::fs::File;
use std::io::{self, ErrorKind, PipeWriter, Write};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;

use rustix::fs::{Mode, OFlags, ResolveFlags, open};
use rustix::process::{
    DumpableBehavior, Pid, chdir, fchdir, ioctl_tiocsctty, set_dumpable_behavior,
};
use rustix::stdio;
use rustix::thread::disable_transparent_huge_pages;

use super::run_markers::RlimitMarker;
use super::script::launch::OutputCopier;
use super::steps::UserNamespace;
use super::{cgroup, init, program, script, steps};
use crate::IsolationStep;
use crate::container_spec::ProcessPlan;
use crate::edge::files::run::RunDir;
use crate::edge::kernel::fork::{ParentProcess, SingleThreaded};
use crate::edge::kernel::{oom_score, resolve};
use crate::program::NOT_EXECUTABLE;

/// How the message on an error pipe starts if the failure is the host's, and not the command's.
const SETUP_FAILED: &str = "cannot prepare the command's process: ";

/// The state of a forked child that is about to exec a command.
#[derive(Debug)]
pub(super) struct LaunchStage {
    pub(super) dir: RunDir,
    pub(super) plan: ProcessPlan,
    pub(super) single_threaded: SingleThreaded,
    /// The supervisor.
    pub(super) parent: Rc<ParentProcess>,
    /// The run's user namespace, if it has one.
    pub(super) users: Option<Rc<UserNamespace>>,
    pub(super) stdio: LaunchStdio,
    /// The pipe to which the error message is written if the launch fails. A successful exec closes
    /// the pipe.
    pub(super) error_pipe: PipeWriter,
    /// The pipe to which the init process writes the command's exit status. `None` if the container
    /// has no init process.
    pub(super) status_pipe: Option<PipeWriter>,
}

impl LaunchStage {
    /// Execs the command. If the exec fails, reports the reason and returns. In the init process of
    /// a PID namespace, this function returns once the command has exited.
    pub(super) fn run(mut self) -> ExitCode {
        match self.prepare() {
            Ok(None) => {
                match exec_command(&mut self.plan, self.single_threaded, &mut self.error_pipe) {
                    Ok(copier) => {
                        drop(self);
                        copier.run()
                    }
                    Err(code) => code,
                }
            }
            Ok(Some(command)) => {
                let status_pipe = self.status_pipe.take();
                let stop_signal = self.plan.stops_children.then_some(self.plan.stop_signal);
                drop(self);
                init::run_init(command, status_pipe, stop_signal)
            }
            Err(error) => fail_setup(&mut self.error_pipe, &error),
        }
    }

    /// Applies the plan's isolation steps. If the plan has an init process, this process applies
    /// the steps that init and the command share, forks, and returns the child's PID. The child
    /// applies the remaining steps and returns `None`.
    pub(super) fn prepare(&self) -> io::Result<Option<Pid>> {
        // The command dies with the supervisor, so that nothing runs unsupervised.
        self.parent.die_with_parent()?;
        reset_oom_score(&self.plan)?;
        mark_process(&self.plan);
        self.stdio.connect()?;
        cgroup::enter(&self.dir, &self.plan)
            .map_err(|e| io::Error::new(e.kind(), format!("cannot enter its cgroups: {e}")))?;
        if !self.plan.own_pids && !self.plan.has_image() {
            restore_huge_pages();
            return self.apply_steps_in_place().map(|()| None);
        }
        let users = self.users.as_deref();
        apply_steps(&self.plan, users, |step| {
            !step.is_per_process() && !is_cgroup(step)
        })?;
        if users.is_some() {
            restore_death_signal(&self.parent)?;
        }
        steps::reopen_dev_null()?;
        set_non_dumpable()?;
        if self.plan.own_pids
            && let Some(command) = self.fork_command()?
        {
            return Ok(Some(command));
        }
        apply_process_steps(&self.plan, users)?;
        if !self.plan.own_pids {
            restore_death_signal(&self.parent)?;
        }
        Ok(None)
    }

    /// Forks the command from the init process. Returns the command's PID in the init process, and
    /// `None` in the command.
    fn fork_command(&self) -> io::Result<Option<Pid>> {
        let (mut gate, gate_writer) = io::pipe()?;
        if let Some(command) = self.single_threaded.fork()? {
            if is_confined(&self.plan) {
                steps::drop_init_capabilities()?;
            }
            return Ok(Some(command));
        }
        // Wait until the init process has dropped its capabilities and closed the pipe. Otherwise a
        // command with ptrace access could take over that more privileged process.
        drop(gate_writer);
        io::copy(&mut gate, &mut io::sink())?;
        if is_confined(&self.plan) {
            // The command can run without them, and some kernels forbid such mounts.
            let _files_stay_closed = steps::replace_init_files();
        }
        Ok(None)
    }

    /// Applies all isolation steps in this process, without forking.
    ///
    /// Changes to the working directory before switching user, because the path may cross
    /// directories that the user cannot enter, such as a home directory. A run that uses its
    /// namespace's unprivileged user is the exception: its plan has no [`IsolationStep::Identity`],
    /// so it drops its privileges before changing directory.
    fn apply_steps_in_place(&self) -> io::Result<()> {
        let steps = &self.plan.steps;
        let is_identity = |step: &IsolationStep| matches!(step, IsolationStep::Identity(_));
        let own = steps.iter().position(is_identity).unwrap_or(steps.len());
        let (first, then) = steps.split_at(own);
        apply_all(first)?;
        let entered = enter_working_dir(&self.plan);
        apply_all(then)?;
        restore_death_signal(&self.parent)?;
        match enter_working_dir(&self.plan) {
            Err(e) if e.kind() == ErrorKind::PermissionDenied && entered.is_ok() => Ok(()),
            entered => entered,
        }
    }
}

/// Execs the command in a process that is isolated. Returns in the parent of a script whose output goes
/// to files, which must close `error_pipe` before it copies them.
///
/// # Errors
/// This process's exit code. The reason has been written to `error_pipe`.
pub(super) fn exec_command(
    plan: &mut ProcessPlan,
    single_threaded: SingleThreaded,
    error_pipe: &mut PipeWriter,
) -> Result<OutputCopier, ExitCode> {
    let (code, message) = match script::launch::start(plan, single_threaded) {
        Ok(Some(copier)) => return Ok(copier),
        Ok(None) => {
            claim_terminal();
            program::exec_plan(plan, plan.argv0.as_ref())
        }
        // An output file that cannot be opened, like a refused fork, may be the fault of this host.
        Err(e) => return Err(fail_setup(error_pipe, &e)),
    };
    let _nobody_listens = error_pipe.write_all(message.as_bytes());
    Err(ExitCode::from(code))
}

/// Reports that this process could not be created or isolated, and returns its exit code.
pub(super) fn fail_setup(error_pipe: &mut PipeWriter, error: &io::Error) -> ExitCode {
    let _nobody_listens = error_pipe.write_all(setup_failure(error).as_bytes());
    ExitCode::from(NOT_EXECUTABLE)
}

/// Returns the message of [`fail_setup`].
pub(super) fn setup_failure(error: &io::Error) -> String {
    // The kernel reports its limits on namespaces and mounts as a full disk.
    let hint = if error.kind() == ErrorKind::StorageFull {
        "; if the disk has space, the host has reached one of user.max_*_namespaces or fs.mount-max"
    } else {
        ""
    };
    format!("{SETUP_FAILED}{error}{hint}")
}

/// Whether [`fail_setup`] has written this message to an error pipe.
pub(super) fn is_setup_failure(message: &str) -> bool {
    message.starts_with(SETUP_FAILED)
}

/// The descriptors that become a command's stdin, stdout and stderr.
#[derive(Debug)]
pub(super) struct LaunchStdio {
    stdin: OwnedFd,
    outputs: [OwnedFd; 2],
}

impl LaunchStdio {
    /// Without `stdin`, the command reads `fifo`, or nothing if that does not exist.
    pub(super) fn new(
        stdin: Option<OwnedFd>,
        fifo: &Path,
        outputs: [OwnedFd; 2],
    ) -> io::Result<Self> {
        if let Some(stdin) = stdin {
            return Ok(Self { stdin, outputs });
        }
        // A FIFO opened read-write never reaches EOF, and opening it does not block.
        let input = match File::options().read(true).write(true).open(fifo) {
            Err(e) if e.kind() == ErrorKind::NotFound => File::open("/dev/null"),
            opened => opened,
        };
        let stdin = input?.into();
        Ok(Self { stdin, outputs })
    }

    /// Makes them this process's.
    pub(super) fn connect(&self) -> io::Result<()> {
        let [stdout, stderr] = &self.outputs;
        stdio::dup2_stdin(&self.stdin)?;
        stdio::dup2_stdout(stdout)?;
        Ok(stdio::dup2_stderr(stderr)?)
    }
}

/// Applies the steps that affect only this process, and changes to the working directory.
///
/// As under runc, root enters the directory, because it may be closed to the user. If root cannot,
/// as on NFS with root squashing, the user tries.
pub(super) fn apply_process_steps(
    plan: &ProcessPlan,
    users: Option<&UserNamespace>,
) -> io::Result<()> {
    restore_huge_pages();
    if plan.has_image() {
        steps::limit_image_stack()?;
    }
    let entered = enter_working_dir(plan);
    apply_steps(plan, users, IsolationStep::is_per_process)?;
    entered.or_else(|_closed_to_root| enter_working_dir(plan))
}

/// Changes to the working directory. In an image, the path must not pass through a link such as
/// `/proc/PID/root`, which could lead to the host's files.
pub(super) fn enter_working_dir(plan: &ProcessPlan) -> io::Result<()> {
    let path = &plan.working_dir;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let entered = if plan.has_image() {
        open("/", flags, Mode::empty())
            .and_then(|root| resolve::open(root, path, flags, ResolveFlags::NO_MAGICLINKS))
            .and_then(fchdir)
    } else {
        chdir(path)
    };
    entered.map_err(|e| {
        let message = format!("the working directory {}: {e}", path.display());
        io::Error::new(e.kind(), message)
    })
}

/// Replaces the supervisor's OOM score with the container's. This precedes joining the cgroups: if
/// they are out of memory, the kernel would otherwise kill a neighbour in place of this process.
pub(super) fn reset_oom_score(plan: &ProcessPlan) -> io::Result<()> {
    oom_score::drop_protection();
    apply_steps(plan, None, |step| {
        matches!(step, IsolationStep::OomScore { .. })
    })
}

/// Keeps this process and its children findable if the run has no cgroups.
pub(super) fn mark_process(plan: &ProcessPlan) {
    if let Some(marker) = RlimitMarker::for_plan(plan) {
        marker.apply();
    }
}

fn is_confined(plan: &ProcessPlan) -> bool {
    let mut steps = plan.steps.iter();
    steps.any(|step| matches!(step, IsolationStep::Identity(who) if who.capabilities.is_some()))
}

/// Makes stdin the controlling terminal, which enables Ctrl-C and job control. The command runs
/// without one if stdin is no terminal, or is the terminal of another session.
pub(super) fn claim_terminal() {
    let _not_available = ioctl_tiocsctty(stdio::stdin());
}

/// Makes this process non-dumpable, so that only a fully privileged root can inspect it.
///
/// This process is visible inside the container. As a fork of the supervisor, it has other
/// containers' secrets in its memory. Exec makes the command dumpable again.
pub(super) fn set_non_dumpable() -> io::Result<()> {
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Applies the steps of a plan that match `filter`, in order.
pub(super) fn apply_steps(
    plan: &ProcessPlan,
    users: Option<&UserNamespace>,
    filter: impl Fn(&IsolationStep) -> bool,
) -> io::Result<()> {
    let mut matching = plan.steps.iter().filter(|step| filter(step));
    matching.try_for_each(|step| steps::apply(step, users))
}

/// Re-enables transparent huge pages. The agent disabled them for itself, and the command would
/// inherit that. It is done late, so that this process zeroes none for its own allocations, but
/// before a seccomp filter can forbid it.
pub(super) fn restore_huge_pages() {
    // The call fails harmlessly on kernels without this feature.
    disable_transparent_huge_pages(false).ok();
}

fn apply_all(all: &[IsolationStep]) -> io::Result<()> {
    let mut rest = all.iter().filter(|step| !is_cgroup(step));
    rest.try_for_each(|step| steps::apply(step, None))
}

/// [`cgroup::enter`] applies these steps.
const fn is_cgroup(step: &IsolationStep) -> bool {
    matches!(step, IsolationStep::Cgroup { .. })
}

/// Sets the parent-death signal again, because changing the UID clears it. Ignores EPERM, which
/// means that the task's own seccomp profile forbids the call.
pub(super) fn restore_death_signal(parent: &ParentProcess) -> io::Result<()> {
    match parent.die_with_parent() {
        Err(e) if e.kind() == ErrorKind::PermissionDenied => Ok(()),
        bound => bound,
    }
}
