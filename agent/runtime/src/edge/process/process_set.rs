//! Runs the containers of one run inside the supervisor, from the first start to the last exit. A
//! state machine in `crate` decides when to start and stop each container.

mod children;
mod directives;
mod exits;
mod hooks;
mod http_hook;
mod log_instances;
mod results;
mod script;
mod signals;
mod stdio;
mod termination_message;

use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use rustix::io::ioctl_fionbio;
use rustix::process::Pid;

use self::directives::DirectedRun;
use self::hooks::HookProcess;
pub(super) use self::results::SYNC_FAILED_CODE;
pub(super) use self::script::{SupervisedScript, send_time_limit_signal};
use self::stdio::{ContainerStdio, StdioOverride};
use super::cgroup::{ForkWatch, OomWatch, SessionWatch};
use super::container::{ContainerProcess, ContainerTermination, HookKind, SupervisedContainer};
use super::exit_status::ProcessExit;
use super::launch::{LaunchStage, LaunchStdio};
use super::pid_namespace::PidNamespaces;
use super::pilot::LauncherStage;
use super::run_meter::{ProcessUsage, RunMeter};
use super::steps::UserNamespace;
use super::supervisor_output::{announce_start, log_run_error};
use super::{freezer, plain, spawn, steps};
use crate::container_spec::{LifecyclePolicy, RunDirectives};
use crate::edge::files::output::pump::LogPump;
use crate::edge::files::run::{RunClaim, RunDir};
use crate::edge::kernel::fork::{ParentProcess, SingleThreaded};
use crate::edge::kernel::raw::{self, ChildWait};
use crate::edge::kernel::signals::SupervisorSignals;
use crate::edge::kernel::{clock, procs};
use crate::{IsolationStep, ProcessAction, ProcessSet, RunSpec, Started};

/// How soon input is offered again to a terminal whose buffer is full.
const TERMINAL_RETRY_MS: u64 = 20;

/// How often the supervisor of a frozen run checks that the agent is alive. Few runs are frozen.
pub(super) const FREEZE_CHECK_MS: u64 = 250;

/// The age at which a run gets an [`OomWatch`]. A shorter run does not pay for one.
const OOM_WATCH_DELAY_MS: u64 = 1_000;

/// The processes of one run, as managed by its supervisor.
#[derive(Debug)]
pub(super) struct SupervisedRun<'a> {
    dir: &'a RunDir,
    spec: &'a RunSpec,
    single_threaded: SingleThreaded,
    this_process: Rc<ParentProcess>,
    users: Option<Rc<UserNamespace>>,
    pid_namespaces: PidNamespaces,
    signals: SupervisorSignals,
    pub(super) pump: LogPump,
    pub(super) lifecycle: ProcessSet,
    pub(super) containers: Vec<SupervisedContainer>,
    /// Whether the run has launch plans. False for a plain command, which has no per-process
    /// records and is signalled directly by the agent.
    pub(super) has_plans: bool,
    /// The content of the run's `pid` file, once written.
    pub(super) started: Option<Started>,
    /// Whether the host or the agent's service is shutting down.
    is_shutting_down: bool,
    /// The time at which to send the stop signal to the run's processes. Set when a shutdown
    /// starts.
    stop_at_ms: Option<u64>,
    /// The time of the next check of the agent, while the run is frozen.
    freeze_check_at_ms: Option<u64>,
    /// Hooks that are due to run.
    hooks: Vec<(usize, HookKind)>,
    /// The run's OOM kill count at the previous process exit.
    oom_kills: u64,
    /// When to start `oom_watch`.
    oom_watch_at_ms: Option<u64>,
    pub(super) oom_watch: Option<OomWatch>,
    /// Whether a container has had an OOM kill that a success of the run would hide.
    pub(super) has_oom_kill: bool,
    /// The shared memory of the last container that had much of it at an OOM kill.
    pub(super) shared_bytes: Option<u64>,
    pub(super) fork_watch: ForkWatch,
    pub(super) meter: RunMeter,
    sessions: SessionWatch,
    /// What the children that have been reaped have used.
    pub(super) reaped: ProcessUsage,
    /// Whether a stop from outside began before the run had its result.
    pub(super) was_stopped: bool,
    /// Set if the run has a batch script.
    pub(super) script: Option<SupervisedScript>,
    policy: &'static LifecyclePolicy,
    directed: DirectedRun,
    /// The standard streams of a Mesos task, which has one process.
    terminal: ContainerStdio,
}

/// The role of a forked child of the supervisor.
#[derive(Debug)]
pub(super) enum ForkedChild {
    /// A container's process.
    Command(Box<LaunchStage>),
    /// A lifecycle hook.
    Hook(Box<HookProcess>),
    /// The process that starts a pilot's indexes.
    Launcher(Box<LauncherStage>),
}

