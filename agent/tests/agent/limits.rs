//! The kernel enforces the limits of containers. These tests work on cgroup v1 and v2;
//! `e2e/vm/vm.sh` runs them on v2.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::image_host::{ImageHost, pod};
use super::pod_host::{await_file, process};
use super::service::supervisor_pid;
use super::test_host::TestHost;
use super::wait::until_true;

/// Defines `show V1-FILE V2-FILE`, which prints a file of the container's cgroup.
const SHOW: &str = "show() { cat /sys/fs/cgroup/$1 2>/dev/null || cat /sys/fs/cgroup/$2; };";

fn limited(limits: &Value) -> Value {
    json!({"resources": {"limits": limits}})
}

pub(crate) fn is_v2() -> bool {
    fs::exists("/sys/fs/cgroup/cgroup.controllers").unwrap()
}

pub(crate) fn each_container_of_a_pod_has_its_own_limits_and_usage() {
    let host = ImageHost::new();
    let resources = json!({"resources": {
        "requests": {"cpu": "500m"}, "limits": {"cpu": "750m", "memory": "64Mi"},
    }});
    let containers = [
        host.container("tasks", "exec sleep 1000", resources),
        host.container("free", "exec sleep 1000", json!({})),
    ];
    let requests = json!({"resources": {"cpus": "0.5", "mem": "64Mi"}});
    host.start("p", &containers, pod(json!({}), requests));
    let script = format!(
        "{SHOW} show cpu/cpu.shares cpu.weight; show cpu/cpu.cfs_quota_us cpu.max
         show memory/memory.limit_in_bytes memory.max | cut -c-8
         show cpu/cgroup.procs cgroup.procs | grep -cx -e 1 -e $$"
    );
    let wanted = if is_v2() {
        ["59\n75000 100000\n67108864\n2\n", "1\nmax 100000\nmax\n2\n"]
    } else {
        ["512\n75000\n67108864\n2\n", "2\n-1\n92233720\n2\n"]
    };
    let seen = ["tasks", "free"].map(|name| host.exec("p", name, &script));
    assert_eq!(seen, wanted);
    let (_, usage) = host.host.get("stoa:servers", "/v1/usage");
    let usage: Value = serde_json::from_str(&usage).unwrap();
    for (index, name) in ["free", "tasks"].into_iter().enumerate() {
        let container = &usage["tasks"][0]["containers"][index];
        assert_eq!(container["name"], name, "{usage}");
        assert_ne!(container["usage"]["memoryBytes"], 0, "{usage}");
    }
    let spec = host.host.records("p").spec().unwrap().unwrap();
    host.stop("p", "0s");
    let left: Vec<&PathBuf> = spec.cgroups.iter().filter(|one| one.exists()).collect();
    assert!(left.is_empty(), "{left:?}");
}

pub(crate) fn the_memory_limit_kills_only_its_container() {
    let host = ImageHost::new();
    let hog = "x=x; while :; do x=$x$x; done";
    let mut fields = limited(&json!({"memory": "16Mi"}));
    fields["restartPolicy"] = json!("Always");
    // The first start exceeds the limit, and the second one stays.
    let script = format!("test -e /dev/shm/once && exec sleep 1000; touch /dev/shm/once; {hog}");
    let containers = [
        host.container("hog", &script, fields),
        host.container("other", "echo up; exec sleep 1000", json!({})),
    ];
    host.start("p", &containers, pod(json!({}), json!({})));
    host.until_status_has("p", "OOMKilled");
    host.exec("p", "other", "grep -x sleep /proc/1/comm");
    host.until_output("p", "other", "up\n");
    host.stop("p", "0s");
}

pub(crate) fn the_cpu_limit_throttles() {
    let script = "cd /sys/fs/cgroup; test -d cpu && cd cpu
                  while :; do while read name count; do
                      test $name = nr_throttled && test $count -gt 0 && exit 0
                  done < cpu.stat; done";
    let container = limited(&json!({"cpu": "200m"}));
    ImageHost::new().run("p", script, container, pod(json!({}), json!({})));
}

