//! The launcher: a child of the supervisor that is isolated once, and then starts each index.
//!
//! It has the command's user, cgroups and namespaces, and so needs no privilege to start the command
//! with vfork. As a subreaper, it knows without a look at `/proc` whether an index has left a process.

use std::io::{self, ErrorKind, PipeWriter, Read};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use rustix::io::retry_on_intr;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use rustix::process::{Pid, chdir, getpid, set_child_subreaper, setsid};
use serde::{Deserialize, Serialize};
use stoa_manifests::codec;
use stoa_manifests::kinds::submission::Script;
use stoa_manifests::kinds::upload::Upload;

use crate::IsolationStep;
use crate::container_spec::ProcessPlan;
use crate::edge::kernel::exec::ExecArguments;
use crate::edge::kernel::fork::{ParentProcess, SingleThreaded};
use crate::edge::kernel::raw::{self, ChildWait};
use crate::edge::kernel::signals::SignalRelay;
use crate::edge::process::exit_status::ProcessExit;
use crate::edge::process::launch::{self, LaunchStage};
use crate::edge::process::run_meter::ProcessUsage;
use crate::edge::process::{program, script, steps};
use crate::pilot::IndexRunId;
use crate::script::ScriptPlan;

/// The most text that an event carries.
const MESSAGE_BYTES_MAX: u64 = 4_096;

/// The size of the largest event. JSON takes up to six bytes for one of a message.
pub(super) const EVENT_BYTES_MAX: usize = 32 << 10;

/// The size of the largest request: the index and the run as JSON, a zero byte, and the item.
const REQUEST_BYTES_MAX: usize = 32 + Upload::ITEM_BYTES_MAX;

/// What becomes of an index that the supervisor has asked for, in the order of the variants.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum IndexEvent {
    /// Its process could not be created or isolated, so it has not run.
    Refused(String),
    /// Its command runs, as this process or as the child of this init process.
    Started(i32),
    /// Its process could not execute the command.
    NotLaunched(String),
    /// Its command has exited, and has left other processes.
    Exited(ProcessExit),
    /// All its processes have exited.
    Ended(ProcessExit, ProcessUsage),
    /// The launcher, or the first process of the container, has been killed.
    Lost,
}

/// A forked child of the supervisor that is about to become the launcher.
#[derive(Debug)]
pub(in crate::edge::process) struct LauncherStage {
    pub(super) stage: LaunchStage,
    pub(super) socket: OwnedFd,
    pub(super) script: Option<Script>,
}

struct Launcher {
    /// The pilot's plan, without the steps that have been applied.
    plan: ProcessPlan,
    /// Each index sets these itself. The launcher's CPU time, for one, adds up over all indexes.
    rlimits: Vec<IsolationStep>,
    script: Option<Script>,
    socket: OwnedFd,
    /// The sandbox's parent, if the working directory is among sent files.
    sandbox_parent: Option<PathBuf>,
    this_process: ParentProcess,
    single_threaded: SingleThreaded,
}

/// What a process is once an index has been spawned.
enum Spawned {
    /// The launcher. It has the command's process, and the reason if that cannot execute the command.
    Launcher(Pid, Option<String>),
    /// A fork of the launcher, which must execute the command or write the reason to this pipe.
    Command(PipeWriter),
}

impl LauncherStage {
    /// Isolates this process, and starts indexes until the supervisor closes the socket. The end of
    /// the stage's error pipe tells the supervisor that the launcher is ready.
    pub(in crate::edge::process) fn run(mut self) -> io::Result<ExitCode> {
        let is_rlimit = |step: &mut IsolationStep| matches!(step, IsolationStep::Rlimit { .. });
        let rlimits = self.stage.plan.steps.extract_if(.., is_rlimit).collect();
        let this_process = match self.isolate() {
            Ok(this_process) => this_process,
            Err(error) => return Ok(launch::fail_setup(&mut self.stage.error_pipe, &error)),
        };
        let launcher = Launcher {
            sandbox_parent: sandbox_parent(&self.stage.plan),
            plan: ProcessPlan {
                steps: Vec::new(),
                ..self.stage.plan.clone()
            },
            rlimits,
            script: self.script,
            socket: self.socket,
            this_process,
            single_threaded: self.stage.single_threaded,
        };
        drop(self.stage);
        launcher.serve()
    }

    fn isolate(&self) -> io::Result<ParentProcess> {
        // The task's seccomp profile may forbid these calls, so they come first.
        let this_process = ParentProcess::current()?;
        set_child_subreaper(Some(getpid()))?;
        raw::set_cloexec_on_all()?;
        // A signal for all of a user's processes must not end the launcher. Exec unblocks them.
        SignalRelay::block()?;

        self.stage.prepare()?;
        launch::set_non_dumpable()?;
        Ok(this_process)
    }
}

fn sandbox_parent(plan: &ProcessPlan) -> Option<PathBuf> {
    let (sent, _) = plan.sent_files_mount()?;
    if !plan.working_dir.starts_with(&sent.at) {
        return None;
    }
    sent.at.parent().map(Path::to_path_buf)
}

