//! Copies the logs of Pods to `/var/log/pods` in the format of the CRI, with the kubelet's names, for log
//! collectors. A record of each container's position lets the copy continue after a restart of the agent.
//!
//! A pilot is copied as a Pod whose container starts once.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use serde::{Deserialize, Serialize};
use stoa_manifests::codec;
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::journal::output_path;
use stoa_runtime::edge::files::output::instances::{LogInstance, LogInstances};
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::files::segments::{LogPosition, LogSegments};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::merge::LogMerger;
use super::pending::StreamReader;
use super::pilot_log::PilotLog;
use super::{CHUNK_BYTES, LogReadOptions};
use crate::edge::kubelet_dirs::{
    CONTAINER_LOGS_DIR, POD_LOGS_DIR, enable_pod_logs, pod_log_records,
};
use crate::lifecycle::status::container_id;

const INTERVAL: Duration = Duration::from_millis(500);

/// The most that is copied for one container in an interval, so that collectors can follow the rotation.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The size at which a file is rotated, and the number of files of one instance. They are the kubelet's.
const FILE_BYTES_MAX: u64 = 10 << 20;
const FILES_MAX: usize = 5;

/// The suffix of the record of a container.
const RECORD_EXTENSION: &str = "json";

/// The state of the copy. All methods block.
struct PodLogExporter {
    data_dir: Arc<AgentDataDir>,
    pods_dir: PathBuf,
    links_dir: PathBuf,
    /// It is `None` for a run that is no Pod and no pilot.
    runs: BTreeMap<RunId, Option<ExportedPod>>,
}

struct ExportedPod {
    namespace: String,
    name: String,
    uid: String,
    containers: BTreeMap<String, ExportProgress>,
    /// The run has ended, and all its output is copied.
    is_complete: bool,
}

/// How far a container's log is copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct ExportProgress {
    instance: u32,
    /// In stdout and stderr. `None` until the instance has a file.
    positions: Option<[LogPosition; 2]>,
    /// Whether the last line of each stream is incomplete.
    in_line: [bool; 2],
}

/// Runs forever, and copies nothing until that is enabled.
pub(crate) async fn run(data_dir: Arc<AgentDataDir>, is_enabled: bool) {
    if is_enabled {
        enable_pod_logs(&data_dir);
    }
    let mut exporter = PodLogExporter {
        data_dir,
        pods_dir: POD_LOGS_DIR.into(),
        links_dir: CONTAINER_LOGS_DIR.into(),
        runs: BTreeMap::new(),
    };
    let mut last_problem = String::new();
    loop {
        sleep(INTERVAL).await;
        if !pod_log_records(&exporter.data_dir).exists() {
            continue;
        }
        let Ok((result, used)) = spawn_blocking(move || (exporter.export_all(), exporter)).await
        else {
            return;
        };
        exporter = used;
        let problem = result
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default();
        if !problem.is_empty() && problem != last_problem {
            tracing::warn!("cannot write a Pod's log to {POD_LOGS_DIR}: {problem}; will retry");
        }
        last_problem = problem;
    }
}

impl ExportedPod {
    fn dir_name(&self) -> String {
        format!("{}_{}_{}", self.namespace, self.name, self.uid)
    }
}

impl PodLogExporter {
    fn export_all(&mut self) -> io::Result<()> {
        let mut known = std::mem::take(&mut self.runs);
        let mut result = Ok(());
        let mut has_changed = known.is_empty();
        for entry in fs::read_dir(self.data_dir.root().join("tasks"))?.flatten() {
            let Some(id) = entry
                .file_name()
                .to_str()
                .and_then(|name| name.parse::<RunId>().ok())
            else {
                continue;
            };
            let Some(mut pod) = known.remove(&id).or_else(|| self.read_pod(&id)) else {
                continue;
            };
            if let Some(pod) = pod.as_mut().filter(|pod| !pod.is_complete) {
                result = result.and(self.export_pod(&id, pod));
            }
            self.runs.insert(id, pod);
        }
        has_changed |= known.values().any(Option::is_some);
        result.and(if has_changed {
            self.remove_others()
        } else {
            Ok(())
        })
    }

    /// Returns `None` if the run has no spec yet.
    fn read_pod(&self, id: &RunId) -> Option<Option<ExportedPod>> {
        let spec = self.data_dir.run(id).spec().ok()??;
        let uid = if spec.is_pilot() {
            Some(id.uid().to_owned())
        } else {
            spec.container_spec.and_then(|run| Some(run.pod?.uid))
        };
        Some(uid.map(|uid| ExportedPod {
            namespace: spec.namespace,
            name: spec.name,
            uid,
            containers: BTreeMap::new(),
            is_complete: false,
        }))
    }

