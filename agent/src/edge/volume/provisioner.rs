//! Creates and updates the volumes of a run on disk.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use k8s_openapi::api::core::v1::EmptyDirVolumeSource;
use manifests::kinds::Volume;
use tracing::info;

use super::empty_dir::{EmptyDirOwner, EmptyDirProvisioner};
use super::volume_dirs::{VolumeDirs, create_dir};
use super::{atomic_writer, empty_dir, host_path};
use crate::edge::files::data_dir::AgentDataDir;
use crate::task::RunId;
use crate::task::container_spec::RunContainers;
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
    empty_dirs: EmptyDirProvisioner,
    /// Held while a volume's files are updated. A concurrent update would delete the new files as
    /// stale.
    writing: Mutex<()>,
}

impl MeasuredVolume {
    /// Returns an eviction message if the volume exceeds its size limit.
    pub(super) fn limit_violation(&self) -> Option<String> {
        let Self {
            volume, bytes_max, ..
        } = self;
        let bytes = empty_dir::size(&self.path, *bytes_max);
        (bytes > *bytes_max)
            .then(|| format!("the volume \"{volume}\" exceeds its sizeLimit of {bytes_max} bytes"))
    }
}

type ProvisionedVolumes = (BTreeMap<String, PathBuf>, Vec<MeasuredVolume>);

impl VolumeProvisioner {
    pub(super) fn new(home: Arc<AgentDataDir>) -> Self {
        Self {
            dirs: VolumeDirs::new(home),
            empty_dirs: EmptyDirProvisioner::default(),
            writing: Mutex::new(()),
        }
    }

    /// Creates all volumes of a run.
    pub(super) fn make(
        &self,
        id: &RunId,
        pod: &RunContainers,
        files: &BTreeMap<String, VolumeFiles>,
        memory_bytes: Option<u64>,
    ) -> Result<ProvisionedVolumes, String> {
        let (mut volumes, mut watched) = (BTreeMap::new(), Vec::new());
        let whose = EmptyDirOwner {
            group: group(pod),
            memory_bytes,
        };
        for volume in &pod.volumes {
            let name = &volume.name;
            let wrong = |text: String| format!("the volume \"{name}\": {text}");
            let place = if let Some(files) = files.get(name) {
                self.write(id, volume, files, whose.group)
            } else if let Some(source) = &volume.host_path {
                host_path::find(source)
            } else {
                let wanted = volume.empty_dir.clone().unwrap_or_default();
                let made = self.empty(id, name, &wanted, whose);
                made.map(|(place, bytes_max)| {
                    watched.extend(bytes_max.map(|bytes_max| MeasuredVolume {
                        volume: name.clone(),
                        path: place.clone(),
                        bytes_max,
                    }));
                    place
                })
            };
            volumes.insert(name.clone(), place.map_err(wrong)?);
        }
        Ok((volumes, watched))
    }

    fn write(
        &self,
        id: &RunId,
        volume: &Volume,
        files: &VolumeFiles,
        group: Option<u32>,
    ) -> Result<PathBuf, String> {
        let name = validate_name(&volume.name)?;
        let _one_at_a_time = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let top = if volume::is_secret(volume) {
            self.dirs.in_memory(id)
        } else {
            self.dirs.on_disk(id)
        };
        let written = top.and_then(|top| {
            let place = top.join(name);
            create_dir(&place, VOLUME_DIR_MODE)?;
            atomic_writer::write_files(&place, files, group).map(|()| place)
        });
        written.map_err(|error| format!("cannot write its files: {error}"))
    }

    fn empty(
        &self,
        id: &RunId,
        name: &str,
        wanted: &EmptyDirVolumeSource,
        whose: EmptyDirOwner,
    ) -> Result<(PathBuf, Option<u64>), String> {
        let top = self.dirs.on_disk(id).map_err(|error| error.to_string())?;
        let place = top.join(validate_name(name)?);
        let bytes_max = self.empty_dirs.make(&place, wanted, whose)?;
        Ok((place, bytes_max))
    }

    /// Updates a run's projected files. A volume whose source is now missing is left unchanged.
    pub(super) fn update(
        &self,
        id: &RunId,
        pod: &RunContainers,
        known: &ConfigSources,
    ) -> Result<(), String> {
        for volume in pod
            .volumes
            .iter()
            .filter(|volume| volume::is_generated(volume))
        {
            match volume::files(volume, pod, known) {
                Ok(files) => _ = self.write(id, volume, &files, group(pod))?,
                Err(VolumeConfigError::Missing(text) | VolumeConfigError::Invalid(text)) => {
                    let name = &volume.name;
                    info!(run = %id, "the volume \"{name}\" is not updated; unavailable: {text}");
                }
            }
        }
        Ok(())
    }

    /// Returns a recovered run's emptyDir volumes whose size must be measured.
    pub(super) fn watched(&self, id: &RunId, pod: &RunContainers) -> Vec<MeasuredVolume> {
        let top = self.dirs.disk(id);
        let found = pod.volumes.iter().filter_map(|volume| {
            let path = top.join(validate_name(&volume.name).ok()?);
            let bytes_max = empty_dir::watched(&path, volume.empty_dir.as_ref()?)?;
            Some(MeasuredVolume {
                volume: volume.name.clone(),
                path,
                bytes_max,
            })
        });
        found.collect()
    }
}

fn group(pod: &RunContainers) -> Option<u32> {
    pod.security
        .fs_group
        .and_then(|group| u32::try_from(group).ok())
        .or(pod.volume_group)
}

/// Checks that a name is a single path component that cannot collide with the agent's own files.
fn validate_name(name: &str) -> Result<&str, String> {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
    if !name.is_empty() && name.bytes().all(is_plain) {
        return Ok(name);
    }
    Err("its name may only contain letters, digits and dashes".to_owned())
}
