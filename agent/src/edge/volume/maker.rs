//! Brings the volumes of a run to the disk.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use k8s_openapi::api::core::v1::EmptyDirVolumeSource;
use manifests::kinds::Volume;
use tracing::info;

use super::places::{Places, folder};
use super::scratch::{For, Scratch};
use super::{host, scratch, swap};
use crate::edge::files::home::Home;
use crate::task::RunId;
use crate::task::pod::Pod;
use crate::volume::{self, Files, Known, Problem};

/// Permissions of volumes made of files.
const FOLDER: u32 = 0o755;

/// A folder whose size the agent has to watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Watched {
    pub(super) volume: String,
    pub(super) place: PathBuf,
    pub(super) bytes_max: u64,
}

/// Brings volumes to the disk.
pub(super) struct Maker {
    pub(super) places: Places,
    scratch: Scratch,
    /// Held while files of a volume change. A second change at the same time would take those of the first for old ones.
    writing: Mutex<()>,
}

impl Watched {
    /// What is wrong with its size, if anything is.
    pub(super) fn complaint(&self) -> Option<String> {
        let Self {
            volume, bytes_max, ..
        } = self;
        let bytes = scratch::size(&self.place, *bytes_max);
        (bytes > *bytes_max).then(|| {
            format!("the volume \"{volume}\" holds too much: its sizeLimit is {bytes_max} bytes")
        })
    }
}

type Made = (BTreeMap<String, PathBuf>, Vec<Watched>);

impl Maker {
    pub(super) fn new(home: Arc<Home>) -> Self {
        Self {
            places: Places::new(home),
            scratch: Scratch::default(),
            writing: Mutex::new(()),
        }
    }

    /// Makes every volume of a run.
    pub(super) fn make(
        &self,
        id: &RunId,
        pod: &Pod,
        files: &BTreeMap<String, Files>,
        memory_bytes: Option<u64>,
    ) -> Result<Made, String> {
        let (mut volumes, mut watched) = (BTreeMap::new(), Vec::new());
        let whose = For {
            group: group(pod),
            memory_bytes,
        };
        for volume in &pod.volumes {
            let name = &volume.name;
            let wrong = |text: String| format!("the volume \"{name}\": {text}");
            let place = if let Some(files) = files.get(name) {
                self.write(id, volume, files, whose.group)
            } else if let Some(source) = &volume.host_path {
                host::find(source)
            } else {
                let wanted = volume.empty_dir.clone().unwrap_or_default();
                let made = self.empty(id, name, &wanted, whose);
                made.map(|(place, bytes_max)| {
                    watched.extend(bytes_max.map(|bytes_max| Watched {
                        volume: name.clone(),
                        place: place.clone(),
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
        files: &Files,
        group: Option<u32>,
    ) -> Result<PathBuf, String> {
        let name = plain(&volume.name)?;
        let _one_at_a_time = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let top = if volume::is_secret(volume) {
            self.places.in_memory(id)
        } else {
            self.places.on_disk(id)
        };
        let written = top.and_then(|top| {
            let place = top.join(name);
            folder(&place, FOLDER)?;
            swap::swap(&place, files, group).map(|()| place)
        });
        written.map_err(|error| format!("cannot write its files: {error}"))
    }

    fn empty(
        &self,
        id: &RunId,
        name: &str,
        wanted: &EmptyDirVolumeSource,
        whose: For,
    ) -> Result<(PathBuf, Option<u64>), String> {
        let top = self.places.on_disk(id).map_err(|error| error.to_string())?;
        let place = top.join(plain(name)?);
        let bytes_max = self.scratch.make(&place, wanted, whose)?;
        Ok((place, bytes_max))
    }

    /// Brings the files of a run up to date. Those of which something is missing now stay as they are.
    pub(super) fn update(&self, id: &RunId, pod: &Pod, known: &Known) -> Result<(), String> {
        for volume in pod.volumes.iter().filter(|volume| volume::is_made(volume)) {
            match volume::files(volume, pod, known) {
                Ok(files) => _ = self.write(id, volume, &files, group(pod))?,
                Err(Problem::Missing(text) | Problem::Wrong(text)) => {
                    let name = &volume.name;
                    info!(run = %id, "the volume \"{name}\" stays as it is, without {text}");
                }
            }
        }
        Ok(())
    }

    /// Folders of a run that the last agent has made, and whose size is to be watched.
    pub(super) fn watched(&self, id: &RunId, pod: &Pod) -> Vec<Watched> {
        let top = self.places.disk(id);
        let found = pod.volumes.iter().filter_map(|volume| {
            let place = top.join(plain(&volume.name).ok()?);
            let bytes_max = scratch::watched(&place, volume.empty_dir.as_ref()?)?;
            Some(Watched {
                volume: volume.name.clone(),
                place,
                bytes_max,
            })
        });
        found.collect()
    }
}

fn group(pod: &Pod) -> Option<u32> {
    pod.security
        .fs_group
        .and_then(|group| u32::try_from(group).ok())
        .or(pod.volume_group)
}

/// A name that is one folder, and none of the agent's own.
fn plain(name: &str) -> Result<&str, String> {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
    if !name.is_empty() && name.bytes().all(is_plain) {
        return Ok(name);
    }
    Err("its name may have letters, digits and dashes only".to_owned())
}