    fn export_pod(&self, id: &RunId, pod: &mut ExportedPod) -> io::Result<()> {
        let run = self.data_dir.run(id);
        let has_ended = run.is_finished()?;
        let mut has_more = false;
        let records = pod_log_records(&self.data_dir).join(pod.dir_name());
        // Ephemeral containers are added while the Pod runs.
        let spec = run.spec_or_default()?;
        for container in spec.container_spec.iter().flat_map(|run| &run.containers) {
            let container = container.spec.name.as_str();
            let is_pilot = output_path(&run).exists();
            if !is_pilot && !LogInstances::new(run.path(), container).exists() {
                continue;
            }
            let record = records.join(container).with_extension(RECORD_EXTENSION);
            let stored = || {
                fs::read(&record)
                    .ok()
                    .and_then(|bytes| codec::from_slice(&bytes).ok())
            };
            let before = pod
                .containers
                .get(container)
                .copied()
                .or_else(stored)
                .unwrap_or_default();
            if before.positions.is_none() {
                fs::create_dir_all(&records)?;
            }
            let after = if is_pilot {
                self.export_pilot(&run, pod, container, before)?
            } else {
                self.export_container((id, pod), container, before)?
            };
            pod.containers.insert(container.to_owned(), after);
            if after != before {
                has_more = true;
                fs::write(&record, serde_json::to_vec(&after)?)?;
            }
        }
        pod.is_complete = has_ended && !has_more;
        Ok(())
    }

    /// Copies the next batch of the output of a pilot's indexes.
    fn export_pilot(
        &self,
        run: &RunDir,
        pod: &ExportedPod,
        container: &str,
        mut progress: ExportProgress,
    ) -> io::Result<ExportProgress> {
        if progress.instance > 0 {
            return Ok(progress);
        }
        let path = self.log_path(pod, container, 0);
        if progress.positions.is_none() {
            self.start_instance(pod, container, 0, &path)?;
        }

        let has_ended = run.is_finished()?;
        let mut log = PilotLog::resume(run, has_ended, progress.positions.unwrap_or_default())?;
        let batch = read_batch(&mut log.merger, &mut progress, has_ended)?;
        if !batch.is_empty() {
            append(&path, &batch)?;
        }
        Ok(progress)
    }

    fn log_path(&self, pod: &ExportedPod, container: &str, instance: u32) -> PathBuf {
        let dir = self.pods_dir.join(pod.dir_name()).join(container);
        dir.join(format!("{instance}.log"))
    }

    /// Copies the next batch of the oldest instance that is not copied to its end.
    fn export_container(
        &self,
        (id, pod): (&RunId, &ExportedPod),
        container: &str,
        before: ExportProgress,
    ) -> io::Result<ExportProgress> {
        let run = self.data_dir.run(id);
        let sandbox = self.data_dir.sandbox(id);
        let instances = LogInstances::new(run.path(), container);
        let Some(instance) = instances
            .read()?
            .into_iter()
            .find(|it| it.number >= before.instance)
        else {
            return Ok(before);
        };
        let mut progress = if instance.number == before.instance {
            before
        } else {
            ExportProgress {
                instance: instance.number,
                ..ExportProgress::default()
            }
        };
        let path = self.log_path(pod, container, instance.number);
        if progress.positions.is_none() {
            self.start_instance(pod, container, instance.number, &path)?;
        }
        let start = progress.positions.unwrap_or(instance.start);
        let options = LogReadOptions {
            instance: Some(LogInstance { start, ..instance }),
            ..LogReadOptions::default()
        };
        let outputs = LogSegments::for_process(&sandbox, run.path(), container);
        let mut merger = LogMerger::open(&outputs, instances, options)?;
        let batch = read_batch(&mut merger, &mut progress, instance.end.is_some())?;
        if !batch.is_empty() {
            append(&path, &batch)?;
        }
        Ok(progress)
    }

    /// Creates an instance's file and link, and removes those of all but the one before it.
    fn start_instance(
        &self,
        pod: &ExportedPod,
        container: &str,
        number: u32,
        path: &Path,
    ) -> io::Result<()> {
        let dir = path.parent().unwrap_or(path);
        fs::create_dir_all(dir)?;
        open_for_append(path)?;
        let link = |number| {
            let id = container_id(&pod.uid, container, number);
            // As the kubelet does, this cuts a name that is too long for a file.
            let name = format!("{}_{}_{container}-{id}", pod.name, pod.namespace);
            self.links_dir.join(format!("{name:.251}.log"))
        };
        for entry in fs::read_dir(dir)?.flatten() {
            let name = entry.file_name();
            let other = name
                .to_str()
                .and_then(|name| name.split('.').next()?.parse::<u32>().ok());
            if let Some(old) = other.filter(|other| other.saturating_add(1) < number) {
                let _absent = fs::remove_file(link(old));
                fs::remove_file(entry.path())?;
            }
        }
        fs::create_dir_all(&self.links_dir)?;
        let _absent = fs::remove_file(link(number));
        symlink(path, link(number))
    }

