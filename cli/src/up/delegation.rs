//! Gets a cgroup for an ordinary user's agents from that user's systemd.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};

use rustix::process::geteuid;
use stoa_agent::FindingLevel::Warning;
use stoa_agent::{CGROUP_LEAF, HostFinding};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// systemd responds within milliseconds, unless it hangs.
const TIMEOUT: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What a user without a delegated cgroup can do.
pub(super) const REMEDY: &str =
    "use cgroup v2 and a login session of systemd (the package dbus-user-session), or sudo";

/// Moves this process into a delegated scope, in which its agents can create cgroups. Root needs
/// none. Returns false if systemd provides none.
pub(super) async fn enter() -> bool {
    if geteuid().is_root() || own_cgroup().is_ok_and(|own| own.ends_with(CGROUP_LEAF)) {
        return true;
    }
    let is_unified = Path::new(CGROUP_ROOT).join("cgroup.controllers").exists();
    is_unified && matches!(timeout(TIMEOUT, enter_scope()).await, Ok(Ok(())))
}

async fn enter_scope() -> io::Result<()> {
    let pid = std::process::id();
    let scope = format!("stoa-up-{pid}.scope");
    // systemd-run cannot move a process that already runs.
    let properties = format!("3 PIDs au 1 {pid} Delegate b true CollectMode s inactive-or-failed");
    let call = format!("StartTransientUnit ssa(sv)a(sa(sv)) {scope} fail {properties} 0");
    call_systemd("call", &call).await?;
    // The call only queues a job.
    while !own_cgroup()?.ends_with(&scope) {
        sleep(POLL_INTERVAL).await;
    }
    let leaf = own_cgroup()?.join(CGROUP_LEAF);
    fs::create_dir(&leaf)?;
    fs::write(leaf.join("cgroup.procs"), "0")
}

/// Runs `busctl VERB` on the user's systemd.
async fn call_systemd(verb: &str, words: &str) -> io::Result<()> {
    let manager = [
        "org.freedesktop.systemd1",
        "/org/freedesktop/systemd1",
        "org.freedesktop.systemd1.Manager",
    ];
    let mut command = Command::new("busctl");
    command.args(["--user", verb]).args(manager);
    command.args(words.split(' ')).stdin(Stdio::null());
    let output = command.kill_on_drop(true).output().await?;
    if output.status.success() {
        Ok(())
    } else {
        Err(io::ErrorKind::NotConnected.into())
    }
}

fn own_cgroup() -> io::Result<PathBuf> {
    let own = fs::read_to_string("/proc/self/cgroup")?;
    let path = own.lines().find_map(|line| line.strip_prefix("0::/"));
    Ok(Path::new(CGROUP_ROOT).join(path.ok_or(io::ErrorKind::NotFound)?))
}

/// Checks whether [`enter`] would get the controllers for limits. Changes nothing.
pub(super) async fn check() -> HostFinding {
    let response = timeout(TIMEOUT, call_systemd("get-property", "Version")).await;
    let uid = geteuid().as_raw();
    let manager = format!("{CGROUP_ROOT}/user.slice/user-{uid}.slice/user@{uid}.service");
    let controllers = if matches!(response, Ok(Ok(()))) {
        fs::read_to_string(format!("{manager}/cgroup.controllers")).ok()
    } else {
        None
    };
    let Some(controllers) = controllers else {
        let message = "this user gets no cgroup, so limits on CPU and memory are not enforced";
        return Warning.finding("cgroups", message, REMEDY);
    };
    let lacks = |name: &&str| !controllers.split_whitespace().any(|own| own == *name);
    match ["memory", "cpu"].into_iter().find(lacks) {
        None => HostFinding::passed("cgroups", "systemd delegates cpu and memory to this user"),
        Some(name) => Warning.finding(
            "cgroups",
            format!(
                "systemd does not delegate {name} to this user, so its limits are not enforced"
            ),
            "set `Delegate=cpu memory pids` for user@.service",
        ),
    }
}