impl ForkedChild {
    /// Runs the child. Returns when it has finished or failed to exec.
    pub(super) fn run(self, dir: &RunDir) -> ExitCode {
        let (role, done) = match self {
            Self::Command(stage) => return stage.run(),
            Self::Hook(hook) => ("lifecycle hook", hook.run()),
            Self::Launcher(stage) => ("launcher", stage.run()),
        };
        done.unwrap_or_else(|error| {
            log_run_error(dir, &format!("{role} failed: {error}"));
            ExitCode::FAILURE
        })
    }
}

impl<'a> SupervisedRun<'a> {
    /// Opens the logs of all processes of a run, without starting any.
    pub(super) fn new(
        dir: &'a RunDir,
        spec: &'a RunSpec,
        single_threaded: SingleThreaded,
        signals: SupervisorSignals,
    ) -> io::Result<Self> {
        let planned = dir.plans()?;
        let has_plans = planned.is_some();
        let mut plans = match planned {
            Some(plans) => plans,
            None => vec![plain::plan(spec)],
        };
        let written = if has_plans {
            dir.ensure_process_dir()?;
            dir.directives()?
        } else {
            None
        };
        let directives = written.unwrap_or_else(|| RunDirectives::from_plans(&plans));
        let has_users = plans
            .iter()
            .any(|plan| plan.steps.contains(&IsolationStep::Users));
        // Create the user namespace before leaving the host's network namespace, because runs
        // reserve their ID ranges with abstract sockets in that network namespace.
        let users = has_users
            .then(|| UserNamespace::new(single_threaded))
            .transpose();
        let users = users.map_err(|e| {
            io::Error::new(e.kind(), format!("cannot create a user namespace: {e}"))
        })?;
        let policy = spec.policy();
        if policy.plans_together {
            steps::apply_shared(&mut plans)?;
        }
        // Only cgroup v1 gives a run several cgroups. Containers with their own ones need no watch.
        let needs_oom_watch = spec.cgroups.len() > 1 && !spec.limits.per_container;
        let mut run = Self {
            dir,
            spec,
            single_threaded,
            this_process: Rc::new(ParentProcess::current()?),
            users: users.map(Rc::new),
            pid_namespaces: PidNamespaces::default(),
            signals,
            pump: LogPump::default(),
            lifecycle: ProcessSet::new(policy, spec.grace_ms),
            terminal: ContainerStdio::for_mesos(&plans, dir)?,
            containers: Vec::with_capacity(plans.len()),
            has_plans,
            started: None,
            is_shutting_down: false,
            stop_at_ms: None,
            freeze_check_at_ms: None,
            hooks: Vec::new(),
            oom_kills: 0,
            oom_watch_at_ms: needs_oom_watch.then(|| clock::now_ms() + OOM_WATCH_DELAY_MS),
            oom_watch: None,
            has_oom_kill: false,
            shared_bytes: None,
            fork_watch: ForkWatch::start(&spec.cgroups),
            meter: RunMeter::new(clock::now_ms()),
            sessions: SessionWatch::start(),
            reaped: ProcessUsage::default(),
            was_stopped: false,
            script: SupervisedScript::open(dir, spec)?,
            policy,
            directed: DirectedRun::new(dir, spec)?,
        };
        run.apply_directives(directives, plans)?;
        Ok(run)
    }

    /// Supervises the run until it has finished. In a forked child, returns the child's role
    /// immediately, so that the child drops the supervisor's state and closes its file descriptors.
    pub(super) fn run(&mut self) -> io::Result<Option<ForkedChild>> {
        loop {
            let actions = self.lifecycle.take_actions(clock::now_ms());
            if self.lifecycle.is_over() {
                return Ok(None);
            }
            for action in &actions {
                if let Some(child) = self.execute(*action) {
                    return Ok(Some(child));
                }
            }
            while let Some((index, hook)) = self.hooks.pop() {
                if let Some(child) = self.start_hook(index, hook) {
                    return Ok(Some(child));
                }
            }
            if actions.is_empty() {
                if self.has_plans && self.containers.iter().all(|one| one.process.is_none()) {
                    // Let the agent stop a run whose containers are all waiting.
                    self.record_supervisor_pid(clock::now_us())?;
                }
                self.wait()?;
            }
        }
    }

    fn execute(&mut self, action: ProcessAction) -> Option<ForkedChild> {
        match action {
            ProcessAction::Start(index) => match self.start(index) {
                Ok(stage) => return stage.map(|stage| ForkedChild::Command(Box::new(stage))),
                Err(e) => {
                    let message = format!("the supervisor cannot start a process: {e}");
                    self.record_termination(index, ContainerTermination::SpawnFailed(message));
                }
            },
            ProcessAction::Terminate(index) => self.request_stop(index),
            ProcessAction::Signal(index) => self.request_late_stop(index),
            ProcessAction::Kill(index) => match self.deferred_exit(index) {
                Some(status) => self.on_container_exit(index, status),
                None => self.containers[index].kill(),
            },
        }
        None
    }

