//! The kubelet's directories, whose paths the manifests of plugins and log collectors name. An agent starts
//! to use one when a task mounts it, and never on a host that has a kubelet.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use rustix::io::Errno;
use rustix::mount::{
    MountPropagationFlags, UnmountFlags, mount_bind_recursive, mount_change, unmount,
};
use sha2::{Digest, Sha256};
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::kernel::host;

use crate::volume::{is_shared, mounts_of_device};

pub(crate) const KUBELET_DIR: &str = "/var/lib/kubelet";

/// In that directory: a symlink to the data directory of the agent that uses it.
const OWNER_LINK: &str = "stoa-agent";

/// Files of which every kubelet has at least one.
const KUBELET_FILES: [&str; 4] = ["config.yaml", "cpu_manager_state", "kubeconfig", "pki"];

/// The directories in which plugins create their sockets.
const PLUGIN_DIRS: [&str; 3] = ["device-plugins", "plugins", "plugins_registry"];

pub(crate) const POD_LOGS_DIR: &str = "/var/log/pods";

pub(crate) const CONTAINER_LOGS_DIR: &str = "/var/log/containers";

/// Starts to use the directory that a `hostPath` volume needs, if any.
///
/// # Errors
/// The volume is for a plugin's socket, and a kubelet or another agent would take that plugin.
pub(crate) fn prepare_for_mount(data_dir: &AgentDataDir, path: &Path) -> Result<(), String> {
    if [POD_LOGS_DIR, CONTAINER_LOGS_DIR, "/var/log"]
        .map(Path::new)
        .contains(&path)
    {
        enable_pod_logs(data_dir);
    }
    let Ok(below) = path.strip_prefix(KUBELET_DIR) else {
        return Ok(());
    };
    let is_for_plugin = PLUGIN_DIRS.iter().any(|dir| below.starts_with(dir));
    match take(Path::new(KUBELET_DIR), data_dir.root()).and_then(|()| ensure_shared()) {
        Err(error) if is_for_plugin => Err(format!("this agent cannot use {KUBELET_DIR}: {error}")),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Makes the agent write the logs of its Pods to `/var/log` from now on, also after a restart.
pub(crate) fn enable_pod_logs(data_dir: &AgentDataDir) {
    let create = || {
        check_no_kubelet(Path::new(KUBELET_DIR))?;
        for dir in [POD_LOGS_DIR, CONTAINER_LOGS_DIR] {
            DirBuilder::new().recursive(true).mode(0o750).create(dir)?;
        }
        fs::create_dir_all(pod_log_records(data_dir))
    };
    if let Err(error) = create() {
        tracing::warn!(%error, "cannot write the logs of Pods to {POD_LOGS_DIR}");
    }
}

/// Returns the directory that records how far each log is written. It exists once that is enabled.
pub(crate) fn pod_log_records(data_dir: &AgentDataDir) -> PathBuf {
    data_dir.root().join("pod-logs")
}

/// Returns the directory of the registrars' sockets, if it is this agent's.
pub(crate) fn plugin_registry(data_dir: &AgentDataDir) -> Option<PathBuf> {
    own_dir(data_dir, "plugins_registry")
}

/// Returns the directory of the device plugins' sockets, if it is this agent's.
pub(crate) fn device_plugins(data_dir: &AgentDataDir) -> Option<PathBuf> {
    own_dir(data_dir, "device-plugins")
}

/// Returns the directory into which Pods copy seccomp profiles, if it is this agent's.
pub(crate) fn seccomp_profiles(data_dir: &AgentDataDir) -> Option<PathBuf> {
    own_dir(data_dir, "seccomp")
}

/// Returns the directory of the Pods' volumes, if it is this agent's and the agent may mount.
pub(crate) fn pods(data_dir: &AgentDataDir) -> Option<PathBuf> {
    let dir = own_dir(data_dir, "pods")?;
    if !host::features().mounts {
        return None;
    }
    Some(dir)
}

fn own_dir(data_dir: &AgentDataDir, name: &str) -> Option<PathBuf> {
    let dir = Path::new(KUBELET_DIR);
    let is_own = is_owner(dir, data_dir.root()) && check_no_kubelet(dir).is_ok();
    is_own.then(|| dir.join(name))
}

/// Returns where a volume is staged. Some drivers parse this path and the next.
pub(crate) fn staging_path(driver: &str, handle: &str) -> PathBuf {
    let volume = base16ct::lower::encode_string(&Sha256::digest(handle));
    format!("{KUBELET_DIR}/plugins/kubernetes.io/csi/{driver}/{volume}/globalmount").into()
}

/// Returns where a volume is published for a Pod.
pub(crate) fn target_path(pod_uid: &str, volume: &str) -> PathBuf {
    format!("{KUBELET_DIR}/pods/{pod_uid}/volumes/kubernetes.io~csi/{volume}/mount").into()
}

/// Returns where a block volume is published for a Pod.
pub(crate) fn device_path(pod_uid: &str, volume: &str) -> PathBuf {
    format!("{KUBELET_DIR}/plugins/kubernetes.io/csi/volumeDevices/publish/{volume}/{pod_uid}")
        .into()
}

/// Removes an empty directory or file, and in the kubelet's directory those that were created for it.
pub(crate) fn remove_mount_point(path: &Path) -> io::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_symlink() || (!found.is_dir() && found.len() == 0) => {
            fs::remove_file(path)
        }
        Ok(_) | Err(_) => fs::remove_dir(path),
    };
    let is_created = |dir: &&Path| {
        dir.strip_prefix(KUBELET_DIR)
            .is_ok_and(|below| below.components().count() > 1)
    };
    let _not_empty = path
        .ancestors()
        .skip(1)
        .take_while(is_created)
        .try_for_each(fs::remove_dir);
    removed
}

