//! Power cuts: every file that was not synced may be missing, empty, truncated or full of zeros.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;
use stoa_runtime::ExitCause;
use stoa_runtime::edge::files::run::RunDir;

use super::disk::{SmallTmpfs, fill};
use super::executor::{WRITER, launch, launch_executor_with};
use super::pod_host::{await_file, process};
use super::pod_recovery::{power_off, reboot};
use super::test_host::TestHost;
use super::wait;

const SERVE: &str = "echo start >> log; exec sleep 1000";

/// Passes every regular file below `dir` to `change`.
fn damage(dir: &Path, change: fn(&Path)) {
    for entry in fs::read_dir(dir).unwrap().flatten() {
        match entry.file_type().unwrap() {
            kind if kind.is_dir() => damage(&entry.path(), change),
            kind if kind.is_file() => change(&entry.path()),
            _ => {}
        }
    }
}

fn zero(file: &Path) {
    fs::write(file, vec![0; fs::read(file).unwrap().len()]).unwrap();
}

fn start_server(host: &TestHost, policy: &str) {
    let item = json!({"path": "name", "fieldRef": {"fieldPath": "metadata.name"}});
    let volume = json!({"name": "facts", "downwardAPI": {"items": [item]}});
    let main = process("main", SERVE, json!({}));
    host.start_pod(policy, json!({"containers": [main], "volumes": [volume]}));
    host.until_file("log", "start");
    host.until_instance("main", 0);
}

pub(crate) fn a_pod_returns_whatever_is_left_of_its_records() {
    let faults: [fn(&Path); 4] = [
        |file| fs::remove_file(file).unwrap(),
        |file| fs::write(file, "").unwrap(),
        |file| fs::write(file, "{").unwrap(),
        zero,
    ];
    let (mut host, mut log) = (TestHost::started(), "start".to_owned());
    start_server(&host, "Always");
    let (dir, run) = (host.run_dir("p", 0), format!("{}.0", host.cluster.uid("p")));
    let volume = host.data.path().join("volumes").join(run).join("facts");
    // The first removal leaves a run without a `record` file.
    let faults = faults[1..].iter().chain(&faults);
    for (&fault, keeps_spec) in faults.flat_map(|f| [(f, false), (f, true)]) {
        power_off(&mut host);
        let spec = host.records("p").spec().unwrap().unwrap();
        damage(&dir, fault);
        damage(&volume, fault);
        if keeps_spec {
            host.records("p").replace_spec(&spec).unwrap();
        }
        host.start();
        log += " start";
        host.until_file("log", &log);
        assert_eq!(fs::read_to_string(volume.join("name")).unwrap(), "p");
    }
    host.until_state("p", "Running");
}

pub(crate) fn a_pod_that_never_restarts_ends_also_if_recovery_is_interrupted() {
    let mut host = TestHost::started();
    start_server(&host, "Never");
    power_off(&mut host);
    damage(&host.run_dir("p", 0), |file| fs::remove_file(file).unwrap());
    host.cluster.set_down(true);
    host.start();
    until_recovered(&host);
    host.kill();
    host.cluster.set_down(false);
    host.start();
    assert_eq!(host.until_state("p", "Killed")["reason"], "AgentRebooted");
    assert_eq!(host.file("log"), "start");
}

fn until_recovered(host: &TestHost) {
    let marker = host.data.path().join("boot");
    let is_new = || fs::read_to_string(&marker).is_ok_and(|id| id != "another");
    wait::until_true("the new boot ID is recorded", is_new);
}

pub(crate) fn a_pod_waits_for_space_after_a_power_cut_on_a_full_disk() {
    let host = TestHost::new();
    let _small = SmallTmpfs::mount_over(host.data.path(), "size=4m").unwrap();
    // Declared last, so that the agent stops before the unmount.
    let mut host = host;
    host.start();
    start_server(&host, "Always");
    power_off(&mut host);
    let record = host.run_dir("p", 0).join("record");
    let damaged = fs::read_to_string(&record).unwrap();
    assert!(damaged.contains("main.json {"));
    fs::write(record, damaged.replace("main.json {", "main.json \0")).unwrap();
    let filler = host.data.path().join("filler");
    fill(&filler);
    host.start();
    until_recovered(&host);
    host.until_container("main", &json!({"state": {"waiting": {}}}));
    fs::remove_file(&filler).unwrap();
    host.until_file("log", "start start");
    reboot(&mut host);
    host.until_file("log", "start start start");

    // The power cut comes before any record has reached the disk.
    host.until_container("main", &json!({"state": {"running": {}}}));
    power_off(&mut host);
    damage(&host.run_dir("p", 0), |file| fs::write(file, "").unwrap());
    fill(&filler);
    host.start();
    wait::until_true("the status says why the Pod waits", || {
        let task = host.cluster.task("p");
        let message = task["status"]["message"].as_str();
        message.is_some_and(|text| text.contains("No space left on device"))
    });
    host.until_container("main", &json!({"ready": false, "state": {"waiting": {}}}));
    host.until_state("p", "Running");
    fs::remove_file(filler).unwrap();
    host.until_file("log", "start start start start");
}

