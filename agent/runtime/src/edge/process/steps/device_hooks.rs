//! Runs the hooks of CDI specs as an OCI runtime runs `createContainer`: in the container's namespaces,
//! after its mounts, and before its root replaces the host's.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::fs::Mode;
use rustix::process::umask;
use serde_json::json;

use crate::edge::kernel::app_armor;
use crate::rootfs::{DeviceHook, MountTree};

const OCI_VERSION: &str = "1.2.0";
const TIMEOUT_DEFAULT_S: u32 = 60;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// `bundle` has the container's root as `root`, and the container cannot write to it.
pub(super) fn run_all(tree: &MountTree, bundle: &Path) -> io::Result<()> {
    if tree.hooks.is_empty() {
        return Ok(());
    }
    umask(Mode::from_raw_mode(0o022));
    // This is still the host's `/proc`.
    let pid = fs::read_link("/proc/self")?
        .to_string_lossy()
        .parse::<u32>()
        .ok();
    let id = bundle.file_name().map(|it| it.to_string_lossy());
    let state = json!({"ociVersion": OCI_VERSION, "id": id, "status": "creating", "pid": pid, "bundle": bundle.to_string_lossy()});
    let config = json!({"ociVersion": OCI_VERSION, "root": {"path": "root"}});
    fs::write(bundle.join("state.json"), state.to_string())?;
    fs::write(bundle.join("config.json"), config.to_string())?;
    if tree.profile_after_hooks.is_some() {
        app_armor::confine_next_exec("unconfined")?;
    }
    for hook in &tree.hooks {
        run(hook, bundle).map_err(|error| {
            io::Error::other(format!(
                "the CDI hook {} failed: {error}",
                hook.path.display()
            ))
        })?;
    }
    tree.profile_after_hooks
        .as_deref()
        .map_or(Ok(()), app_armor::confine_next_exec)
}

fn run(hook: &DeviceHook, bundle: &Path) -> io::Result<()> {
    let log_path = bundle.join("hook.log");
    let log = File::create(&log_path)?;
    let mut command = Command::new(&hook.path);
    if let Some((name, args)) = hook.args.as_deref().and_then(<[_]>::split_first) {
        command.arg0(name).args(args);
    }
    // Neither the container's variables nor its files may influence a program that runs as the host's root.
    let mut child = command
        .env_clear()
        .envs(
            hook.env
                .iter()
                .flatten()
                .filter_map(|it| it.split_once('=')),
        )
        .current_dir(bundle)
        .uid(0)
        .gid(0)
        .stdin(File::open(bundle.join("state.json"))?)
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;
    let timeout = Duration::from_secs(hook.timeout.unwrap_or(TIMEOUT_DEFAULT_S).into());
    let began = Instant::now();
    while began.elapsed() < timeout {
        match child.try_wait()? {
            None => std::thread::sleep(POLL_INTERVAL),
            Some(status) if status.success() => return Ok(()),
            Some(status) => {
                let output = fs::read_to_string(log_path).unwrap_or_default();
                let last = output.lines().next_back().unwrap_or("no output");
                return Err(io::Error::other(format!("{status}: {last:.300}")));
            }
        }
    }
    child.kill()?;
    Err(io::Error::other(format!(
        "it did not end within {timeout:?}"
    )))
}
