//! `stoa agent reset` removes one agent's work from the host, and deletes no data unless requested.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind_recursive, mount_change,
    unmount,
};
use stoa_harness::cluster::{ClusterConfig, TestCluster};
use stoa_harness::command::{self, CommandOutput};
use stoa_harness::{TestResult, error, host, wait};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A Pod that counts its starts in a claim.
const COUNTER: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: rows}
spec: {accessModes: [ReadWriteOnce], storageClassName: local, resources: {requests: {storage: 8Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: counter}
spec:
  runtimeClassName: process
  terminationGracePeriodSeconds: 1
  volumes: [{name: v, persistentVolumeClaim: {claimName: rows}}]
  containers:
  - name: main
    command: [sh, -c, 'echo >>data/rows; echo start `wc -l <data/rows`; exec sleep 600']
    volumeMounts: [{name: v, mountPath: data}]
";

#[test]
fn a_reset_leaves_only_the_volumes_and_the_agent_uses_them_again() {
    host::run_isolated(async || {
        let plan = ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi;disk=1Gi");
        let mut cluster = TestCluster::start(plan).await?;
        let dir = cluster.data_dir("a1").canonicalize()?;
        cluster
            .stoa_with_stdin(&["apply", "-f", "-"], COUNTER)
            .await?
            .ok()?;
        wait_for_log(&cluster, "start 1").await?;
        for (name, reason) in [("a1", "is running"), ("s1", "not the data directory")] {
            let refusal = reset(&cluster.data_dir(name), &[])
                .await?
                .expect_failure()?;
            assert!(refusal.contains(reason), "{refusal}");
        }

        cluster.kill("a1").await?;
        assert!(!leftovers(&dir)?.is_empty());
        for _ in 0..2 {
            reset(&dir, &[]).await?.ok()?;
        }
        assert_eq!(leftovers(&dir)?, [""; 0]);
        cluster.restart("a1")?;
        wait_for_log(&cluster, "start 2").await?;

        cluster.stop("a1").await?;
        reset(&dir, &["--delete-volumes"]).await?.ok()?;
        assert_eq!(fs::read_dir(dir.join("persistent"))?.count(), 0);
        cluster.finish();
        Ok(())
    });
}

#[test]
#[ignore = "system tier: needs root"]
fn a_reset_neither_deletes_nor_unmounts_through_a_mount() {
    host::run_isolated(async || {
        let root = tempfile::tempdir()?;
        let [dir, outside] = ["agent", "outside"].map(|name| root.path().join(name));
        let (disk, inner) = (dir.join("persistent"), outside.join("inner"));
        for point in [&disk, &outside, &inner] {
            fs::create_dir_all(point)?;
            mount("test", point, "tmpfs", MountFlags::empty(), c"").unwrap();
        }
        mount_change(&outside, MountPropagationFlags::SHARED).unwrap();
        fs::write(inner.join("file"), "kept")?;
        fs::create_dir(dir.join("tasks"))?;
        fs::write(dir.join("lock"), "")?;
        let points = ["csi/volumes", "persistent", "volumes", "sandboxes"]
            .map(|it| dir.join(it).join("u.0/v"));
        for point in &points {
            fs::create_dir_all(point)?;
            mount_bind_recursive(&outside, point).unwrap();
        }
        let record = dir.join("csi/volumes/u.0/record.json");
        let user =
            r#"{"namespace": "n", "task": "t", "volume": "v", "publication": {"published": "b"}}"#;
        fs::write(&record, format!(r#"{{"users": {{"u.0": {user}}}}}"#))?;

        reset(&dir, &["--delete-volumes"]).await?.ok()?;
        assert_eq!(fs::read_to_string(inner.join("file"))?, "kept");
        assert!(points.iter().all(|point| !point.join("inner").exists()));
        assert!(fs::read_to_string(record)?.contains("unknown"));
        for point in [&disk, &outside] {
            unmount(point, UnmountFlags::DETACH).expect("the operator's mounts stay");
        }
        Ok(())
    });
}

#[test]
fn reset_and_shutdown_succeed_where_no_agent_has_run() {
    host::run_test(async || {
        let root = tempfile::tempdir()?;
        let (stoa, file) = (host::stoa_binary()?, root.path().join("agent.yaml"));
        fs::create_dir(root.path().join("empty"))?;
        for (verb, dir) in [
            ("reset", "missing"),
            ("reset", "empty"),
            ("shutdown", "missing"),
        ] {
            fs::write(&file, format!("data-dir: {dir}\nname: a1\n"))?;
            let env = [
                ("STOA_CONFIG", file.clone()),
                ("STOA_DATA_DIR", "other".into()),
            ];
            let args = ["agent", verb, "--config", "agent.yaml"];
            let text = command::run(&stoa, &args, &env, root.path(), "")
                .await?
                .ok()?;
            assert!(
                text.contains(&format!("no agent has run in {dir}")),
                "{text}"
            );
            assert!(!root.path().join(dir).join("lock").exists());
        }
        Ok(())
    });
}

async fn reset(dir: &Path, flags: &[&str]) -> TestResult<CommandOutput> {
    let args = [&["agent", "reset", "--data-dir", "."], flags].concat();
    command::run(&host::stoa_binary()?, &args, &[], dir, "").await
}

async fn wait_for_log(cluster: &TestCluster, line: &str) -> TestResult<()> {
    wait::until(line, TIMEOUT, async || {
        let log = cluster.stoa(&["logs", "pod/counter"]).await?.ok()?;
        error::ensure(log.contains(line), || log.clone())
    })
    .await
}

/// Returns the agent's mounts, processes, loop devices and cgroups.
fn leftovers(dir: &Path) -> TestResult<Vec<String>> {
    let mounts = fs::read_to_string("/proc/thread-self/mounts")?;
    let mut found: Vec<String> = mounts.lines().map(str::to_owned).collect();
    for (parent, file) in [("/proc", "cmdline"), ("/sys/block", "loop/backing_file")] {
        let entries = fs::read_dir(parent).into_iter().flatten().flatten();
        found.extend(entries.filter_map(|it| fs::read_to_string(it.path().join(file)).ok()));
    }
    found.retain(|text| text.contains(dir.to_str().unwrap()));
    let cgroups = fs::read_to_string(dir.join("cgroups"))?;
    found.extend(
        cgroups
            .lines()
            .filter(|it| Path::new(it).exists())
            .map(str::to_owned),
    );
    Ok(found)
}
