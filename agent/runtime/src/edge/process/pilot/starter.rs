//! Starts the processes of a pilot's indexes, and follows them.
//!
//! Without an image, the supervisor's only child is the launcher. With one, each index gets a new
//! container, because its PID namespace, writable layer and `/dev/shm` must not reach the next.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::rc::Rc;

use rustix::io::{Errno, ioctl_fionbio, retry_on_intr};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socketpair,
};
use rustix::process::{Signal, WaitOptions, kill_process, waitpid};
use stoa_manifests::codec;
use stoa_manifests::kinds::submission::Script;

use super::launcher::{EVENT_BYTES_MAX, IndexEvent, LauncherStage};
use super::output::IndexOutput;
use super::temporary::TemporaryFiles;
use crate::container_spec::ProcessPlan;
use crate::edge::files::item_list::{ItemError, ItemList};
use crate::edge::files::run::RunDir;
use crate::edge::kernel::fork::{ParentProcess, SingleThreaded};
use crate::edge::kernel::raw::{self, ChildWait, ReapedChild};
use crate::edge::kernel::{clock, procs, signals};
use crate::edge::process::cgroup::SessionWatch;
use crate::edge::process::container::{ContainerProcess, ContainerTermination};
use crate::edge::process::exit_status::ProcessExit;
use crate::edge::process::launch::{LaunchStage, LaunchStdio};
use crate::edge::process::pid_namespace::PidNamespaces;
use crate::edge::process::process_set::ForkedChild;
use crate::edge::process::run_meter::ProcessUsage;
use crate::edge::process::steps::{self, UserNamespace, remount_sent_files};
use crate::edge::process::{cgroup, kill};
use crate::pilot::IndexRunId;
use crate::{IsolationStep, RunSpec, Started, UnsharedNamespace};

/// The supervisor's child, and what it takes to fork one.
#[derive(Debug)]
pub(super) struct IndexStarter<'a> {
    dir: &'a RunDir,
    spec: &'a RunSpec,
    pub(super) plan: ProcessPlan,
    items: Option<ItemList>,
    single_threaded: SingleThreaded,
    this_process: Rc<ParentProcess>,
    users: Option<Rc<UserNamespace>>,
    /// The launcher, or the first process of the running index's container.
    child: Option<ContainerProcess>,
    /// The socket to the launcher, until that closes it.
    socket: Option<OwnedFd>,
    buffer: Vec<u8>,
    /// The namespaces of the child that has ended last, until its index has been measured.
    pub(super) ended_namespaces: Vec<File>,
    pub(super) temporary: TemporaryFiles,
    sessions: SessionWatch,
}

impl<'a> IndexStarter<'a> {
    pub(super) fn new(
        dir: &'a RunDir,
        spec: &'a RunSpec,
        plan: ProcessPlan,
        single_threaded: SingleThreaded,
    ) -> io::Result<Self> {
        let has_users = plan.steps.contains(&IsolationStep::Users);
        let users = has_users.then(|| UserNamespace::new(single_threaded));
        Ok(Self {
            dir,
            spec,
            items: plan.items.as_deref().map(ItemList::open).transpose()?,
            plan,
            single_threaded,
            this_process: Rc::new(ParentProcess::current()?),
            users: users.transpose()?.map(Rc::new),
            child: None,
            socket: None,
            buffer: vec![0; EVENT_BYTES_MAX],
            ended_namespaces: Vec::new(),
            temporary: TemporaryFiles::default(),
            sessions: SessionWatch::start(),
        })
    }

    pub(super) fn uses_launcher(&self) -> bool {
        !self.plan.has_pid_namespace() && !self.plan.has_image()
    }

    /// Returns the launcher's PID, if it has been forked and not reaped.
    pub(super) fn launcher_pid(&self) -> Option<i32> {
        if !self.uses_launcher() {
            return None;
        }
        Some(self.child.as_ref()?.pid.as_raw_pid())
    }

    /// Moves the processes of the running index that are in a login session back.
    pub(super) fn check_sessions(&mut self) {
        let launcher = self.launcher_pid().map(|pid| (pid, &self.plan));
        self.sessions.check(launcher.into_iter());
    }

    /// Whether the launcher has isolated itself, or none is needed.
    pub(super) fn is_ready(&self) -> bool {
        let is_isolated =
            |child: &ContainerProcess| child.error_pipe.is_none() && child.message.is_empty();
        !self.uses_launcher() || self.child.as_ref().is_some_and(is_isolated)
    }