pub(crate) fn the_pids_limit_stops_forks() {
    // A POSIX shell exits if it cannot fork. Bash would retry for some seconds first.
    let script = "for n in 2 3 4 5 6; do sleep 1000 & echo $n; done";
    let host = ImageHost::new();
    let container = host.container("main", script, json!({}));
    let spec = pod(json!({}), json!({"limits": {"pids": "4"}}));
    host.start("p", &[container], spec);
    let status = host.until_ended("p");
    assert_eq!(host.output("p", "main"), "2\n3\n4\n");
    // Older kernels do not say which limit it was.
    let message = status["message"].as_str().unwrap();
    if !message.contains("may have been refused") {
        assert_eq!(status["reason"], "ProcessLimit", "{status}");
        assert!(message.contains("pids limit of 4"), "{status}");
    }
}

pub(crate) fn only_the_standard_devices_can_be_opened() {
    let host = ImageHost::new();
    // No driver has the major number 60, so the error is ENXIO unless the filter denies the access.
    let script = "mknod /dev/own c 1 5 && head -c 1 /dev/own | wc -c
                  mknod /dev/other c 60 0 && cat /dev/other 2>&1 | sed 's/.*: //'";
    let context = |context: Value| json!({"securityContext": context});
    let mknod = || context(json!({"capabilities": {"add": ["MKNOD"]}}));
    let denied = "1\nOperation not permitted\n";
    assert_eq!(host.run("task", script, mknod(), json!({})), denied);
    let spec = pod(json!({}), json!({}));
    assert_eq!(host.run("pod", script, mknod(), spec), denied);

    // A cgroup that is shared with a privileged container has no filter, as on a host without BPF.
    let script = "head -c 1 /dev/zero | wc -c
                  mknod /dev/other c 60 0 && cat /dev/other 2>&1 | sed 's/.*: //'";
    let containers = [
        host.container("main", script, mknod()),
        host.container("other", "true", context(json!({"privileged": true}))),
    ];
    host.start("unfiltered", &containers, json!({}));
    host.until_ended("unfiltered");
    assert_eq!(host.output("unfiltered", "main"), "1\nPermission denied\n");
}

/// The JVM reads its memory limit only if it also finds cpuset and cpuacct.
pub(crate) fn a_runtime_finds_its_memory_limit() {
    let mut script = format!("{SHOW} show memory/memory.limit_in_bytes memory.max");
    let own = fs::read_to_string("/proc/self/cgroup").unwrap();
    for name in ["cpuset", "cpuacct", "cpu", "memory"] {
        if own.split([':', ',']).any(|controller| controller == name) {
            script += &format!(" && grep -q ' - cgroup .*,{name}\\b' /proc/self/mountinfo");
        }
    }
    let spec = json!({"resources": {"mem": "256Mi"}});
    let seen = ImageHost::new().run("t", &script, json!({}), spec);
    assert_eq!(seen, "268435456\n");
}

/// Returns the host's Java, if it is in `/usr`, which the image has.
pub(crate) fn find_java() -> Result<PathBuf, String> {
    let java = fs::canonicalize("/usr/bin/java").ok();
    java.filter(|java| java.starts_with("/usr"))
        .ok_or_else(|| "there is no Java in /usr".to_owned())
}

pub(crate) fn java_sizes_its_heap_by_the_memory_limit() {
    // Debian's Java has symlinks to its configuration in `/etc`.
    let etc = fs::read_dir("/etc").unwrap().flatten();
    let names = etc.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let (mut volumes, mut mounts) = (Vec::new(), Vec::new());
    for (index, dir) in names.filter(|name| name.starts_with("java")).enumerate() {
        let (name, path) = (format!("v{index}"), Path::new("/etc").join(dir));
        volumes.push(json!({"name": name, "hostPath": {"path": path}}));
        mounts.push(json!({"name": name, "mountPath": path, "readOnly": true}));
    }
    let script = format!(
        "{} -XX:+PrintFlagsFinal -version | sed -n 's/.* MaxHeapSize *:*= *\\([0-9]*\\).*/\\1/p'",
        find_java().unwrap().display()
    );
    let spec = json!({"resources": {"cpus": "1", "mem": "256Mi"}, "volumes": volumes});
    let heap = ImageHost::new().run("t", &script, json!({"volumeMounts": mounts}), spec);
    assert!(heap.trim().parse::<u64>().unwrap() < 256 << 20, "{heap}");
}