    /// Removes the logs of this agent's Pods whose runs are gone.
    fn remove_others(&self) -> io::Result<()> {
        let kept = std::collections::BTreeSet::from_iter(
            self.runs.values().flatten().map(ExportedPod::dir_name),
        );
        let records = fs::read_dir(pod_log_records(&self.data_dir))?.flatten();
        let gone =
            Vec::from_iter(records.filter(|it| !kept.contains(&*it.file_name().to_string_lossy())));
        let dirs = Vec::from_iter(gone.iter().map(|it| self.pods_dir.join(it.file_name())));
        for link in fs::read_dir(&self.links_dir)
            .into_iter()
            .flatten()
            .flatten()
            .take_while(|_| !gone.is_empty())
        {
            if fs::read_link(link.path()).is_ok_and(|to| dirs.iter().any(|dir| to.starts_with(dir)))
            {
                fs::remove_file(link.path())?;
            }
        }
        for (record, dir) in gone.iter().zip(dirs) {
            let _absent = fs::remove_dir_all(dir);
            fs::remove_dir_all(record.path())?;
        }
        Ok(())
    }
}

/// Returns the next lines, and moves `progress` past them. `has_ended` is that of the instance.
fn read_batch(
    merger: &mut LogMerger<impl StreamReader>,
    progress: &mut ExportProgress,
    has_ended: bool,
) -> io::Result<Vec<u8>> {
    let mut batch = Vec::new();
    let add = |batch: &mut Vec<u8>, time: Timestamp, stream: usize, text: &[u8]| {
        let line = text.strip_suffix(b"\n");
        write!(
            batch,
            "{time:.9} {} {} ",
            ["stdout", "stderr"][stream],
            if line.is_some() { 'F' } else { 'P' }
        )?;
        batch.write_all(line.unwrap_or(text))?;
        batch.write_all(b"\n")
    };
    // A line that a read has cut in two is put together again.
    let mut held: Option<(Timestamp, usize, Vec<u8>)> = None;
    loop {
        let next = if batch.len() < BATCH_BYTES_MAX || held.is_some() {
            merger.next_part()?
        } else {
            None
        };
        let continues = |stream: usize| next.as_ref().is_some_and(|(_, other, _)| *other == stream);
        let is_last = next.is_none();
        let mut due = Vec::from_iter(held.take_if(|(_, stream, _)| !continues(*stream)));
        if let Some((time, stream, text)) = next {
            held.get_or_insert((time, stream, Vec::new()))
                .2
                .extend(&text);
            due.extend(
                held.take_if(|(_, _, text)| text.ends_with(b"\n") || text.len() >= CHUNK_BYTES),
            );
        }
        for (time, stream, text) in due {
            add(&mut batch, time, stream, &text)?;
            progress.in_line[stream] = !text.ends_with(b"\n");
        }
        if is_last {
            break;
        }
    }
    for gap in merger.take_gaps() {
        tracing::warn!(gap, "an exported log is incomplete");
    }
    progress.positions = Some([0, 1].map(|stream| merger.readers[stream].position()));
    if has_ended && batch.len() < BATCH_BYTES_MAX {
        // A collector holds an incomplete line back until its end arrives.
        for stream in [0, 1]
            .into_iter()
            .filter(|stream| progress.in_line[*stream])
        {
            add(&mut batch, Timestamp::now(), stream, b"\n")?;
        }
        *progress = ExportProgress {
            instance: progress.instance + 1,
            ..ExportProgress::default()
        };
    }
    Ok(batch)
}

fn open_for_append(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o640)
        .open(path)
}

/// Appends the whole batch or nothing, and rotates the file first if it is full.
fn append(path: &Path, batch: &[u8]) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
        rotate(path)?;
    }
    let mut file = open_for_append(path)?;
    let length = file.metadata()?.len();
    file.write_all(batch)
        .inspect_err(|_| _ = file.set_len(length))
}

fn rotate(path: &Path) -> io::Result<()> {
    let prefix = format!("{}.", path.display());
    let time = Timestamp::now().strftime("%Y%m%d-%H%M%S%.3f");
    let newest = PathBuf::from(format!("{prefix}{time}"));
    fs::rename(path, &newest)?;
    let files = fs::read_dir(path.parent().unwrap_or(path))?
        .flatten()
        .map(|entry| entry.path());
    let mut rotated =
        Vec::from_iter(files.filter(|file| file.to_string_lossy().starts_with(&prefix)));
    // Names that sort after the newest are from a time when the clock was ahead.
    rotated.sort_by_key(|file| (*file <= newest, file.clone()));
    rotated
        .iter()
        .rev()
        .skip(FILES_MAX - 1)
        .try_for_each(fs::remove_file)
}

#[cfg(test)]
mod tests;