    /// Starts a container's process. In a forked child, no operation between the fork and the
    /// return may fail.
    fn start(&mut self, index: usize) -> io::Result<Option<LaunchStage>> {
        self.mark_log_start(index);
        self.begin_instance(index)?;
        let own = match self.containers[index].plan.terminal {
            Some(_) => &self.terminal,
            None => &self.directed.containers[index].stdio,
        };
        let StdioOverride { stdin, outputs } = own.for_child()?;
        let stdin = self.pump.client_stdin(index)?.or(stdin);
        // A spawn suspends the supervisor until exec, which must not hold up other containers.
        // In a frozen run, the exec waits for the thaw, which may be up to the supervisor.
        let may_spawn = self.containers.len() == 1 && self.freeze_check_at_ms.is_none();
        let container = &mut self.containers[index];
        let (failure, failure_writer) = io::pipe()?;
        ioctl_fionbio(&failure, true)?;
        let has_pid_namespace = container.plan.own_pids;
        let (status_reader, status_pipe) = if has_pid_namespace {
            let (status_reader, status_pipe) = io::pipe()?;
            (Some(status_reader), Some(status_pipe))
        } else {
            (None, None)
        };
        let outputs = outputs.map_or_else(|| self.pump.write_ends(index), Ok)?;
        let stdio = LaunchStdio::new(stdin, &self.dir.stdin_fifo(&container.plan.name), outputs)?;
        let started_us = clock::now_us();
        let plan = &container.plan;
        let child = if may_spawn
            && let Some(pid) =
                spawn::try_spawn(plan, &stdio, &self.this_process, self.single_threaded)
        {
            Some(pid)
        } else {
            self.pid_namespaces
                .fork(plan, self.dir, self.single_threaded)?
        };
        let Some(pid) = child else {
            return Ok(Some(LaunchStage {
                dir: self.dir.clone(),
                stdio,
                plan: container.plan.clone(),
                single_threaded: self.single_threaded,
                parent: Rc::clone(&self.this_process),
                users: self.users.clone(),
                error_pipe: failure_writer,
                status_pipe,
            }));
        };
        container.process = Some(ContainerProcess::new(
            pid,
            started_us,
            failure,
            status_reader,
        ));
        Ok(None)
    }

    /// Waits for the next event and handles it.
    fn wait(&mut self) -> io::Result<()> {
        let now_ms = clock::now_ms();
        let streams = || self.directed.containers.iter().map(|own| &own.stdio);
        let has_input = streams().any(|stdio| stdio.has_pending_input());
        let retry_ms = has_input.then_some(now_ms + TERMINAL_RETRY_MS);
        let wake_ms = [
            self.lifecycle.wake_ms(),
            self.stop_at_ms,
            self.freeze_check_at_ms,
            self.oom_watch_at_ms,
            Some(self.meter.wake_ms()),
            retry_ms,
            self.children_check_ms(now_ms),
            self.directed.resize_at_ms,
            self.script.as_ref().and_then(SupervisedScript::wake_ms),
        ];
        let wake_ms = wake_ms.into_iter().flatten().min();
        let timeout = wake_ms.map(|at_ms| Duration::from_millis(at_ms.saturating_sub(now_ms)));
        let processes = self
            .containers
            .iter()
            .filter_map(|one| one.process.as_ref());
        let failures = processes.filter_map(|process| process.error_pipe.as_ref());
        let others = failures.map(AsFd::as_fd).chain([self.signals.as_fd()]);
        let others = others.chain(streams().flat_map(|stdio| stdio.watched()));
        let others = others.chain(self.terminal.watched());
        let others = others.chain(self.script.as_ref().and_then(SupervisedScript::watched));
        self.pump.wait(&others.collect::<Vec<_>>(), timeout);
        self.terminal.copy(&mut self.pump, 0);
        if self
            .pump
            .client()
            .is_some_and(|client| client.is_input_lost())
        {
            self.containers.iter().for_each(SupervisedContainer::kill);
        }
        for (index, own) in self.directed.containers.iter_mut().enumerate() {
            own.stdio.copy(&mut self.pump, index);
        }
        for index in 0..self.containers.len() {
            self.check_launch(index);
        }
        self.check_script_request();
        self.check_script_signal();
        let has_sigchld = self.handle_signals()?;
        if has_sigchld {
            self.reap()?;
        }
        self.check_deferred_exits();
        if self.meter.sample_if_due(&self.spec.cgroups) {
            let containers = self.containers.iter();
            self.sessions.check(containers.filter_map(|container| {
                let process = container.process.as_ref()?;
                Some((process.pid.as_raw_pid(), &container.plan))
            }));
        }
        let is_due = |at_ms: Option<u64>| at_ms.is_some_and(|at_ms| at_ms <= clock::now_ms());
        // The agent announces a freeze with SIGCHLD.
        if has_sigchld || is_due(self.freeze_check_at_ms) {
            self.check_freeze();
        }
        if is_due(self.directed.resize_at_ms) {
            self.resize();
        }
        if is_due(self.oom_watch_at_ms) {
            self.oom_watch_at_ms = None;
            self.oom_watch = OomWatch::start(&self.spec.cgroups);
        }
        if is_due(self.stop_at_ms) {
            self.stop_at_ms = None;
            self.stop_all();
        }
        Ok(())
    }

