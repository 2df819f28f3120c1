//! Hooks, probes and restarts of the containers of a Task. It is named `p`, for `pod_host.rs`.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use stoa_runtime::edge::files::write_atomic;

use super::image_host::{extended, pod};
use super::pod_host::{exec, exited, logged, process, waiting};
use super::test_host::TestHost;
use super::wait;

fn start_task(spec: Value) -> TestHost {
    let host = TestHost::started();
    host.change_pod(&extended(
        json!({"killPolicy": {"gracePeriod": "20s"}}),
        spec,
    ));
    host
}

fn probe(script: &str, failures: u32) -> Value {
    let timing = json!({"periodSeconds": 1, "timeoutSeconds": 20, "failureThreshold": failures});
    extended(exec(script), timing)
}

/// Starts a Task whose sidecar passes its startup probe once the file `up` exists, and waits until
/// the probe has failed twice.
fn start_with_slow_sidecar() -> TestHost {
    let startup = probe("echo x >> probes; test -e up", 1_000);
    let fields = json!({"restartPolicy": "Always", "startupProbe": startup});
    let host = start_task(json!({
        "initContainers": [process("init", "true", json!({})), process("side", &logged("side"), fields)],
        "containers": [process("main", &logged("main"), json!({}))],
    }));
    wait::until_true("two probes", || host.file("probes").starts_with("x x"));
    host.until_container("main", &waiting("PodInitializing"));
    host.until_file("log", "+side");
    host
}

pub(crate) fn the_startup_probe_of_a_sidecar_delays_later_containers() {
    let mut host = start_with_slow_sidecar();
    assert_eq!(host.until_state("p", "Running")["ready"], false);
    host.kill();
    host.touch("up");
    host.start();
    host.until_file("log", "+side +main");
    host.until_container("side", &json!({"started": true, "restartCount": 0}));
    wait::until_true("ready", || {
        host.until_state("p", "Running")["ready"] == true
    });
    assert_eq!(host.cluster.event_reasons("side"), [""; 0]);
}

pub(crate) fn a_task_that_waits_for_its_sidecar_can_be_killed() {
    let host = start_with_slow_sidecar();
    host.delete_pod("20s");
    assert_eq!(host.until_state("p", "Killed")["reason"], "KillRequested");
    assert_eq!(host.file("log"), "+side -side");
}

pub(crate) fn sleep_hooks_delay_the_next_container_and_the_stop_signal() {
    let (sleep, length) = (json!({"sleep": {"seconds": 2}}), Duration::from_secs(2));
    let hooks = json!({"lifecycle": {"postStart": sleep, "preStop": sleep}});
    let began = Instant::now();
    let host = start_task(json!({
        "containers": [process("a", &logged("a"), hooks), process("b", &logged("b"), json!({}))],
    }));
    host.until_file("log", "+a +b");
    assert!(began.elapsed() >= length);
    let began = Instant::now();
    host.delete_pod("20s");
    host.until_file("log", "+a +b -b -a");
    assert!(began.elapsed() >= length);
}

pub(crate) fn an_unhealthy_sidecar_restarts_and_an_unhealthy_main_container_fails_the_task() {
    let side = json!({
        "restartPolicy": "Always", "livenessProbe": probe("! rm side.sick", 1),
        "lifecycle": {"preStop": exec("echo hook >> log")},
    });
    let main = json!({"livenessProbe": probe("! rm main.sick", 1)});
    let host = start_task(json!({
        "initContainers": [process("side", &logged("side"), side)],
        "containers": [process("main", "exec sleep 1000", main)],
    }));
    host.until_file("log", "+side");
    host.touch("side.sick");
    host.until_file("log", "+side hook -side +side");
    let status = host.until_instance("side", 1);
    assert_eq!(status["lastState"]["terminated"]["signal"], 15, "{status}");
    host.touch("main.sick");
    let status = host.until_state("p", "Failed");
    assert_eq!(status["reason"], "Unhealthy", "{status}");
}

pub(crate) fn an_unhealthy_sidecar_restarts_while_no_directive_can_be_written() {
    let side = json!({"restartPolicy": "Always", "livenessProbe": probe("! rm sick", 1)});
    let host = start_task(json!({
        "initContainers": [process("side", &logged("side"), side)],
        "containers": [process("main", "exec sleep 1000", json!({}))],
    }));
    host.until_file("log", "+side");
    // Only a record with its own file needs disk space.
    let directives = serde_json::to_vec(&host.records("p").directives().unwrap()).unwrap();
    write_atomic(&host.run_dir("p", 0).join("pod.json"), &directives).unwrap();
    let draft = host.run_dir("p", 0).join("pod.json.draft");
    wait::until_true("the blocked draft", || std::fs::create_dir(&draft).is_ok());
    host.touch("sick");
    host.until_file("log", "+side -side +side");
}

pub(crate) fn the_stop_signal_follows_a_pre_stop_hook_that_outlasts_the_grace_period() {
    let hook = json!({"lifecycle": {"preStop": {"sleep": {"seconds": 1_000}}}});
    let host = start_task(json!({"containers": [process("a", &logged("a"), hook)]}));
    host.until_file("log", "+a");
    host.delete_pod("1s");
    host.until_file("log", "+a -a");
}

pub(crate) fn the_program_of_a_script_gets_the_signal_and_the_grace_period() {
    // `timeout` takes the program out of the shell's process group. It saves only after the shell is gone.
    // Its child reports the start: one that is forked after the signal would use the whole grace period.
    let save =
        "trap : TERM; while kill -0 $1; do sleep 0.02; done; sleep 0.2; echo saved >> log; exit";
    let script = format!(
        "timeout 1000 sh -c 'save() {{ {save}; }}; trap \"save $0\" TERM; (echo up >> log; exec sleep 1000) & wait' $$; echo done"
    );
    let containers = json!({"containers": [
        process("main", &script, json!({})), process("other", "exec sleep 1000", json!({})),
    ]});
    for spec in [
        json!({"command": ["sh", "-c", script]}),
        json!({"containers": [process("main", &script, json!({}))], "maxRunTime": "1h"}),
        containers.clone(),
        pod(json!({"restartPolicy": "Never"}), containers),
    ] {
        let host = start_task(spec.clone());
        host.until_file("log", "up");
        host.delete_pod("10m");
        match spec.get("containers") {
            Some(_) => host.until_container("main", &exited(143)),
            None => host.until_state("p", "Killed"),
        };
        assert_eq!(host.file("log"), "up saved", "{spec}");
    }
}
