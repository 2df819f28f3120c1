//! Mounts NFS exports and local disks with the host's `mount`, whose helpers know the file systems.

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;
use std::{fs, io};

use k8s_openapi::api::core::v1::{LocalVolumeSource, NFSVolumeSource, PersistentVolumeSpec};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use stoa_manifests::storage::is_block_volume;
use tokio::process::Command;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::edge::volume::{TOOLS_PATH, fs_group};

const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
const FORMAT_TIMEOUT: Duration = Duration::from_secs(600);

/// The exit code of `blkid` for a device without any signature.
const BLKID_FOUND_NOTHING: i32 = 2;

/// A file system that the agent mounts without a plugin.
pub(super) enum HostMount<'a> {
    Export(&'a NFSVolumeSource),
    Disk(&'a LocalVolumeSource),
}

impl<'a> HostMount<'a> {
    pub(super) fn of(volume: &'a PersistentVolumeSpec) -> Option<Self> {
        let is_disk = |local: &&LocalVolumeSource| {
            let found = fs::metadata(&local.path);
            !is_block_volume(volume) && found.is_ok_and(|it| it.file_type().is_block_device())
        };
        let disk = volume.local.as_ref().filter(is_disk).map(Self::Disk);
        disk.or(volume.nfs.as_ref().map(Self::Export))
    }

    /// Mounts it with these options, and read-only if the flag is set. Replaces an earlier attempt's
    /// mount. Only the files of a disk are given to `group`.
    pub(super) async fn mount(
        &self,
        (options, is_read_only): (&[String], bool),
        group: Option<u32>,
        target: &Path,
    ) -> Result<(), String> {
        unmount(target.to_owned()).await?;
        let (source, type_, first_option) = match self {
            // The run repeats a failed attempt itself, and reports its reason.
            Self::Export(nfs) => (export_name(nfs), "nfs", "retry=0"),
            Self::Disk(disk) => (
                disk.path.clone(),
                disk.fs_type.as_deref().unwrap_or("auto"),
                "nodev",
            ),
        };
        let options = [first_option]
            .into_iter()
            .chain(options.iter().map(String::as_str));
        let options = Vec::from_iter(options.chain(is_read_only.then_some("ro"))).join(",");
        let run = async {
            if !is_read_only && let Self::Disk(disk) = self {
                format_if_blank(disk).await?;
            }
            fs::create_dir_all(target)?;
            let arguments = ["-t", type_, "-o", &options, "--", &source];
            check(
                &run_tool(
                    Command::new("mount").args(arguments).arg(target),
                    MOUNT_TIMEOUT,
                )
                .await?,
            )?;
            if let Self::Disk(_) = self
                && let Some(group) = group
            {
                let target = target.to_owned();
                spawn_blocking(move || fs_group::apply(&target, group)).await??;
            }
            io::Result::Ok(())
        };
        run.await
            .map_err(|error| format!("cannot mount {source}: {error}"))
    }
}

fn export_name(source: &NFSVolumeSource) -> String {
    match source.server.parse::<std::net::Ipv6Addr>() {
        Ok(address) => format!("[{address}]:{}", source.path),
        Err(_) => format!("{}:{}", source.server, source.path),
    }
}

/// Leaves a disk alone if it has any signature, also that of a partition table or a RAID member.
async fn format_if_blank(disk: &LocalVolumeSource) -> io::Result<()> {
    // `blkid` has the same exit code for a device that it cannot read.
    io::Read::read_exact(&mut fs::File::open(&disk.path)?, &mut [0])?;
    let probed = run_tool(
        Command::new("blkid").args(["-p", &disk.path]),
        MOUNT_TIMEOUT,
    )
    .await?;
    if probed.status.code() != Some(BLKID_FOUND_NOTHING) || !probed.stderr.is_empty() {
        return check(&probed);
    }
    let program = format!("mkfs.{}", disk.fs_type.as_deref().unwrap_or("ext4"));
    check(&run_tool(Command::new(program).arg(&disk.path), FORMAT_TIMEOUT).await?)
}

async fn run_tool(command: &mut Command, limit: Duration) -> io::Result<Output> {
    command
        .env("PATH", TOOLS_PATH)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = async { timeout(limit, command.output()).await? }.await;
    let program = command.as_std().get_program().display();
    output.map_err(|error| io::Error::other(format!("cannot run {program}: {error}")))
}

fn check(output: &Output) -> io::Result<()> {
    let text = String::from_utf8_lossy(&output.stderr);
    let error = || io::Error::other(Vec::from_iter(text.lines()).join("; "));
    output.status.success().then_some(()).ok_or_else(error)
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