    /// Thaws the run if the agent that froze it has died. An error is retried, because a host with
    /// frozen runs may be short of memory.
    fn check_freeze(&mut self) {
        let is_frozen = freezer::resume_if_abandoned(self.dir).unwrap_or(true);
        self.freeze_check_at_ms = is_frozen.then(|| clock::now_ms() + FREEZE_CHECK_MS);
    }

    /// Checks whether a process has executed its command or reported a launch error.
    fn check_launch(&mut self, index: usize) {
        let container = &mut self.containers[index];
        let Some(process) = &mut container.process else {
            return;
        };
        if !process.poll_launch() {
            return;
        }
        if process.message.is_empty() {
            process.hold_namespaces(&container.plan);
            if let Err(e) = self.on_started(index) {
                // Kill the container: without a record of its start, the agent could not find the
                // command to stop it.
                let container = &mut self.containers[index];
                container.kill();
                if let Some(process) = &mut container.process {
                    let message = format!("cannot record the command's start: {e}");
                    process.start_error = Some(message);
                }
            }
        } else {
            process.start_error = Some(String::from_utf8_lossy(&process.message).into_owned());
        }
    }

    fn on_started(&mut self, index: usize) -> io::Result<()> {
        let container = &mut self.containers[index];
        let Some(process) = &container.process else {
            return Ok(());
        };
        let child_pid = process.pid.as_raw_nonzero().get();
        let at_us = process.started_us;
        let child = if container.plan.own_pids {
            procs::first_child(child_pid)
        } else {
            None
        };
        // A command that has already exited may be missing from `/proc`. Fall back to its init
        // process. If that has just been reaped too, the start time 0 matches no process.
        let command = child.and_then(|pid| procs::stat(pid).ok());
        let command = command.map_or_else(|| procs::stat(child_pid), Ok);
        let (pid, ticks) = match command {
            Ok(stat) => (stat.pid, stat.start_ticks),
            Err(e) if e.kind() == io::ErrorKind::NotFound => (child_pid, 0),
            Err(e) => return Err(e),
        };
        container.record.running = Some((pid, ticks));
        container.record.started_us = Some(at_us);
        if self.has_plans {
            self.dir
                .write_process_record(&container.plan.name, &container.record)?;
            self.record_supervisor_pid(at_us)?;
        } else {
            self.record_start(Started { pid, ticks, at_us })?;
        }
        self.lifecycle.on_started(index);
        if self.containers[index].plan.hooks.started.is_some() {
            self.hooks.push((index, HookKind::PostStart));
        }
        Ok(())
    }

    /// Writes the supervisor's own PID to the run's `pid` file, so that the agent signals the
    /// supervisor to stop the run.
    fn record_supervisor_pid(&mut self, at_us: i64) -> io::Result<()> {
        if self.started.is_some() {
            return Ok(());
        }
        let RunClaim { pid, ticks, .. } = RunClaim::for_current_process(false)?;
        self.record_start(Started { pid, ticks, at_us })
    }

    fn record_start(&mut self, started: Started) -> io::Result<()> {
        announce_start(self.dir, &started)?;
        self.started = Some(started);
        Ok(())
    }

    /// Reaps all exited children.
    fn reap(&mut self) -> io::Result<()> {
        // The supervisor may have no children while a container is waiting to restart.
        while let ChildWait::Reaped(child) = raw::reap_child(false)? {
            self.reaped.add(&child);
            if let Some(pid) = Pid::from_raw(child.pid) {
                self.on_child_exit(pid, ProcessExit::from(&child));
            }
        }
        Ok(())
    }

    fn on_child_exit(&mut self, pid: Pid, status: ProcessExit) {
        for index in 0..self.containers.len() {
            let Some(process) = &mut self.containers[index].process else {
                continue;
            };
            if let Some((_, hook)) = process.hook.take_if(|hook| hook.0 == pid) {
                return self.on_hook_exit(index, hook, Ok(status));
            }
            if process.pid == pid && process.deferred_exit.is_none() {
                return self.on_command_exit(index, status);
            }
        }
    }
}