fn check_no_kubelet(dir: &Path) -> io::Result<()> {
    match KUBELET_FILES
        .map(|name| dir.join(name))
        .into_iter()
        .find(|file| file.exists())
    {
        Some(file) => Err(io::Error::other(format!(
            "this host has a kubelet, as {} shows",
            file.display()
        ))),
        None => Ok(()),
    }
}

fn is_owner(dir: &Path, data_dir: &Path) -> bool {
    fs::canonicalize(dir.join(OWNER_LINK))
        .is_ok_and(|owner| fs::canonicalize(data_dir).is_ok_and(|own| own == owner))
}

/// Takes the directory, unless a kubelet has it, or an agent whose data directory still exists.
fn take(dir: &Path, data_dir: &Path) -> io::Result<()> {
    check_no_kubelet(dir)?;
    let link = dir.join(OWNER_LINK);
    if link.is_symlink() && !link.exists() {
        fs::remove_file(&link)?;
    }
    fs::create_dir_all(dir)?;
    match symlink(fs::canonicalize(data_dir)?, &link) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        Err(_) if !is_owner(dir, data_dir) => {
            let other = fs::read_link(&link)?;
            return Err(io::Error::other(format!(
                "the agent in {} uses it",
                other.display()
            )));
        }
        Ok(()) | Err(_) => {}
    }
    PLUGIN_DIRS
        .into_iter()
        .chain(["pods"])
        .try_for_each(|name| fs::create_dir_all(dir.join(name)))
}

/// Lets the mounts that a plugin makes in its container reach the host, and the agent's reach it.
pub(crate) fn ensure_shared() -> io::Result<()> {
    // A second bind mount would hide the mounts in the first.
    static SHARING: Mutex<()> = Mutex::new(());
    let _guard = SHARING.lock();
    let dir = Path::new(KUBELET_DIR);
    if !is_shared(&fs::read("/proc/self/mountinfo")?, &fs::canonicalize(dir)?) {
        mount_bind_recursive(dir, dir)?;
        mount_change(
            dir,
            MountPropagationFlags::SHARED | MountPropagationFlags::REC,
        )?;
    }
    Ok(())
}

/// Removes the mounts of an image's file system, which would prevent its repair.
pub(crate) fn unmount_device(device: u64) -> io::Result<()> {
    let Ok(pods) = fs::canonicalize(Path::new(KUBELET_DIR).join("pods")) else {
        return Ok(());
    };
    let number = format!(
        "{}:{}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    );
    for point in mounts_of_device(&fs::read("/proc/self/mountinfo")?, &number, &pods) {
        unbind(&point)?;
        // This detaches the copies of the mount in other mount namespaces.
        let _removed_with_the_pod = fs::remove_dir(point);
    }
    Ok(())
}

pub(crate) fn unbind(target: &Path) -> io::Result<()> {
    match unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        Ok(()) | Err(Errno::INVAL | Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_is_taken_from_neither_an_agent_nor_a_kubelet() {
        let [dir, first, second] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let refusal = |agent: &Path| take(dir.path(), agent).err().map(|error| error.to_string());
        assert_eq!([first.path(); 2].map(refusal), [None, None]);
        assert!(refusal(second.path()).unwrap().contains("uses it"));
        drop(first);
        assert_eq!(refusal(second.path()), None);
        fs::write(dir.path().join("config.yaml"), "").unwrap();
        assert!(refusal(second.path()).unwrap().contains("has a kubelet"));
    }
}
