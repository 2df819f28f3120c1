//! Measures a supervisor's memory, which is the overhead of each running task.

use std::fs;
use std::time::Duration;

use kube::api::DeleteParams;
use kube::{Client, ResourceExt};
use stoa_harness::{TestError, TestResult, objects};
use stoa_manifests::lifecycle::TaskState;

/// Timeout for the task to reach Running.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the private memory, in MB, of the supervisor of a task without an image.
pub(super) async fn private_mb(client: &Client) -> TestResult<f64> {
    let mut task = objects::task("resident", "bench", "", "1");
    task.spec.command = vec!["/bin/sleep".to_owned(), "1000".to_owned()];
    let task = objects::create(client, &task).await?;
    objects::wait_for_state(client, "resident", TaskState::Running, RUN_TIMEOUT).await?;
    let uid = task.uid().unwrap_or_default();
    let measured = private_kib(&format!("STOA_TASK_UID={uid}"));
    let tasks = objects::tasks(client);
    tasks.delete("resident", &DeleteParams::default()).await?;
    Ok(f64::from(measured?) * 1_024.0 / 1_000_000.0)
}

/// Returns the private memory of the parent of the process that has this environment variable.
fn private_kib(variable: &str) -> TestResult<u32> {
    let found = fs::read_dir("/proc")?.flatten().find(|entry| {
        let variables = fs::read(entry.path().join("environ")).unwrap_or_default();
        variables
            .split(|byte| *byte == 0)
            .any(|one| one == variable.as_bytes())
    });
    let command = found.ok_or_else(|| TestError::new("cannot find the task's process"))?;
    let stat = fs::read_to_string(command.path().join("stat"))?;
    let parent = parse_parent_pid(&stat)
        .ok_or_else(|| TestError::new("cannot parse the parent PID of the task's process"))?;
    let text = fs::read_to_string(format!("/proc/{parent}/smaps_rollup"))?;
    Ok(parse_private_kib(&text))
}

/// Parses the parent PID from `/proc/PID/stat`. The second field is in parentheses and may contain
/// any character.
fn parse_parent_pid(stat: &str) -> Option<u32> {
    let (_, rest) = stat.rsplit_once(')')?;
    rest.split_whitespace().nth(1)?.parse().ok()
}

/// Sums the private dirty and swapped memory in `smaps`, in KiB.
fn parse_private_kib(smaps: &str) -> u32 {
    let lines = smaps.lines().filter_map(|line| line.split_once(':'));
    let private = lines.filter(|(name, _)| matches!(*name, "Private_Dirty" | "Swap"));
    private
        .filter_map(|(_, text)| text.trim().strip_suffix(" kB")?.parse::<u32>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_pages_are_not_counted() {
        let text = "00-ff ---p 0 00:00 0 [rollup]\nRss:  900 kB\nPrivate_Clean:  5 kB\n\
                    Private_Dirty:   300 kB\nSwap:  20 kB\nSwapPss:  20 kB\n";
        assert_eq!(parse_private_kib(text), 320);
        assert_eq!(parse_parent_pid("7 (a b) c) S 42 7 7 0"), Some(42));
    }
}
