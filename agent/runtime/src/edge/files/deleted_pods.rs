//! The output of deleted Pods, which is all that the agent keeps of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tracing::warn;

use super::data_dir::{AgentDataDir, remove_tree};
use super::disk_space::log_names;
use super::segments::LogSegments;
use crate::RunId;

/// The number of Pods whose output is kept.
const PODS_MAX: usize = 1_000;

/// Leaves enough of a file name's 255 bytes for the namespace and the run.
const NAME_CHARS_MAX: usize = 128;

/// Removes a run's records and sandbox, after moving its output to `deleted-pods/NAMESPACE_NAME_RUN`.
/// A Pod without output leaves nothing.
pub fn keep_output(
    data_dir: &AgentDataDir,
    id: &RunId,
    namespace: &str,
    name: &str,
) -> io::Result<()> {
    let dir = format!("{namespace}_{name:.NAME_CHARS_MAX$}_{id}").replace('/', "_");
    let moved = move_output(data_dir, id, &data_dir.deleted_pods().join(dir));
    data_dir.remove(id).and(moved)
}

fn move_output(data_dir: &AgentDataDir, id: &RunId, to: &Path) -> io::Result<()> {
    let sandbox = data_dir.sandbox(id);
    let records = data_dir.run(id);
    let mut logs = log_names(records.path());
    // A log has no time index if the command has only written to the file itself.
    let spec = records.spec().ok().flatten().unwrap_or_default();
    for container in spec.container_spec.iter().flat_map(|run| &run.containers) {
        let own = LogSegments::for_process(&sandbox, records.path(), &container.spec.name);
        logs.extend(own.map(|log| log.name().to_owned()));
    }
    for log in logs {
        let segments = LogSegments::new(&sandbox, records.path(), &log);
        let rotated = segments.numbers()?.into_iter();
        let rotated = rotated.map(|number| segments.rotated(number));
        for path in rotated.chain([segments.active()]) {
            let has_output = fs::symlink_metadata(&path)
                .is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0);
            if has_output && let Some(name) = path.file_name() {
                DirBuilder::new().recursive(true).mode(0o700).create(to)?;
                fs::rename(&path, to.join(name))?;
            }
        }
    }
    Ok(())
}

/// Lists the directories of kept output, each with its namespace.
pub fn list(data_dir: &AgentDataDir) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(data_dir.deleted_pods()).into_iter().flatten();
    let found = entries.flatten().filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        Some((name.split('_').next()?.to_owned(), entry.path()))
    });
    found.collect()
}

/// Removes the output that has been kept for `retention`. Beyond [`PODS_MAX`], the namespace that
/// has the most loses its oldest.
pub fn collect(data_dir: &AgentDataDir, retention: Duration) {
    let mut due = Vec::new();
    let mut kept: BTreeMap<String, BinaryHeap<_>> = BTreeMap::new();
    for (namespace, path) in list(data_dir) {
        let Ok(since) = fs::metadata(&path).and_then(|dir| dir.modified()) else {
            continue;
        };
        // A time in the future is from a clock that was ahead, and must not keep the output for years.
        let age = since.elapsed().unwrap_or_else(|future| future.duration());
        if age >= retention {
            due.push(path);
        } else {
            let own = kept.entry(namespace).or_default();
            own.push((Reverse(since), path));
        }
    }
    for _ in PODS_MAX..kept.values().map(BinaryHeap::len).sum() {
        let largest = kept.values_mut().max_by_key(|own| own.len());
        due.extend(largest.and_then(BinaryHeap::pop).map(|(_, path)| path));
    }
    for path in due {
        if let Err(error) = remove_tree(&path) {
            warn!(%error, "cannot remove {}", path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::time::SystemTime;

    use serde_json::json;

    use super::*;
    use crate::RunSpec;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).into_iter().flatten();
        let mut all =
            Vec::from_iter(entries.map(|it| it.unwrap().file_name().into_string().unwrap()));
        all.sort();
        all
    }

    #[test]
    fn only_output_is_kept() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = AgentDataDir::open(root.path()).unwrap();
        for (uid, output) in [("loud", "text"), ("quiet", "")] {
            let id = RunId::new(uid, 0).unwrap();
            let records = data_dir.run(&id);
            let sandbox = data_dir.sandbox(&id);
            let pod = json!({"members": [{"role": "main", "container": {"name": "job"}}]});
            let spec = RunSpec {
                container_spec: serde_json::from_value(pod).unwrap(),
                ..RunSpec::default()
            };
            records.create(&spec).unwrap();
            fs::create_dir(&sandbox).unwrap();
            for index in ["web.stdout.1", "web.stdout.2", "web.stderr.1"] {
                fs::write(records.path().join(format!("{index}.times")), "").unwrap();
            }
            for file in ["job.stdout", "web.stdout", "web.stdout.1", "result"] {
                fs::write(sandbox.join(file), output).unwrap();
            }
            symlink("/etc/passwd", sandbox.join("web.stderr")).unwrap();
            keep_output(&data_dir, &id, "team", &"p".repeat(253)).unwrap();
            assert!(!records.path().exists() && !sandbox.exists());
        }
        let kept = format!("team_{}_loud.0", "p".repeat(NAME_CHARS_MAX));
        assert_eq!(
            names(&data_dir.deleted_pods().join(&kept)),
            ["job.stdout", "web.stdout", "web.stdout.1"]
        );
        assert_eq!(names(&data_dir.deleted_pods()), [kept]);
    }

    #[test]
    fn output_is_bounded_in_number_and_in_time() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = AgentDataDir::open(root.path()).unwrap();
        let kept = data_dir.deleted_pods();
        for age_min in 0..PODS_MAX as u64 + 2 {
            let namespace = if age_min > 1_000 { "a" } else { "busy" };
            let dir = kept.join(format!("{namespace}_{age_min:04}"));
            fs::create_dir_all(&dir).unwrap();
            let since = SystemTime::now() - Duration::from_mins(age_min);
            fs::File::open(dir).unwrap().set_modified(since).unwrap();
        }
        collect(&data_dir, Duration::MAX);
        assert_eq!(names(&kept).last().unwrap(), "busy_0998");
        assert_eq!(names(&kept)[0], "a_1001");
        collect(&data_dir, Duration::from_mins(60));
        assert_eq!(names(&kept).last().unwrap(), "busy_0059");
        collect(&data_dir, Duration::ZERO);
        assert_eq!(names(&kept), [""; 0]);
    }
}
