//! Mounts NFS exports with the host's `mount`, whose helper negotiates the protocol.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};

use k8s_openapi::api::core::v1::NFSVolumeSource;
use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use tokio::process::Command;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::edge::volume::TOOLS_PATH;

const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);

/// Mounts an export with these options, and read-only if the flag is set. Replaces an earlier attempt's mount.
pub(super) async fn mount(
    source: &NFSVolumeSource,
    (options, is_read_only): (&[String], bool),
    target: &Path,
) -> Result<(), String> {
    unmount(target.to_owned()).await?;
    let export = match source.server.parse::<std::net::Ipv6Addr>() {
        Ok(address) => format!("[{address}]:{}", source.path),
        Err(_) => format!("{}:{}", source.server, source.path),
    };
    // The run repeats a failed attempt itself, and reports its reason.
    let options = ["retry=0"]
        .into_iter()
        .chain(options.iter().map(String::as_str));
    let options = Vec::from_iter(options.chain(is_read_only.then_some("ro"))).join(",");
    let run = async {
        fs::create_dir_all(target)?;
        let mut command = Command::new("mount");
        command
            .args(["-t", "nfs", "-o", &options, "--", &export])
            .arg(target);
        command
            .env("PATH", TOOLS_PATH)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let output = timeout(MOUNT_TIMEOUT, command.output()).await??;
        let text = String::from_utf8_lossy(&output.stderr);
        output
            .status
            .success()
            .then_some(())
            .ok_or_else(|| io::Error::other(Vec::from_iter(text.lines()).join("; ")))
    };
    run.await
        .map_err(|error| format!("cannot mount {export}: {error}"))
}

/// Detaches the mount, so that a server which does not respond cannot block it.
pub(super) async fn unmount(target: PathBuf) -> Result<(), String> {
    let unmount = move || match rustix::mount::unmount(
        &target,
        UnmountFlags::DETACH | UnmountFlags::NOFOLLOW,
    ) {
        Ok(()) | Err(Errno::INVAL | Errno::NOENT) => Ok(()),
        Err(error) => Err(format!("cannot unmount {}: {error}", target.display())),
    };
    spawn_blocking(unmount)
        .await
        .map_err(|error| error.to_string())?
}