pub(crate) fn a_run_that_lost_its_records_on_a_full_disk_does_not_start_again() {
    let host = TestHost::new();
    let _small = SmallTmpfs::mount_over(host.data.path(), "size=4m").unwrap();
    // Declared last, so that the agent stops before the unmount.
    let mut host = host;
    host.start();
    let task = json!({"spec": {"command": ["sh", "-c", SERVE]}});
    host.cluster.reject_reports(Some(("p", 503)));
    host.cluster.put("p", &task);
    host.until_file("log", "start");
    power_off(&mut host);
    damage(&host.run_dir("p", 0), |file| fs::write(file, "").unwrap());
    let filler = host.data.path().join("filler");
    fill(&filler);
    host.cluster.set_down(true);
    host.start();
    until_recovered(&host);
    host.kill();

    fs::remove_file(filler).unwrap();
    host.cluster.set_down(false);
    host.cluster.reject_reports(None);
    host.start();
    assert_eq!(host.until_state("p", "Killed")["reason"], "AgentRebooted");
    assert_eq!(host.file("log"), "start");
}

/// A mounted ext4 image. A copy of the image has what a power cut would leave.
struct Ext4Disk(tempfile::TempDir);

impl Ext4Disk {
    /// `create` is a script that writes the file `image`.
    fn mount(create: &str) -> Result<Self, String> {
        let disk = Self(tempfile::tempdir().unwrap());
        let script = format!("{create} && mkdir root && mount -o loop,commit=600 image root");
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).current_dir(disk.0.path());
        let done = shell.output().unwrap();
        let error = String::from_utf8_lossy(&done.stderr).trim().to_owned();
        done.status.success().then_some(disk).ok_or(error)
    }

    fn empty() -> Result<Self, String> {
        Self::mount("truncate -s 8M image && mkfs.ext4 -q image")
    }

    fn after_power_cut(&self) -> Self {
        Self::mount(&format!("cp '{}/image' image", self.0.path().display())).unwrap()
    }

    fn root(&self) -> PathBuf {
        self.0.path().join("root")
    }
}

impl Drop for Ext4Disk {
    fn drop(&mut self) {
        let _gone = Command::new("umount").arg("-l").arg(self.root()).output();
    }
}

/// Checks whether this host allows loop mounts.
pub(crate) fn can_mount_images() -> Result<(), String> {
    Ext4Disk::empty().map(drop)
}

pub(crate) fn the_result_of_a_finished_task_is_on_the_disk() {
    let (disk, host) = (Ext4Disk::empty().unwrap(), TestHost::started());
    let mounts = json!({"volumeMounts": [{"name": "out", "mountPath": "out"}]});
    host.change_pod(&json!({
        "containers": [process("main", "echo 42 > out/result", mounts)],
        "volumes": [{"name": "out", "hostPath": {"path": disk.root()}}],
    }));
    host.until_state("p", "Finished");
    let after = disk.after_power_cut();
    let result = fs::read_to_string(after.root().join("result"));
    assert_eq!(result.unwrap(), "42\n");
}

pub(crate) fn the_result_of_a_finished_task_of_an_executor_is_on_the_disk() {
    let (disk, host) = (Ext4Disk::empty().unwrap(), TestHost::started());
    let volumes = json!({
        "volumes": [{"name": "out", "hostPath": {"path": disk.root()}}],
        "volumeMounts": [{"name": "out", "mountPath": "out"}],
    });
    launch_executor_with(&host, volumes);
    launch(&host, WRITER);
    host.until_state(WRITER, "Finished");
    let after = disk.after_power_cut();
    let result = fs::read_to_string(after.root().join("result"));
    assert_eq!(result.unwrap(), "42\n");
}

pub(crate) fn the_start_and_the_exit_of_a_run_are_on_the_disk() {
    let (disk, mut host) = (Ext4Disk::empty().unwrap(), TestHost::new());
    // Only the runs are on the disk, because the agent's other syncs would commit its journal.
    symlink(disk.root(), host.data.path().join("tasks")).unwrap();
    host.start();
    let command = ["sh", "-c", &format!("{}; exit 7", await_file("go"))];
    host.cluster
        .put("p", &json!({"spec": {"command": command}}));
    host.until_state("p", "Running");
    let run = format!("{}.0", host.cluster.uid("p"));
    assert!(disk.after_power_cut().root().join(&run).exists());

    host.touch("go");
    host.until_state("p", "Failed");
    let after = disk.after_power_cut();
    let end = RunDir::new(after.root().join(run)).exit().unwrap();
    assert!(matches!(
        end.unwrap().cause,
        ExitCause::Exited { code: 7, .. }
    ));
}
