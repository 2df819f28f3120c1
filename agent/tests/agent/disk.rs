//! Full disks: log rotation bounds the output, and an agent keeps working when its disk is full.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use stoa_runtime::LogRotation;
use stoa_runtime::edge::files::disk_space::measure;

use super::test_host::TestHost;
use super::wait;

fn shell(script: &str) -> Value {
    json!({"spec": {"command": ["sh", "-c", script]}})
}

/// A small tmpfs mounted over an agent's data directory.
pub(crate) struct SmallTmpfs(PathBuf);

impl SmallTmpfs {
    pub(crate) fn mount_over(path: &Path, size: &str) -> Result<Self, String> {
        let mut mount = Command::new("mount");
        let mount = mount.args(["-t", "tmpfs", "-o", size, "small"]).arg(path);
        let mounted = mount.output().map_err(|e| format!("mount: {e}"))?;
        if !mounted.status.success() {
            return Err(String::from_utf8_lossy(&mounted.stderr).trim().to_owned());
        }
        Ok(Self(path.to_path_buf()))
    }
}

impl Drop for SmallTmpfs {
    fn drop(&mut self) {
        // Unmount lazily, since a process that was just killed may still have a file open.
        let _gone = Command::new("umount").arg("-l").arg(&self.0).status();
        let _gone = fs::remove_dir(&self.0);
    }
}

/// A test host whose data directory is a small tmpfs. The host is dropped before the tmpfs.
struct SmallDiskHost {
    host: TestHost,
    _small: SmallTmpfs,
}

/// Checks whether this host allows mounting a tmpfs.
pub(crate) fn can_mount() -> Result<(), String> {
    let root = tempfile::tempdir().unwrap();
    SmallTmpfs::mount_over(root.path(), "size=1m").map(drop)
}

fn pressure(host: &TestHost) -> Value {
    let agent = host.cluster.agent().unwrap_or_default();
    let conditions = agent["status"]["conditions"].as_array().cloned();
    let conditions = conditions.unwrap_or_default().into_iter();
    let mut pressure = conditions.filter(|condition| condition["type"] == "DiskPressure");
    pressure.next().unwrap_or_default()
}

fn until_pressure(host: &TestHost, status: &str) -> Value {
    wait::until(|| {
        let pressure = pressure(host);
        if pressure["status"] == status {
            Ok(pressure)
        } else {
            Err(format!("{pressure}"))
        }
    })
}

pub(crate) fn rotated_output_is_bounded_and_reads_as_one_log() {
    let mut host = TestHost::new();
    host.start_with(|options| {
        options.log_rotation = LogRotation {
            file_bytes: 100_000,
            files: 3,
        };
    });
    host.cluster.put("t", &shell("seq 200000"));
    host.until_state("t", "Finished");
    let entries = fs::read_dir(host.sandbox("t", 0)).unwrap();
    let sizes = entries.map(|entry| entry.unwrap().metadata().unwrap().len());
    assert!(sizes.sum::<u64>() <= 3 * 100_000);
    let (_, log) = host.get("stoa:servers", &host.log_path("t", 0));
    let numbers: Vec<u32> = log.lines().map(|line| line.parse().unwrap()).collect();
    assert!(numbers.len() > 30_000, "{} lines are left", numbers.len());
    assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]));
    assert_eq!(numbers.last(), Some(&200_000));
    for (query, expected) in [
        ("tailLines=2", "199999\n200000\n"),
        ("sinceTime=2099-01-01T00:00:00Z", ""),
    ] {
        let path = format!("{}?{query}", host.log_path("t", 0));
        assert_eq!(host.get("stoa:servers", &path), (200, expected.to_owned()));
    }
    host.stop();
}

/// A task that never exits fills the disk.
pub(crate) fn on_a_full_disk_tasks_are_stopped_and_deleted_and_the_next_one_runs() {
    let host = TestHost::new();
    let _small = SmallTmpfs::mount_over(host.data.path(), "size=12m").unwrap();
    let mut full = SmallDiskHost { host, _small };
    let host = &mut full.host;
    host.start();
    until_pressure(host, "False");
    let fill = "cat /dev/zero > big; echo full; sleep 1000";
    host.cluster.put("greedy", &shell(fill));
    let reported = until_pressure(host, "True");
    let message = reported["message"].as_str().unwrap();
    assert!(
        message.contains("% full") && message.contains("12Mi"),
        "{message}"
    );
    host.until_state("greedy", "Running");
    // A restarted agent adopts its runs even though it cannot write.
    host.kill();
    host.start();
    let kill = json!({"spec": {"killed": true, "killPolicy": {"gracePeriod": "100ms"}}});
    host.cluster.put("greedy", &kill);
    host.until_state("greedy", "Killed");
    host.cluster.delete("greedy");
    until_pressure(host, "False");
    assert!(!host.sandbox("greedy", 0).join("big").exists());
    host.cluster.put("next", &shell("echo hello"));
    host.until_state("next", "Finished");
    let (_, log) = host.get("stoa:servers", &host.log_path("next", 0));
    assert_eq!(log, "hello\n");
}

