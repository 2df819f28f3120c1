//! The namespaces in which the agents of an ordinary user run containers
//! (docs/decisions/057-rootless.md).

#![expect(
    clippy::disallowed_methods,
    reason = "these processes are also started where there is no runtime"
)]

mod holder;
pub(super) mod uplink;

use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};

use rustix::process::{Pid, PidfdFlags, geteuid, pidfd_open};
use stoa_agent::FindingLevel::Warning;
use stoa_agent::{HostFinding, SubordinateIds};
use tokio::net::unix::pipe::Receiver;

pub(super) use self::holder::HolderRequest;
use super::ownership::own_user;
use crate::agent::own_program;
use crate::output;

/// The first argument of the processes that this module starts.
pub(crate) const VERB: &str = "rootless";

const UNSHARE_REMEDY: &str = "allow user namespaces: see the sysctls user.max_user_namespaces, \
    kernel.unprivileged_userns_clone and kernel.apparmor_restrict_unprivileged_userns. Or use sudo";

/// Runs one of those processes. It must have a single thread.
pub(crate) fn main(mut words: impl Iterator<Item = OsString>) -> ExitCode {
    let done = match words.next() {
        None => holder::serve(),
        Some(program) => Err(uplink::exec(&program, words)),
    };
    done.map_or_else(
        |error| {
            output::note(&error.to_string());
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

/// Gives this single-threaded agent namespaces that last as long as its process. Root needs none,
/// and on a host that allows none, the agent runs only plain processes.
pub(crate) fn enter_own() -> io::Result<()> {
    if geteuid().is_root() {
        return Ok(());
    }
    let namespaces = match RootlessNamespaces::create(own_user()) {
        Ok(namespaces) => std::mem::ManuallyDrop::new(namespaces),
        Err(remedy) => {
            output::warn(&[format!("tasks cannot have volumes or images: {remedy}")]);
            return Ok(());
        }
    };
    let uplinks = uplink::commands(namespaces.pid()).unwrap_or_default();
    if let Some(uplink) = uplinks.first() {
        Command::new(own_program()?).args(&uplink.args).spawn()?;
    }
    stoa_agent::rootless::join(namespaces.pid(), !uplinks.is_empty())
}

/// Checks what `stoa up` needs to run containers for this user, unless that is root.
pub(crate) async fn check_host() -> Vec<HostFinding> {
    if geteuid().is_root() {
        return Vec::new();
    }
    let warning = |message, remedy| Warning.finding("rootless", message, remedy);
    let mut findings = Vec::new();
    match RootlessNamespaces::create(own_user()) {
        Err(remedy) => findings.push(warning("images cannot run", remedy)),
        Ok(mut namespaces) => {
            let users = namespaces.single_user_remedy.take();
            let uplink = uplink::commands(namespaces.pid()).err();
            findings.extend(users.map(|it| warning("containers cannot switch users", it)));
            findings.extend(uplink.map(|it| warning("Pods reach nothing outside the cluster", it)));
        }
    }
    if findings.is_empty() {
        let message = "user namespaces, subordinate IDs and an uplink for Pods";
        findings.push(HostFinding::passed("rootless", message));
    }
    findings.push(super::delegation::check().await);
    findings
}

/// The process that holds a user, a mount and a network namespace. It exits when this is dropped.
#[derive(Debug)]
pub(super) struct RootlessNamespaces {
    holder: Child,
    /// What the host must change, if the user namespace has no subordinate IDs.
    pub(super) single_user_remedy: Option<String>,
}

impl RootlessNamespaces {
    /// Creates the namespaces for `user`, which only root may choose. Blocks.
    ///
    /// # Errors
    /// The host does not allow them. The message says what to change.
    pub(super) fn create(user: (u32, u32)) -> Result<Self, String> {
        Self::try_create(user).map_err(|error| format!("{error}; {UNSHARE_REMEDY}"))
    }

    fn try_create(user: (u32, u32)) -> io::Result<Self> {
        let command = |program: &OsStr| {
            let mut command = Command::new(program);
            if user != own_user() {
                command.uid(user.0).gid(user.1);
            }
            command
        };
        let mut holder = command(own_program()?.as_os_str());
        holder
            .arg(VERB)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        // A caller of `up --detach` waits until every copy of its pipes is closed.
        holder.stderr(Stdio::null());
        let mut namespaces = Self {
            // Ctrl-C must reach only `up`.
            holder: holder.process_group(0).spawn()?,
            single_user_remedy: None,
        };
        namespaces.call(&HolderRequest::Unshare)?;
        let ids = SubordinateIds::of(user);
        namespaces.single_user_remedy =
            ids.write_maps(namespaces.pid(), |program| command(program.as_ref()))?;
        namespaces.call(&HolderRequest::Prepare)?;
        Ok(namespaces)
    }

    pub(super) fn pid(&self) -> u32 {
        self.holder.id()
    }

    /// Returns a future that completes if the holder exits.
    pub(super) fn exited(&self) -> impl Future<Output = ()> + use<> {
        let pidfd = pidfd_open(Pid::from_child(&self.holder), PidfdFlags::empty());
        async move {
            // Tokio's pipe type takes any descriptor.
            match pidfd
                .map_err(io::Error::from)
                .and_then(Receiver::from_owned_fd_unchecked)
            {
                Ok(process) => drop(process.readable().await),
                Err(_cannot_watch) => std::future::pending().await,
            }
        }
    }

    /// Has the holder do something as root of the namespaces. Blocks.
    pub(super) fn call(&mut self, request: &HolderRequest) -> io::Result<()> {
        let pipes = self.holder.stdin.as_mut().zip(self.holder.stdout.as_mut());
        let (input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
        writeln!(input, "{}", serde_json::to_string(request)?)?;
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line)?;
        let response: Result<(), String> =
            stoa_manifests::codec::from_str(&line).map_err(io::Error::other)?;
        response.map_err(io::Error::other)
    }
}

impl Drop for RootlessNamespaces {
    fn drop(&mut self) {
        // This closes the holder's input first.
        let _was_reaped = self.holder.wait();
    }
}
