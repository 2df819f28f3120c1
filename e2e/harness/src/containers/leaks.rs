//! Finds resources that finished tasks leaked on this host: mounts, network interfaces, cgroups,
//! processes and files.
//!
//! Run records and sandboxes are kept for an hour by design and are ignored.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::TestResult;

/// Agent directories that have entries only for active runs or during an image pull.
const RUN_DIRS: [&str; 5] = [
    "gpus",
    "images/drafts",
    "images/runs",
    "networks",
    "volumes",
];

/// Files in those directories that belong to the agent itself.
const AGENT_FILES: [&str; 3] = ["key", "service-range", "tables"];

/// Returns one line per resource leaked by the tasks with these UIDs. The agents' data directories
/// are in `root`.
///
/// # Errors
/// Fails if `/proc` or a data directory cannot be read.
pub(super) fn find(root: &Path, uids: &BTreeSet<String>) -> TestResult<Vec<String>> {
    let dirs = entries(root).into_iter();
    let agents = dirs.filter(|path| path.join("sandboxes").is_dir());
    let agents: Vec<_> = agents.map(fs::canonicalize).collect::<Result<_, _>>()?;
    let mut found = mounts(&fs::read_to_string("/proc/self/mounts")?, &agents);
    found.extend(links(&fs::read_to_string("/proc/self/net/dev")?));
    found.extend(cgroups(uids));
    found.extend(processes(uids));
    found.extend(files(&agents));
    Ok(found)
}

/// Lists mounts below the agents' data directories, which may themselves be mount points.
fn mounts(text: &str, agents: &[PathBuf]) -> Vec<String> {
    let targets = text.lines().filter_map(|line| line.split(' ').nth(1));
    let is_inside = |target: &Path, agent: &PathBuf| target.starts_with(agent) && target != agent;
    targets
        .filter(|target| {
            agents
                .iter()
                .any(|agent| is_inside(Path::new(target), agent))
        })
        .map(|target| format!("the mount {target}"))
        .collect()
}

/// Lists the agents' bridges and the tasks' veth interfaces.
fn links(text: &str) -> Vec<String> {
    let names = text.lines().filter_map(|line| line.split_once(':'));
    let ours = names.filter(|(name, _)| name.trim().starts_with("stoa"));
    ours.map(|(name, _)| format!("the link {}", name.trim()))
        .collect()
}

/// Lists the cgroups of runs: `CONTROLLER/stoa/AGENT/UID.ATTEMPT`, without `CONTROLLER` on cgroup
/// v2. The cgroup of a namespace may lie above a run.
fn cgroups(uids: &BTreeSet<String>) -> Vec<String> {
    let top = PathBuf::from("/sys/fs/cgroup");
    let trees = entries(&top).into_iter().chain([top]);
    let agents = trees.flat_map(|tree| entries(&tree.join("stoa")));
    let children = agents.flat_map(|agent| entries(&agent));
    let runs = children.flat_map(|child| entries(&child).into_iter().chain([child]));
    runs.filter(|run| belongs_to_tasks(run, uids))
        .map(|run| format!("the cgroup {}", run.display()))
        .collect()
}

/// Returns true if the path is named after a run of one of these tasks.
fn belongs_to_tasks(path: &Path, uids: &BTreeSet<String>) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let run = name.rsplit('@').next().unwrap_or_default();
    run.split_once('.')
        .is_some_and(|(uid, _)| uids.contains(uid))
}

/// Lists the processes of these tasks, which all inherit `STOA_TASK_UID`.
fn processes(uids: &BTreeSet<String>) -> Vec<String> {
    let is_one = |process: &PathBuf| {
        let variables = fs::read(process.join("environ")).unwrap_or_default();
        let mut variables = variables.split(|byte| *byte == 0);
        variables.any(|variable| {
            let text = String::from_utf8_lossy(variable);
            let uid = text.strip_prefix("STOA_TASK_UID=");
            uid.is_some_and(|uid| uids.contains(uid))
        })
    };
    let all = entries(Path::new("/proc")).into_iter();
    all.filter(is_one)
        .map(|process| {
            let words = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
            let words = words.replace('\0', " ");
            format!("the process {} ({})", process.display(), words.trim())
        })
        .collect()
}

/// Lists the agents' per-run files.
fn files(agents: &[PathBuf]) -> Vec<String> {
    let agents = agents.iter();
    let dirs = agents.flat_map(|agent| RUN_DIRS.map(|dir| agent.join(dir)));
    let files = dirs.flat_map(|place| entries(&place));
    files
        .filter(|file| {
            let name = file.file_name().unwrap_or_default();
            !AGENT_FILES.iter().any(|own| name == *own)
        })
        .map(|file| file.display().to_string())
        .collect()
}

/// Lists a directory. Returns nothing if it is missing or is removed concurrently.
fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_task_resources_count_as_leaks() {
        let text = "nsfs /t/a1/networks/u.0/namespace nsfs rw 0 0\n/dev/loop1 /t/a2 ext4 rw 0 0\nproc /proc proc rw 0 0\n";
        let agents = ["/t/a1", "/t/a2"].map(PathBuf::from);
        assert_eq!(
            mounts(text, &agents),
            ["the mount /t/a1/networks/u.0/namespace"]
        );
        let devices = "Inter-|   Receive\n    lo: 1 2\n stoa0: 3 4\n";
        assert_eq!(links(devices), ["the link stoa0"]);
        let uids = BTreeSet::from(["u-1".to_owned()]);
        assert!(belongs_to_tasks(Path::new("/x/u-1.0"), &uids));
        assert!(
            !belongs_to_tasks(Path::new("/x/u-2.0"), &uids)
                && !belongs_to_tasks(Path::new("/x/u-1"), &uids)
        );
    }
}