impl Launcher {
    fn serve(self) -> io::Result<ExitCode> {
        let mut buffer = vec![0; REQUEST_BYTES_MAX];
        self.leave_sent_files()?;
        while let Some((id, item)) = self.receive(&mut buffer)? {
            let mut plan = self.plan.for_index(id, item, self.script.as_ref());
            match self.spawn(&mut plan) {
                Ok(Spawned::Launcher(command, failure)) => {
                    self.leave_sent_files()?;
                    let started = IndexEvent::Started(command.as_raw_pid());
                    self.send(&failure.map_or(started, IndexEvent::NotLaunched))?;
                    self.wait_for_all(command)?;
                }
                Ok(Spawned::Command(error_pipe)) => return Ok(self.exec(plan, error_pipe)),
                Err(error) => self.send(&IndexEvent::Refused(launch::setup_failure(&error)))?,
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<Option<(IndexRunId, &'a str)>> {
        let (length, _) =
            retry_on_intr(|| recv(&self.socket, &mut buffer[..], RecvFlags::empty()))?;
        if length == 0 {
            return Ok(None);
        }
        let request = str::from_utf8(&buffer[..length]).map_err(io::Error::other)?;
        let (id, item) = request.split_once('\0').ok_or(ErrorKind::InvalidData)?;
        let (index, run) = codec::from_slice(id.as_bytes())?;
        Ok(Some((IndexRunId { index, run }, item)))
    }

    /// The supervisor replaces the mount of the sent files, so the launcher waits outside it. Only
    /// relative paths lead there and back if the user may not enter a directory above.
    fn leave_sent_files(&self) -> io::Result<()> {
        match &self.sandbox_parent {
            Some(parent) => Ok(chdir(parent).or_else(|_closed| chdir(".."))?),
            None => Ok(()),
        }
    }

    fn enter_working_dir(&self, plan: &ProcessPlan) -> io::Result<()> {
        // The directory may have been replaced. One that only root could enter stays the current one.
        match launch::enter_working_dir(plan) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                let Some(parent) = &self.sandbox_parent else {
                    return Ok(());
                };
                let relative = plan.working_dir.strip_prefix(parent);
                chdir(relative.map_err(io::Error::other)?).map_err(|_closed| error)
            }
            entered => entered,
        }
    }

    fn send(&self, event: &IndexEvent) -> io::Result<()> {
        let json = serde_json::to_vec(event)?;
        retry_on_intr(|| send(&self.socket, &json, SendFlags::NOSIGNAL))?;
        Ok(())
    }

    fn spawn(&self, plan: &mut ProcessPlan) -> io::Result<Spawned> {
        self.enter_working_dir(plan)?;
        if !plan.script.as_ref().is_some_and(ScriptPlan::copies_output)
            && let Some(command) = self.try_vfork(plan)?
        {
            return Ok(Spawned::Launcher(command, None));
        }

        let (errors, error_pipe) = io::pipe()?;
        let Some(command) = self.single_threaded.fork()? else {
            return Ok(Spawned::Command(error_pipe));
        };
        drop(error_pipe);
        let mut message = Vec::new();
        // The command may run by now, so an error must not turn into a refusal.
        let _as_far_as_it_goes = errors.take(MESSAGE_BYTES_MAX).read_to_end(&mut message);
        let failure = (!message.is_empty()).then(|| String::from_utf8_lossy(&message).into_owned());
        Ok(Spawned::Launcher(command, failure))
    }

    /// Returns `None` if nothing was started. As in `spawn.rs`, a fork then explains the failure, or
    /// runs a script that has no shebang line.
    fn try_vfork(&self, plan: &mut ProcessPlan) -> io::Result<Option<Pid>> {
        script::launch::complete(plan);
        let Ok((argv, environment)) = program::exec_strings(plan, plan.argv0.as_ref()) else {
            return Ok(None);
        };
        // A failed exec costs far more than a stat, and a submitter's `PATH` is long.
        let files = program::candidates(plan).into_iter();
        let first = files.filter(|file| Path::new(file).exists()).take(1);
        let candidates = program::c_strings(first)?;
        let mut arguments = ExecArguments::new(&argv, &environment);
        if plan.script.is_some() && !plan.env.contains_key(script::launch::PID_VARIABLE) {
            arguments.add_pid_variable(script::launch::PID_VARIABLE);
        }

        self.single_threaded.vfork(&|| {
            if self.detach().is_ok() {
                arguments.exec_first(&candidates);
            }
        })
    }

    /// Runs in the command's process, and allocates no memory unless it fails.
    fn detach(&self) -> io::Result<()> {
        setsid()?;
        for step in &self.rlimits {
            steps::apply(step, None)?;
        }
        launch::restore_death_signal(&self.this_process)
    }

    /// Runs in a fork of the launcher.
    fn exec(self, mut plan: ProcessPlan, mut error_pipe: PipeWriter) -> ExitCode {
        if let Err(error) = self.detach() {
            return launch::fail_setup(&mut error_pipe, &error);
        }
        let single_threaded = self.single_threaded;
        drop(self);
        match launch::exec_command(&mut plan, single_threaded, &mut error_pipe) {
            Ok(copier) => {
                drop(error_pipe);
                copier.run()
            }
            Err(code) => code,
        }
    }

    /// Reaps the command and all that it has started. The supervisor kills what the command leaves.
    fn wait_for_all(&self, command: Pid) -> io::Result<()> {
        let mut usage = ProcessUsage::default();
        let status = loop {
            let ChildWait::Reaped(child) = raw::reap_child(true)? else {
                return Err(io::Error::other("the command's process is missing"));
            };
            usage.add(&child);
            if child.pid == command.as_raw_pid() {
                break ProcessExit::from(&child);
            }
        };

        let mut has_leftovers = false;
        loop {
            match raw::reap_child(has_leftovers)? {
                ChildWait::Reaped(child) => usage.add(&child),
                ChildWait::AllRunning => {
                    self.send(&IndexEvent::Exited(status))?;
                    has_leftovers = true;
                }
                ChildWait::NoChildren => return self.send(&IndexEvent::Ended(status, usage)),
            }
        }
    }
}
