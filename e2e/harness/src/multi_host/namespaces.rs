//! Outer network, mount and PID namespaces for all simulated hosts. They are invisible to the real
//! host and disappear when this process exits, however it exits.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use crate::command::is_installed;
use crate::host::run_tool;
use crate::{TestResult, host};

/// Set in the process that runs inside the namespaces.
const INSIDE_ENV: &str = "STOA_E2E_INSIDE";

/// Command that creates the namespaces. Killing `unshare` kills their init process and thus all
/// others.
const UNSHARE_COMMAND: [&str; 7] = [
    "unshare",
    "--mount",
    "--net",
    "--pid",
    "--fork",
    "--kill-child",
    "--mount-proc",
];

/// Required programs.
const TOOLS: [&str; 5] = ["ip", "mount", "nsenter", "setpriv", "unshare"];

/// Mounts a private `/run` for `ip netns`. The shell stays as PID 1 to reap the supervisors that
/// agents leave behind.
const INIT_SCRIPT: &str = r#"mount -t tmpfs run /run && ip link set lo up && "$@"; exit $?"#;

/// Returns true if this process runs inside the namespaces.
#[must_use]
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE_ENV).is_some()
}

/// Gives this thread, and the threads and processes that it starts, a network with only loopback
/// and private mounts.
pub(crate) fn isolate_thread() -> TestResult<()> {
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)?;
    run_tool("mount --make-rprivate /")?;
    // A copy of another test's mount would keep its disk image in use.
    let mounts = std::fs::read_to_string("/proc/thread-self/mounts")?;
    let images = mounts.lines().filter(|line| line.starts_with("/dev/loop"));
    let is_of_test = |target: &&str| {
        Path::new(target)
            .parent()
            .is_some_and(|it| it.starts_with(std::env::temp_dir()))
    };
    for target in images
        .filter_map(|line| line.split(' ').nth(1))
        .filter(is_of_test)
    {
        let _is_gone = run_tool(&format!("umount -l {target}"));
    }
    run_tool("mount -t tmpfs run /run")?;
    run_tool("ip link set lo up").map(drop)
}

/// Returns why hosts cannot be simulated here, or `None` if they can.
#[must_use]
pub fn unavailable_reason() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("network namespaces need root".to_owned());
    }
    if let Some(tool) = TOOLS.into_iter().find(|tool| !is_installed(tool)) {
        return Some(format!("`{tool}` is not installed"));
    }
    let links = "ip link add trial0 type bridge && ip link add trial1 type veth peer name trial2";
    let tried = command().args(["sh", "-c", links]).output();
    match tried {
        Ok(output) if output.status.success() => None,
        Ok(output) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let stderr = stderr.lines().next_back().unwrap_or("no error message");
            Some(format!("cannot create namespaces with bridges: {stderr}"))
        }
        Err(e) => Some(format!("setpriv: {e}")),
    }
}

/// Runs `stoa-e2e` with these arguments in new namespaces. Returns its exit code, or `None` if it
/// was killed by a signal.
///
/// # Errors
/// Fails if it cannot be started.
pub fn enter(args: &[OsString]) -> TestResult<Option<i32>> {
    run_inside(&host::e2e_binary()?, args)
}

/// Like [`enter`], for another program.
///
/// # Errors
/// Fails if it cannot be started.
pub fn run_inside(program: &Path, args: &[OsString]) -> TestResult<Option<i32>> {
    let status = command()
        .args(["sh", "-c", INIT_SCRIPT, "sh"])
        .arg(program)
        .args(args)
        .env(INSIDE_ENV, "1")
        .status()?;
    Ok(status.code())
}

/// Returns a command that runs in new namespaces and is killed if this process dies.
fn command() -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).args(UNSHARE_COMMAND);
    command
}