/// Needs a host that lets a test limit memory.
pub(crate) fn an_oom_kill_is_blamed_on_the_limit_that_caused_it() {
    let host = TestHost::started();
    // The page cache reaches the limit, and is reclaimed.
    let script = format!(
        "truncate -s 64M file; cat file > /dev/null; rm file; : > ready; {}; x=x; while :; do x=$x$x; done",
        await_file("go")
    );
    let spec = json!({"command": ["sh", "-c", script], "resources": {"mem": "32Mi"}});
    for name in ["own", "host"] {
        host.cluster.put(name, &json!({"spec": spec}));
    }
    for name in ["own", "host"] {
        until_true("ready", || host.sandbox(name, 0).join("ready").exists());
        let supervisor = supervisor_pid(&host, name);
        until_true("the OOM watch", || is_v2() || watches_ooms(supervisor));
    }

    let reason = |name: &str| {
        fs::write(host.sandbox(name, 0).join("go"), "").unwrap();
        host.until_state(name, "Failed")["reason"].clone()
    };
    assert_eq!(reason("own"), "MemoryLimit");
    host.groups.limit_all(16 << 20);
    assert_eq!(reason("host"), "MachineOutOfMemory");
}

/// Needs a host that lets a test limit memory.
pub(crate) fn a_restart_makes_up_for_an_oom_kill() {
    let host = TestHost::started();
    let script = "mkdir once || exit 0; x=x; while :; do x=$x$x; done";
    let main = process("main", script, limited(&json!({"memory": "32Mi"})));
    host.start_pod("OnFailure", json!({"containers": [main]}));

    assert_eq!(host.until_state("p", "Finished")["reason"], Value::Null);
    let last = &host.container_status("main")["lastState"]["terminated"];
    assert_eq!(last["reason"], "OOMKilled");
}

/// Whether a supervisor has both eventfds, and waits again.
fn watches_ooms(pid: i64) -> bool {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    let targets = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
    let eventfds = targets.filter(|target| target == Path::new("anon_inode:[eventfd]"));
    let stat = || fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    eventfds.count() == 2 && stat().contains(") S ")
}

pub(crate) fn has_only_v2() -> Result<(), String> {
    is_v2()
        .then_some(())
        .ok_or_else(|| "this host has cgroup v1; use e2e/vm/vm.sh".to_owned())
}

pub(crate) fn an_oom_kill_ends_the_whole_container() {
    let host = ImageHost::new();
    // Only the subshell exceeds the limit.
    let script = "(x=x; while :; do x=$x$x; done); exec sleep 1000";
    for (name, spec) in [
        ("task", json!({"resources": {"mem": "32Mi"}})),
        ("pod", pod(json!({}), json!({}))),
    ] {
        let container = host.container("main", script, limited(&json!({"memory": "32Mi"})));
        host.start(name, &[container], spec);
        let status = host.until_ended(name);
        assert_eq!(status["reason"], "MemoryLimit", "{status}");
    }
}

/// As for an agent in a container, whose processes are in the top cgroup of its cgroup namespace.
pub(crate) fn processes_in_the_delegated_cgroup_move_to_a_leaf() {
    let mut host = TestHost::new();
    let mut process = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    let top = Path::new("/sys/fs/cgroup").join(&host.groups.name);
    fs::write(top.join("cgroup.procs"), process.id().to_string()).unwrap();
    host.start();
    let spec = json!({"command": ["true"], "resources": {"mem": "64Mi"}});
    host.cluster.put("t", &json!({"spec": spec}));
    let status = host.until_state("t", "Finished");
    assert_eq!(status["notEnforced"], Value::Null);
    let moved = fs::read_to_string(top.join("stoa-agent/cgroup.procs")).unwrap();
    assert_eq!(moved.trim(), process.id().to_string());
    process.wait().unwrap();
}
