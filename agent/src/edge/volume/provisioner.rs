//! Creates and updates the volumes of a run on disk.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use k8s_openapi::api::core::v1::EmptyDirVolumeSource;
use stoa_manifests::kinds::Volume;
use stoa_runtime::RunId;
use stoa_runtime::container_spec::{RunContainers, SHM_VOLUME};
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::kernel::overlay;
use tracing::info;

use super::empty_dir::{EmptyDirOwner, EmptyDirProvisioner};
use super::pod_dirs::KubeletPodDirs;
use super::volume_dirs::{VolumeDirs, create_dir, unmount_below};
use super::{atomic_writer, empty_dir, host_path, sandbox_path};
use crate::edge::kubelet_dirs;
use crate::volume::{self, ConfigSources, VolumeConfigError, VolumeFiles};

/// Mode of the directory of a volume with projected files.
const VOLUME_DIR_MODE: u32 = 0o755;

/// An emptyDir whose size limit the agent enforces by measuring it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MeasuredVolume {
    pub(super) volume: String,
    pub(super) path: PathBuf,
    pub(super) bytes_max: u64,
}

/// Creates and updates volumes on disk.
pub(super) struct VolumeProvisioner {
    pub(super) dirs: VolumeDirs,
    pub(super) pod_dirs: KubeletPodDirs,
    data_dir: Arc<AgentDataDir>,
    empty_dirs: EmptyDirProvisioner,
    /// Held while a volume's files are updated. Without this lock, a concurrent update would treat
    /// the new files as stale and delete them.
    write_lock: Mutex<()>,
}

impl MeasuredVolume {
    /// Returns an eviction message if the volume exceeds its size limit.
    pub(super) fn limit_violation(&self) -> Option<String> {
        let Self {
            volume, bytes_max, ..
        } = self;
        let bytes = empty_dir::disk_usage(&self.path, *bytes_max);
        (bytes > *bytes_max)
            .then(|| format!("the volume \"{volume}\" exceeds its sizeLimit of {bytes_max} bytes"))
    }
}

type ProvisionedVolumes = (BTreeMap<String, PathBuf>, Vec<MeasuredVolume>);

impl VolumeProvisioner {
    pub(super) fn new(data_dir: Arc<AgentDataDir>) -> Self {
        Self {
            dirs: VolumeDirs::new(Arc::clone(&data_dir)),
            pod_dirs: KubeletPodDirs::new(Arc::clone(&data_dir)),
            data_dir,
            empty_dirs: EmptyDirProvisioner::default(),
            write_lock: Mutex::new(()),
        }
    }

    /// Creates the volumes that belong to a run.
    pub(super) fn provision(
        &self,
        id: &RunId,
        pod: &RunContainers,
        files: &BTreeMap<String, VolumeFiles>,
        memory_bytes: Option<u64>,
    ) -> Result<ProvisionedVolumes, String> {
        let mut volumes = BTreeMap::new();
        let mut measured = Vec::new();
        let owner = EmptyDirOwner {
            group: volume_gid(pod),
            memory_bytes,
        };
        let is_own = |volume: &&Volume| {
            volume.persistent.is_none() && volume.image.is_none() && !pod.is_csi(volume)
        };
        for volume in pod.volumes.iter().filter(is_own) {
            let name = &volume.name;
            let wrong = |text: String| format!("the volume \"{name}\": {text}");
            let path = if let Some(files) = files.get(name) {
                self.write_projected(id, volume, files, owner.group)
            } else if let Some(source) = &volume.host_path {
                let mut source = source.clone();
                if pod.creates_host_paths && !Path::new(&source.path).exists() {
                    source.type_ = Some("DirectoryOrCreate".to_owned());
                }
                let takes_group =
                    pod.local_claims.contains(name) && volume.persistent_read_only() == Some(false);
                let group = if takes_group && pod.security.fs_group.is_some() {
                    owner.group
                } else {
                    None
                };
                kubelet_dirs::prepare_for_mount(&self.data_dir, Path::new(&source.path))
                    .and_then(|()| host_path::resolve_local(&source, group))
            } else if let Some(source) = &volume.sandbox {
                if source.parent {
                    continue;
                }
                sandbox_path::provision(&self.data_dir, id, source)
            } else {
                let source = volume.empty_dir.clone().unwrap_or_default();
                let created = self.create_empty_dir(id, name, &source, owner);
                created.map(|(path, bytes_max)| {
                    measured.extend(bytes_max.map(|bytes_max| MeasuredVolume {
                        volume: name.clone(),
                        path: path.clone(),
                        bytes_max,
                    }));
                    path
                })
            };
            volumes.insert(name.clone(), path.map_err(wrong)?);
        }
        Ok((volumes, measured))
    }