/// The writer ends by itself, so only its files show who has filled the disk.
pub(crate) fn a_full_disk_takes_from_the_namespace_that_filled_it() {
    let host = TestHost::new();
    let _small = SmallTmpfs::mount_over(host.data.path(), "size=200m").unwrap();
    let mut full = SmallDiskHost { host, _small };
    let host = &mut full.host;
    host.start();
    let put_of_neighbour = |name: &str, script: &str| {
        let mut task = shell(script);
        task["metadata"] = json!({"namespace": "quiet"});
        host.cluster.put(name, &task);
    };
    put_of_neighbour("train", "echo model >model");
    put_of_neighbour("web", "head -c 70M /dev/zero >data; : >ready; sleep 1000");
    host.until_state("train", "Finished");
    let ready = host.sandbox("web", 0).join("ready");
    wait::until_true("the neighbour has written", || ready.exists());
    let fill = "echo filling; head -c 100M /dev/zero >data";
    host.cluster.put("greedy", &shell(fill));
    host.until_state("greedy", "Finished");

    // Another program writes so fast that the agent does not wait for the grace period.
    let other = host.data.path().join("other");
    let other = fs::File::options().create(true).append(true).open(other);
    let mut other = other.unwrap();
    let data = host.sandbox("greedy", 0).join("data");
    wait::until_true("the largest files are removed", || {
        let is_removed = !data.exists();
        let free = measure(host.data.path()).unwrap().free_bytes;
        if free < 2 << 20 {
            other.set_len(11 << 20).unwrap();
        } else if !is_removed {
            other.write_all(&vec![1; 1 << 20]).unwrap();
        }
        is_removed
    });
    let removed = |host: &TestHost| {
        wait::until(|| {
            let status = host.cluster.task("greedy")["status"].clone();
            let is_reported = status["removedFiles"][0]["kind"] == "Sandbox";
            is_reported.then_some(()).ok_or_else(|| status.to_string())
        });
    };
    removed(host);
    wait::until_true("the Event is written", || {
        host.cluster.has_event("greedy", "FilesRemoved")
    });
    until_pressure(host, "False");
    assert!(host.sandbox("train", 0).join("model").exists());
    assert_eq!(host.cluster.task("web")["status"]["state"], "Running");
    let (_, log) = host.get("stoa:servers", &host.log_path("greedy", 0));
    assert_eq!(log, "filling\n");

    // The next agent process reports a removal that the servers lack.
    host.kill();
    let forgotten = json!({"status": {"removedFiles": null}});
    host.cluster.put("greedy", &forgotten);
    host.start();
    removed(host);
    host.cluster.put("web", &json!({"spec": {"killed": true}}));
    host.until_state("web", "Killed");
}

/// Fills the disk completely.
pub(crate) fn fill(path: &Path) {
    let mut file = fs::File::create(path).unwrap();
    for size in [65_536, 4_096, 1] {
        while file.write(&vec![b'x'; size]).is_ok_and(|count| count > 0) {}
    }
}

pub(crate) fn an_agent_with_a_full_disk_ends_runs_rejects_new_ones_and_restarts() {
    let host = TestHost::new();
    let _small = SmallTmpfs::mount_over(host.data.path(), "size=4m").unwrap();
    let mut full = SmallDiskHost { host, _small };
    let host = &mut full.host;
    let filler = host.data.path().join("filler");
    host.start();
    let polite = "trap 'echo saved; exit 3' TERM; : > ready; while :; do sleep 0.05; done";
    host.cluster.put("t", &shell(polite));
    let ready = host.sandbox("t", 0).join("ready");
    wait::until_true("the command is ready", || ready.exists());
    host.until_state("t", "Running");
    fill(&filler);
    host.cluster.put("t", &json!({"spec": {"killed": true}}));
    let status = host.until_state("t", "Killed");
    assert_eq!(status["exitCode"], 3, "{status}");
    let message = status["message"].as_str().unwrap();
    assert!(message.contains("of the output are missing"), "{message}");
    fill(&filler);
    host.cluster.put("late", &shell("true"));
    let status = host.until_state("late", "Dropped");
    assert_eq!(status["reason"], "HostFailed", "{status}");
    host.kill();
    host.start();
    fs::remove_file(&filler).unwrap();
    let again = json!({"status": {"state": "Staging", "attempt": 1}});
    host.cluster.put("late", &again);
    host.until_state("late", "Finished");
}
