//! All runs of an agent together stay within its memory and process ids.

use serde_json::{Value, json};
use stoa_manifests::resources::ResourceList;

use super::image_host::{ImageHost, pod};
use super::test_host::TestHost;
use super::wait;

fn restart_with(host: &mut TestHost, resources: &str) {
    host.stop();
    let offered = resources.parse::<ResourceList>().unwrap().exact().unwrap();
    host.start_with(|options| options.resources = Some(offered));
}

fn assert_evicted(status: &Value, resource: &str) {
    assert_eq!(status["reason"], "Evicted", "{status}");
    assert!(
        status["message"].as_str().unwrap().contains(resource),
        "{status}"
    );
}

/// Starts the Pod `hog`, which writes to a memory emptyDir at each start.
fn start_hog(host: &ImageHost, mib: u32) {
    let script = format!("head -c {mib}M /dev/zero >> /m/f; echo full; exec sleep 1000");
    let mounts = json!({"volumeMounts": [{"name": "m", "mountPath": "/m"}]});
    let volumes = json!({"volumes": [{"name": "m", "emptyDir": {"medium": "Memory"}}]});
    let spec = pod(json!({"restartPolicy": "Always"}), volumes);
    host.start("hog", &[host.container("main", &script, mounts)], spec);
}

pub(crate) fn a_pod_that_fills_a_memory_volume_is_evicted_and_its_neighbour_stays() {
    let mut host = ImageHost::new();
    restart_with(&mut host.host, "mem=96Mi");
    host.host.until_condition("MemoryPressure", "False");
    let script = "trap 'exit 0' TERM; echo up; sleep 1000 & wait";
    host.start(
        "neighbour",
        &[host.container("main", script, json!({}))],
        json!({}),
    );
    host.until_output("neighbour", "main", "up\n");
    start_hog(&host, 200);
    assert_evicted(&host.until_ended("hog"), "memory");
    host.host.until_condition("MemoryPressure", "True");
    host.exec(
        "neighbour",
        "main",
        "dd if=/dev/zero of=/dev/null bs=48M count=1",
    );
    host.stop("neighbour", "0s");
}

pub(crate) fn adopted_runs_count_and_the_limit_follows_their_eviction() {
    let mut host = ImageHost::new();
    start_hog(&host, 80);
    host.until_output("hog", "main", "full\n");
    let spec = host.host.records("hog").spec().unwrap().unwrap();
    restart_with(&mut host.host, "mem=64Mi");
    assert_evicted(&host.until_ended("hog"), "memory");
    wait::until_true("the parent cgroup has the limit", || {
        let names = ["memory.max", "memory.limit_in_bytes"];
        let mut files = spec
            .cgroups
            .iter()
            .flat_map(|run| run.ancestors().skip(1).take(2))
            .flat_map(|parent| names.map(|name| parent.join(name)));
        files.any(|file| std::fs::read_to_string(file).is_ok_and(|text| text == "67108864\n"))
    });
}

pub(crate) fn process_ids_are_limited_for_each_agent() {
    let (mut small, mut large) = (TestHost::started(), TestHost::new());
    large.start_with(|options| options.cgroup_root = small.groups.name.clone().into());
    let forks = |then: &str| {
        let script = format!("for n in `seq 100`; do sleep 100 & done{then}");
        json!({"spec": {"command": ["sh", "-c", script]}})
    };
    // A namespace's limit keeps a new run from using up the agent's.
    small.cluster.put("forks", &forks("; touch all; wait"));
    small.until_state("forks", "Running");
    let all = small.sandbox("forks", 0).join("all");
    wait::until_true("all processes run", || all.exists());
    restart_with(&mut small, "pids=80");

    large.cluster.put("forks", &forks(""));
    large.until_state("forks", "Finished");
    assert_evicted(&small.until_state("forks", "Failed"), "pids");
    small.until_condition("PIDPressure", "True");
    large.until_condition("PIDPressure", "False");
}

pub(crate) fn a_namespace_leaves_process_ids_for_another() {
    let mut host = TestHost::started();
    restart_with(&mut host, "pids=60");
    let task = |namespace: &str, script: &str| json!({"metadata": {"namespace": namespace}, "spec": {"command": ["sh", "-c", script]}});
    host.cluster.put("quiet", &task("quiet", "exec sleep 1000"));
    host.until_state("quiet", "Running");
    let quiet = host.records("quiet").spec().unwrap().unwrap().cgroups;

    // The run and its namespace survive the next agent's search for leftovers.
    restart_with(&mut host, "pids=60");
    // A POSIX shell exits if it cannot fork. These would fit the agent's limit.
    let script = "(for n in `seq 50`; do sleep 100 & done); exit 0";
    host.cluster.put("greedy", &task("default", script));
    let status = wait::until(|| {
        let status = host.cluster.task("greedy")["status"].clone();
        let message = status["message"].as_str().unwrap_or_default();
        if message.contains("limit on process ids") {
            Ok(status)
        } else {
            Err(status.to_string())
        }
    });
    let is_certain = status["message"].as_str().unwrap().contains("was refused");
    assert_eq!(status["reason"] == "ProcessLimit", is_certain, "{status}");
    assert_eq!(host.cluster.task("quiet")["status"]["state"], "Running");

    let mut parents = quiet.iter().filter_map(|run| run.parent());
    let namespace = parents.find(|parent| parent.ends_with("ns_quiet")).unwrap();
    wait::until_true("the namespace is alone again", || {
        let limit = std::fs::read_to_string(namespace.join("pids.max")).unwrap();
        limit == "45\n" && !namespace.with_file_name("ns_default").exists()
    });
}