    fn write_projected(
        &self,
        id: &RunId,
        volume: &Volume,
        files: &VolumeFiles,
        group: Option<u32>,
    ) -> Result<PathBuf, String> {
        let name = validate_name(&volume.name)?;
        let _guard = self
            .write_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let root = if volume::is_secret(volume) {
            self.dirs.ensure_tmpfs_dir(id)
        } else {
            self.dirs.ensure_disk_dir(id)
        };
        let written = root.and_then(|root| {
            let path = root.join(name);
            create_dir(&path, VOLUME_DIR_MODE)?;
            atomic_writer::write_files(&path, files, group).map(|()| path)
        });
        written.map_err(|error| format!("cannot write its files: {error}"))
    }

    /// Mounts the layers of an image as a volume of a run, and returns its path. Idempotent.
    pub(super) fn mount_image(
        &self,
        id: &RunId,
        name: &str,
        layers: &[PathBuf],
    ) -> Result<PathBuf, String> {
        let name = validate_name(name)?;
        let mounted = self.dirs.ensure_disk_dir(id).and_then(|root| {
            let path = root.join(name);
            create_dir(&path, VOLUME_DIR_MODE)?;
            unmount_below(&path)?;
            overlay::mount_read_only(layers, &path).map(|()| path)
        });
        mounted.map_err(|error| format!("the volume \"{name}\": {error}"))
    }

    fn create_empty_dir(
        &self,
        id: &RunId,
        name: &str,
        source: &EmptyDirVolumeSource,
        owner: EmptyDirOwner,
    ) -> Result<(PathBuf, Option<u64>), String> {
        let root = self
            .dirs
            .ensure_disk_dir(id)
            .map_err(|error| error.to_string())?;
        let path = root.join(validate_name(name)?);
        let bytes_max = self.empty_dirs.create(&path, source, owner)?;
        if name == SHM_VOLUME {
            let sticky = fs::set_permissions(&path, Permissions::from_mode(0o1777));
            sticky.map_err(|error| error.to_string())?;
        }
        Ok((path, bytes_max))
    }

    /// Updates a run's projected files. A volume whose source is now missing is left unchanged.
    pub(super) fn update(
        &self,
        id: &RunId,
        pod: &RunContainers,
        sources: &ConfigSources,
    ) -> Result<(), String> {
        for volume in pod
            .volumes
            .iter()
            .filter(|volume| volume::is_generated(volume))
        {
            match volume::files(volume, pod, sources) {
                Ok(files) => _ = self.write_projected(id, volume, &files, volume_gid(pod))?,
                Err(VolumeConfigError::Missing(text) | VolumeConfigError::Invalid(text)) => {
                    let name = &volume.name;
                    info!(run = %id, "the volume \"{name}\" is not updated; unavailable: {text}");
                }
            }
        }
        Ok(())
    }

    /// Returns a recovered run's emptyDir volumes whose size must be measured.
    pub(super) fn measured_volumes(&self, id: &RunId, pod: &RunContainers) -> Vec<MeasuredVolume> {
        let root = self.dirs.disk_dir(id);
        let found = pod.volumes.iter().filter_map(|volume| {
            let path = root.join(validate_name(&volume.name).ok()?);
            let bytes_max = empty_dir::measured_limit(&path, volume.empty_dir.as_ref()?)?;
            Some(MeasuredVolume {
                volume: volume.name.clone(),
                path,
                bytes_max,
            })
        });
        found.collect()
    }
}

pub(super) fn volume_gid(pod: &RunContainers) -> Option<u32> {
    pod.security
        .fs_group
        .and_then(|group| u32::try_from(group).ok())
        .or(pod.volume_group)
}

/// Checks that a volume name is a single path component and cannot collide with the agent's own
/// files.
fn validate_name(name: &str) -> Result<&str, String> {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
    if !name.is_empty() && name.bytes().all(is_plain) {
        return Ok(name);
    }
    Err("its name may only contain letters, digits and dashes".to_owned())
}
