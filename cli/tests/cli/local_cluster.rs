//! `stoa up --detach`, `stoa status` and `stoa down`, with two clusters on one host.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;

use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::Value;

use super::*;

/// The user that the tests name as the caller of sudo.
const NOBODY: u32 = 65_534;

/// A Marathon app that counts its starts in a persistent volume, and a Metronome job.
const CONVERTED: &str = r#"
id: ledger
cmd: echo >> data/starts; echo start $(wc -l < data/starts); exec sleep 600
cpus: 0.1
mem: 32
ports: []
container: {type: MESOS, volumes: [{containerPath: data, mode: RW, persistent: {size: 8}}]}
---
{id: daily.report, run: {cmd: date, cpus: 0.1, mem: 32, restart: {policy: ON_FAILURE}}, schedules: [{cron: "0 0 1 1 *"}]}
"#;

/// A working directory whose cluster is stopped when the test ends.
struct DetachedCluster(tempfile::TempDir);

impl DetachedCluster {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join("stoa-data").join(name)
    }

    /// Runs a command as if through sudo, checks its exit code, and returns all its output.
    fn run(&self, line: &str, code: i32) -> String {
        let mut command = stoa(self.0.path(), line);
        command.envs(["SUDO_UID", "SUDO_GID"].map(|name| (name, NOBODY.to_string())));
        let said = captured(&command.stdin(Stdio::null()).output().unwrap());
        assert_eq!(said.code, Some(code), "{line}: {}{}", said.out, said.err);
        said.out + &said.err
    }

    fn assert_says(&self, line: &str, code: i32, part: &str) {
        let said = self.run(line, code);
        assert!(said.contains(part), "{line}: {part:?} is not in: {said}");
    }

    fn plan(&self) -> Value {
        serde_json::from_slice(&fs::read(self.file("cluster.json")).unwrap()).unwrap()
    }

    /// Returns the processes that work in the directory, which includes tasks, or that name it.
    fn processes(&self) -> Vec<(Pid, String)> {
        let dir = self.0.path().canonicalize().unwrap();
        let all = fs::read_dir("/proc")
            .unwrap()
            .flatten()
            .filter_map(|entry| {
                let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
                let line = fs::read_to_string(entry.path().join("cmdline")).ok()?;
                let cwd = fs::read_link(entry.path().join("cwd")).unwrap_or_default();
                let is_own = cwd.starts_with(&dir) || line.contains(dir.to_str()?);
                is_own.then(|| (pid, line.replace('\0', " ")))
            });
        all.collect()
    }

    fn signal(&self, part: &str, signal: Signal) {
        let mut all = self.processes().into_iter();
        let (pid, _) = all.find(|(_, line)| line.contains(part)).unwrap();
        kill_process(pid, signal).unwrap();
    }

    fn assert_nothing_runs(&self) {
        // An agent's fork server exits when it notices that the agent has.
        let start = Instant::now();
        while !self.processes().is_empty() {
            assert!(start.elapsed() < TIMEOUT, "{:?}", self.processes());
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for DetachedCluster {
    fn drop(&mut self) {
        run(self.0.path(), "down");
    }
}

#[test]
fn clusters_run_side_by_side_and_keep_their_data() {
    let (one, other) = (DetachedCluster::new(), DetachedCluster::new());
    one.assert_says("status", 3, "there is no cluster");
    fs::write(one.0.path().join("app.yaml"), CONVERTED).unwrap();
    let up = "up --detach -f app.yaml --registry-mirror docker.io=127.0.0.1:1";
    one.assert_says(up, 0, "cronjob.batch/daily--report created");
    eventually(one.0.path(), "logs ledger-0", "start 1");
    eventually(one.0.path(), "status", "No problems found");
    one.assert_says("status", 0, "a1     agent    Ready");
    one.run("run broken -d -- false", 0);
    eventually(one.0.path(), "status", "[Failing]");
    one.assert_says("status", 1, "broken");
    let service =
        "{apiVersion: v1, kind: Service, metadata: {name: s}, spec: {ports: [{port: 8780}]}}";
    assert_eq!(piped(one.0.path(), "apply -f -", service).code, Some(0));
    one.assert_says("--context stoa get agents", 0, "a1");
    one.assert_says(up, 0, "cronjob.batch/daily--report unchanged");
    one.assert_says("up --detach --agent-timeout 9s", 1, "with other flags");
    one.assert_says("up", 1, "another `stoa up`");
    let has_mirror = |(_, line): &(Pid, String)| line.contains("mirror=docker.io=127.0.0.1:1");
    assert!(one.processes().iter().any(has_mirror));
    let text = fs::read_to_string(one.file("kubeconfig")).unwrap();
    let text = text.replacen("namespace: default", "namespace: dev", 1);
    fs::write(one.file("kubeconfig"), text).unwrap();

    // The agent gets no chance to stop its task.
    one.signal("up --detach", Signal::STOP);
    one.signal("agent --exit-with-parent", Signal::KILL);
    one.signal("up --detach", Signal::KILL);
    eventually(one.0.path(), "status", "was killed");
    one.assert_says("down", 0, "stopped the cluster");
    one.assert_nothing_runs();
    one.assert_says("status", 3, "start it with");

    // The other cluster takes the ports and the range of the stopped one.
    let (before, mut copy) = (one.plan(), one.plan());
    (copy["name"], copy["formed"]) = ("".into(), false.into());
    fs::create_dir(other.file("")).unwrap();
    fs::write(other.file("cluster.json"), copy.to_string()).unwrap();
    other.run("up --detach --agents 0", 0);
    one.assert_says("up --detach", 0, "Services get new cluster IPs");
    assert!(one.processes().iter().any(has_mirror));
    let (plan, theirs) = (one.plan(), other.plan());
    assert_eq!(plan["name"], before["name"]);
    for field in ["name", "service_cidr", "replicas"] {
        assert_ne!(plan[field], theirs[field]);
    }
    let range: stoa_manifests::subnet::Subnet =
        plan["service_cidr"].as_str().unwrap().parse().unwrap();
    let addresses = one.run("get services -A -o jsonpath={..clusterIP}", 0);
    let addresses = addresses.split_whitespace().map(|it| it.parse().unwrap());
    assert_eq!(addresses.filter_map(|it| range.offset(it)).count(), 3);
    one.assert_says("get pods", 0, "No resources found in dev");
    eventually(one.0.path(), "logs -n default ledger-0", "start 2");
    if geteuid().is_root() {
        for name in ["", "kubeconfig"] {
            assert_eq!(fs::metadata(one.file(name)).unwrap().uid(), NOBODY);
        }
    }

    one.run("down", 0);
    one.assert_nothing_runs();
    other.assert_says("status", 0, "s1     server   Ready");
    other.signal("up --detach", Signal::STOP);
    other.signal("server --exit-with-parent", Signal::KILL);
    other.assert_says("status", 1, "server s1 is not ready");
    other.run("down", 0);
    other.assert_nothing_runs();
}

#[test]
fn a_failed_start_leaves_nothing_and_a_stale_pid_gets_no_signal() {
    let cluster = DetachedCluster::new();
    fs::create_dir(cluster.file("")).unwrap();
    fs::write(cluster.file("a1"), "not a directory").unwrap();
    cluster.assert_says("up --detach", 1, "agent a1 exited");
    cluster.assert_nothing_runs();

    fs::remove_file(cluster.file("a1")).unwrap();
    let mut unrelated = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    fs::write(cluster.file("pid"), unrelated.id().to_string()).unwrap();
    cluster.run("down", 0);
    assert!(unrelated.wait().unwrap().success());

    // A user cannot take over what root has written.
    if geteuid().is_root() {
        std::os::unix::fs::chown(cluster.0.path(), Some(NOBODY), None).unwrap();
        let mut command = stoa(cluster.0.path(), "up --detach");
        // The user may be unable to reach the executable.
        if let Ok(output) = command.uid(NOBODY).gid(NOBODY).output() {
            let said = captured(&output).err;
            assert!(said.contains("sudo chown -R 65534:65534"), "{said}");
        }
    }
}

/// A Pod that counts its starts in a claim. It stops only once the file `done` exists in `DIR`.
const SLOW_POD: &str = r#"
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Mi}}}}
---
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  runtimeClassName: process
  terminationGracePeriodSeconds: 280
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: db
    volumeMounts: [{name: data, mountPath: data}]
    command:
    - sh
    - -c
    - |
      trap 'until [ -e DIR/done ]; do sleep 0.1; done; echo >> data/saves; exit' TERM
      sleep 600 & touch data/saves; echo saves $(wc -l < data/saves); wait