    fn script(&self) -> Option<&'a Script> {
        self.spec.container_spec.as_ref()?.script()
    }

    pub(super) fn index_plan(&self, id: IndexRunId, item: &str) -> ProcessPlan {
        self.plan.for_index(id, item, self.script())
    }

    /// Whether every index executes the same program, so that none can be to blame if it is missing.
    pub(super) fn has_fixed_program(&self) -> bool {
        let program = self.plan.command.first();
        program.is_some_and(|program| !program.contains('\0'))
    }

    /// Returns the item of an index, which is empty in an array without items. The inner error fails
    /// only this index.
    pub(super) fn item(&self, index: i32) -> io::Result<Result<String, ItemError>> {
        let Some(items) = &self.items else {
            return Ok(Ok(String::new()));
        };
        Ok(match items.get(index)? {
            Ok(item) if !self.plan.can_take(&item) => Err(ItemError::TooLong),
            item => item,
        })
    }

    /// Shows the launcher the sent files as they were sent. A new container mounts them itself.
    pub(super) fn remount_sent_files(&self) -> io::Result<()> {
        self.launcher_pid()
            .map_or(Ok(()), |pid| remount_sent_files(&self.plan, pid))
    }

    /// Forks the launcher, if one is needed. Returns its role in the child.
    pub(super) fn fork_launcher(
        &mut self,
        output: &IndexOutput,
    ) -> io::Result<Option<ForkedChild>> {
        if !self.uses_launcher() {
            return Ok(None);
        }
        let kind = SocketType::SEQPACKET;
        let (own, socket) = socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)?;
        self.socket = Some(own);
        // The launcher inherits its IPC namespace, so that this process sees what indexes leave there.
        let mut plan = self.plan.clone();
        for step in plan.steps.extract_if(.., |step| is_ipc(step)) {
            steps::apply(&step, None)?;
        }
        let stage = self.fork(plan, output)?;
        Ok(stage.map(|stage| {
            ForkedChild::Launcher(Box::new(LauncherStage {
                stage,
                socket,
                script: self.script().cloned(),
            }))
        }))
    }

    /// Notes what the launcher's temporary directories have before the first index.
    pub(super) fn note_temporary_files(&mut self) -> io::Result<()> {
        if self.uses_launcher() {
            let has_own_ipc = self.plan.steps.iter().any(is_ipc);
            self.temporary = TemporaryFiles::open(&self.plan, has_own_ipc)?;
        }
        Ok(())
    }

    /// Starts an index. In a forked child, returns its role.
    pub(super) fn start(
        &mut self,
        id: IndexRunId,
        item: &str,
        output: &IndexOutput,
    ) -> io::Result<Option<ForkedChild>> {
        if !self.uses_launcher() {
            let stage = self.fork(self.index_plan(id, item), output)?;
            return Ok(stage.map(|stage| ForkedChild::Command(Box::new(stage))));
        }
        let socket = self.socket.as_ref().ok_or(Errno::PIPE)?;
        // JSON could make an item too long for one message.
        let mut request = serde_json::to_vec(&(id.index, id.run))?;
        request.push(0);
        request.extend_from_slice(item.as_bytes());
        send(socket, &request, SendFlags::NOSIGNAL)?;
        Ok(None)
    }

    fn fork(&mut self, plan: ProcessPlan, output: &IndexOutput) -> io::Result<Option<LaunchStage>> {
        let (errors, error_pipe) = io::pipe()?;
        ioctl_fionbio(&errors, true)?;
        let (status_reader, status_pipe) = plan.own_pids.then(io::pipe).transpose()?.unzip();
        let dev_null = Path::new("/dev/null");
        let stdin = File::open(dev_null)?.into();
        let stdio = LaunchStdio::new(Some(stdin), dev_null, output.write_ends()?)?;

        let Some(pid) = PidNamespaces::default().fork(&plan, self.dir, self.single_threaded)?
        else {
            return Ok(Some(LaunchStage {
                dir: self.dir.clone(),
                plan,
                single_threaded: self.single_threaded,
                parent: Rc::clone(&self.this_process),
                users: self.users.clone(),
                stdio,
                error_pipe,
                status_pipe,
            }));
        };
        let process = ContainerProcess::new(pid, clock::now_us(), errors, status_reader);
        self.child = Some(process);
        Ok(None)
    }

    /// Returns the descriptors that become readable when [`Self::take_events`] has something new.
    pub(super) fn watched(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let errors = self.child.iter().flat_map(|child| &child.error_pipe);
        let socket = self.socket.iter().map(AsFd::as_fd);
        socket.chain(errors.map(AsFd::as_fd))
    }

    /// Returns what has happened since the last call, without blocking.
    pub(super) fn take_events(&mut self, has_sigchld: bool) -> io::Result<Vec<IndexEvent>> {
        // The child is reaped first, so that all that it has written is read before its end is reported.
        let reaped = if has_sigchld { self.reap()? } else { None };
        let mut events = Vec::from_iter(self.check_launch());
        while let Some(event) = self.receive()? {
            events.push(event);
        }
        let Some(reaped) = reaped else {
            return Ok(events);
        };

        let status = ProcessExit::from(&reaped);
        if let Some(child) = &mut self.child {
            self.ended_namespaces = std::mem::take(&mut child.namespaces);
        }
        if let Some(mut child) = self.child.take()
            && !self.uses_launcher()
        {
            // An init process reports the command's status, unless it is killed itself.
            let status = match child.termination(status) {
                ContainerTermination::Terminated(reported) => reported,
                ContainerTermination::StartFailed(..) | ContainerTermination::SpawnFailed(_) => {
                    status
                }
            };
            events.push(IndexEvent::Ended(status, ProcessUsage::from(&reaped)));
        }
        if self.uses_launcher() || status == ProcessExit::Signaled(Signal::KILL.as_raw()) {
            events.push(IndexEvent::Lost);
        }
        Ok(events)
    }

    /// Reaps all exited children, and returns the one that this process has forked.
    fn reap(&self) -> io::Result<Option<ReapedChild>> {
        let own = self.child.as_ref().map(|child| child.pid.as_raw_pid());
        let mut found = None;
        while let ChildWait::Reaped(reaped) = raw::reap_child(false)? {
            if Some(reaped.pid) == own {
                found = Some(reaped);
            }
        }
        Ok(found)
    }

    fn check_launch(&mut self) -> Option<IndexEvent> {
        let uses_launcher = self.uses_launcher();
        let child = self.child.as_mut()?;
        if !child.poll_launch() {
            return None;
        }
        if child.message.is_empty() {
            child.hold_namespaces(&self.plan);
            return (!uses_launcher).then(|| IndexEvent::Started(child.pid.as_raw_pid()));
        }
        let message = String::from_utf8_lossy(&child.message).into_owned();
        Some(if uses_launcher {
            IndexEvent::Refused(message)
        } else {
            IndexEvent::NotLaunched(message)
        })
    }

    fn receive(&mut self) -> io::Result<Option<IndexEvent>> {
        let Some(socket) = &self.socket else {
            return Ok(None);
        };
        match recv(socket, &mut self.buffer[..], RecvFlags::DONTWAIT) {
            Ok((0, _)) | Err(Errno::CONNRESET) => {
                self.socket = None;
                Ok(None)
            }
            Ok((length, _)) => Ok(Some(codec::from_slice(&self.buffer[..length])?)),
            Err(Errno::AGAIN | Errno::INTR) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the PID and start time of the command, given the PID of [`IndexEvent::Started`].
    pub(super) fn command(&self, started: i32) -> Option<(i32, u64)> {
        let pid = if self.plan.own_pids {
            procs::first_child(started)?
        } else {
            started
        };
        let stat = procs::stat(pid).ok()?;
        // The launcher may have reaped the command, and another process may have got its PID.
        let is_own = self.launcher_pid().is_none_or(|own| own == stat.parent);
        is_own.then_some((stat.pid, stat.start_ticks))
    }

    /// Returns the processes of the running index. Without `may_scan`, only the cgroups are read.
    pub(super) fn index_pids(&self, may_scan: bool) -> Vec<i32> {
        let cgroups = self.spec.cgroups.iter();
        let mut pids: Vec<i32> = cgroups.flat_map(|cgroup| cgroup::pids(cgroup)).collect();
        if may_scan || self.spec.cgroups.is_empty() {
            pids.extend(procs::descendants(std::process::id().cast_signed()));
        }
        let launcher = self.launcher_pid();
        pids.retain(|pid| Some(*pid) != launcher);
        pids.sort_unstable();
        pids.dedup();
        pids
    }

    /// Sends the stop signal as to a Task: on the host to all processes, in an image to the first.
    pub(super) fn send_stop_signal(&self, started: i32) {
        let signal = signals::from_number(self.plan.stop_signal);
        if self.uses_launcher() {
            // No process has the start time 0, so the others get the signal also without the command.
            let (pid, ticks) = self.command(started).unwrap_or((started, 0));
            let command = Started {
                pid,
                ticks,
                at_us: 0,
            };
            kill::send_stop_signal(&command, &self.index_pids(false), signal);
        } else if let Some(child) = &self.child {
            let _has_ended = kill_process(child.pid, signal);
        }
    }

    /// Kills and reaps an idle launcher, which spares the supervisor a search for its children.
    pub(super) fn stop_launcher(&mut self) {
        if self.uses_launcher()
            && let Some(child) = self.child.take()
            && kill_process(child.pid, Signal::KILL).is_ok()
        {
            let _reaped_later = retry_on_intr(|| waitpid(Some(child.pid), WaitOptions::empty()));
        }
    }
}

fn is_ipc(step: &IsolationStep) -> bool {
    matches!(step, IsolationStep::Namespaces { of } if *of == [UnsharedNamespace::Ipc])
}