"#;

impl DetachedCluster {
    /// Starts `down`, and returns it once it waits for the Pod.
    fn start_down(&self) -> (Child, BufReader<std::process::ChildStderr>) {
        let mut down = stoa(self.0.path(), "down");
        let mut down = down.stderr(Stdio::piped()).spawn().unwrap();
        let mut said = BufReader::new(down.stderr.take().unwrap());
        let line = (&mut said).lines().next().unwrap().unwrap();
        assert!(line.contains("s for pod default/db"), "{line}");
        (down, said)
    }
}

#[test]
#[ignore = "system tier: needs user namespaces"]
fn a_pod_gets_its_grace_period_and_moves_with_the_directory() {
    let (one, other) = (DetachedCluster::new(), DetachedCluster::new());
    let (first, second) = (one.0.path(), other.0.path());
    let pod = SLOW_POD.replace("DIR", first.to_str().unwrap());
    fs::write(first.join("db.yaml"), pod).unwrap();
    one.run("up --detach", 0);
    one.assert_says("apply -f db.yaml --wait", 0, "1 Running");
    eventually(first, "logs db", "saves 0");
    let (mut down, _said) = one.start_down();
    fs::write(first.join("done"), "").unwrap();
    assert!(down.wait().unwrap().success());
    fs::remove_file(first.join("done")).unwrap();

    fs::rename(one.file(""), other.file("")).unwrap();
    other.run("up --detach", 0);
    eventually(second, "logs db", "saves 1");

    // A copy is a cluster of its own, and leaves the original's Pod alone.
    let pod = || {
        let all = other.processes().into_iter();
        let shells = all.filter(|(_, line)| line.starts_with("sh -c trap"));
        shells.map(|(pid, _)| pid).next()
    };
    let (before, mut copy) = (pod(), Command::new("cp"));
    copy.arg("-ax")
        .args([other.file(""), one.file("")])
        .output()
        .unwrap();
    one.assert_says("get pods", 1, "another one has its port");
    fs::write(first.join("done"), "").unwrap();
    one.run("up --detach", 0);
    assert_ne!(one.plan()["name"], other.plan()["name"]);
    one.run("down --delete-data", 0);
    assert!(before.is_some() && pod() == before);
    fs::remove_file(first.join("done")).unwrap();

    let (mut down, mut said) = other.start_down();
    kill_process(Pid::from_child(&down), Signal::INT).unwrap();
    assert!(
        (&mut said)
            .lines()
            .next()
            .unwrap()
            .unwrap()
            .contains("again")
    );
    kill_process(Pid::from_child(&down), Signal::INT).unwrap();
    assert!(down.wait().unwrap().success());
    other.assert_nothing_runs();
}

#[test]
fn a_cluster_is_found_from_below_by_name_and_without_its_files() {
    let cluster = DetachedCluster::new();
    let (project, below) = (cluster.0.path(), cluster.0.path().join("k8s"));
    fs::create_dir(&below).unwrap();
    cluster.run("up --detach --name dev --agents 0", 0);
    assert!(!cluster.file("").exists());
    cluster.run("create namespace named", 0);
    cluster.assert_says("down --delete-data", 3, "add `--name dev`");
    cluster.assert_says("down --name dev", 0, ".local/state/stoa/clusters/dev");

    cluster.run("up --detach", 0);
    assert_eq!(
        fs::read_to_string(cluster.file(".gitignore")).unwrap(),
        "*\n"
    );
    let from_below = |line| {
        let mut command = stoa(&below, line);
        command.envs(["SUDO_UID", "SUDO_GID"].map(|name| (name, NOBODY.to_string())));
        captured(&command.env("HOME", project).output().unwrap())
    };
    // Only commands that neither create nor delete a cluster search upwards.
    for (line, code, mentions) in [
        ("down --delete-data", 3, 1),
        ("up --detach --agents 0", 0, 1),
        ("down --delete-data", 0, 0),
    ] {
        let CliOutput {
            code: found, err, ..
        } = from_below(line);
        assert_eq!(found, Some(code), "{line}: {err}");
        assert_eq!(err.matches("the cluster above").count(), mentions, "{err}");
        assert_eq!(below.join("stoa-data").exists(), line.starts_with("up"));
    }
    assert_eq!(from_below("run stays -d -- sleep 600").code, Some(0));
    eventually(project, "get task stays", "Running");
    if geteuid().is_root() {
        let said = run(&below, "get tasks").err;
        assert!(said.contains("belongs to another user"), "{said}");
    }

    // A mount point stays, and so may a file that a process writes meanwhile.
    let mut remove = Command::new("rm");
    remove.arg("-rf").arg(cluster.file("")).output().unwrap();
    let said = from_below("status").out;
    assert!(said.contains("its files were deleted"), "{said}");
    assert_eq!(from_below("down").code, Some(0));
    cluster.assert_nothing_runs();
}
