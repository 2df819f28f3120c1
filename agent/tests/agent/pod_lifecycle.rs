//! The life of a Pod's containers: order, restarts, hooks, probes, deadlines and deletion.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::thread;

use serde_json::json;

use super::image_host::{extended, pod};
use super::pod_host::{await_file, exec, exited, logged, process, waiting};
use super::test_host::TestHost;

pub(crate) fn a_container_restarts_alone_and_backs_off() {
    let host = TestHost::started();
    let failing = format!(
        "echo x >> runs; n=$(wc -l < runs); echo run $n; {}; exit $n",
        await_file("go$n")
    );
    let containers = [
        process("failing", &failing, json!({})),
        process("other", &logged("other"), json!({})),
    ];
    host.start_pod("Always", json!({"containers": containers}));
    let first = host.until_instance("failing", 0);
    host.until_events("failing", "Created Started");
    host.touch("go1");
    let second = host.until_instance("failing", 1);
    let last = &second["lastState"]["terminated"];
    assert_eq!(
        (&last["exitCode"], &last["reason"]),
        (&json!(1), &json!("Error"))
    );
    assert_eq!(last["containerID"], first["containerID"]);
    assert_ne!(second["containerID"], first["containerID"]);
    host.touch("go2");
    let status = host.until_container("failing", &waiting("CrashLoopBackOff"));
    assert_eq!(status["lastState"]["terminated"]["exitCode"], 2);
    assert_eq!(status["ready"], false);
    host.until_events("failing", "Started Started BackOff");
    let log = format!("{}?container=failing", host.log_path("p", 0));
    assert_eq!(host.get("stoa:servers", &log).1, "run 2\n");
    assert_eq!(host.until_instance("other", 0)["ready"], true);
    host.until_file("log", "+other");
    assert_eq!(host.cluster.states("p").last().unwrap(), "Running");
    host.delete_pod("20s");
    host.until_container("other", &exited(0));
    host.until_events("other", "Killing");
}

pub(crate) fn a_restart_reads_the_environment_again() {
    let host = TestHost::started();
    let source = json!({"fieldRef": {"fieldPath": "metadata.annotations['mode']"}});
    let env = json!({"env": [{"name": "MODE", "valueFrom": source}]});
    let script = format!("echo mode=$MODE >> log; {}; rm go", await_file("go"));
    let main = process("main", &script, env);
    host.start_pod("Always", json!({"containers": [main]}));
    host.until_file("log", "mode=");
    let change = json!({"metadata": {"annotations": {"mode": "new"}}});
    host.cluster.put("p", &change);
    host.touch("go");
    host.until_file("log", "mode= mode=new");
}

pub(crate) fn a_failed_container_fails_the_pod_once_the_others_have_ended() {
    let host = TestHost::started();
    let fallback = json!({"terminationMessagePolicy": "FallbackToLogsOnError"});
    let containers = [
        process("failing", "echo last words; exit 3", fallback),
        process("typo", "", json!({"command": ["no-such-program"]})),
        process("other", &await_file("go"), json!({})),
    ];
    host.start_pod("Never", json!({"containers": containers}));
    let failed = host.until_container("failing", &exited(3));
    assert_eq!(failed["state"]["terminated"]["message"], "last words\n");
    let refused = host.until_container("typo", &exited(128));
    assert_eq!(refused["state"]["terminated"]["reason"], "StartError");
    host.until_instance("other", 0);
    host.touch("go");
    assert_eq!(host.until_state("p", "Failed")["exitCode"], 3);
    let ended = &host.container_status("other")["state"]["terminated"];
    assert_eq!(ended["reason"], "Completed");
}

pub(crate) fn containers_start_in_order_and_sidecars_stop_last() {
    let host = TestHost::started();
    let sidecar = |name: &str| {
        // The hook ends once the sidecar handles its stop signal.
        let hook = exec(&format!("until grep -q +{name} log; do sleep 0.02; done"));
        let fields = json!({"restartPolicy": "Always", "lifecycle": {"postStart": hook}});
        process(name, &logged(name), fields)
    };
    let init = format!("{}; echo init >> log", await_file("go"));
    let init = [
        sidecar("a"),
        process("init", &init, json!({})),
        sidecar("b"),
    ];
    let main = process("main", &logged("main"), json!({}));
    host.start_pod(
        "Always",
        json!({"initContainers": init, "containers": [main]}),
    );
    host.until_instance("init", 0);
    host.until_container("main", &waiting("PodInitializing"));
    host.touch("go");
    host.until_file("log", "+a init +b +main");
    host.until_container("init", &extended(exited(0), json!({"ready": true})));
    host.delete_pod("20s");
    assert_eq!(host.until_state("p", "Killed")["exitCode"], 0);
    assert_eq!(host.file("log"), "+a init +b +main -main -b -a");
}

pub(crate) fn a_failed_init_container_keeps_the_others_from_starting() {
    for policy in ["Never", "Always"] {
        let host = TestHost::started();
        let init = process("init", "exit 4", json!({}));
        let main = process("main", &logged("main"), json!({}));
        host.start_pod(
            policy,
            json!({"initContainers": [init], "containers": [main]}),
        );
        if policy == "Always" {
            host.until_container("init", &waiting("CrashLoopBackOff"));
            host.delete_pod("20s");
            host.until_state("p", "Killed");
        } else {
            host.until_state("p", "Failed");
        }
        host.until_container("init", &exited(4));
        host.until_container("main", &waiting("PodInitializing"));
        assert_eq!(host.file("log"), "");
    }
}

pub(crate) fn hooks_send_requests_and_sleep() {
    let host = TestHost::started();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let get = |path: &str| json!({"httpGet": {"port": "hooks", "path": path}});
    let fields = json!({
        "ports": [{"name": "hooks", "containerPort": port}],
        "lifecycle": {"postStart": get("/up?a=b"), "preStop": get("go down")},
    });
    let sleep = json!({"lifecycle": {"preStop": {"sleep": {"seconds": 1_000}}}});
    let containers = [
        process("http", &logged("http"), fields),
        process("sleeper", "exec sleep 1000", sleep),
    ];
    let server = thread::spawn(move || {
        [(); 2].map(|()| {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let mut head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            stream.write_all(b"HTTP/1.1 204 \r\n\r\n").unwrap();
            head.remove(0)
        })
    });
    host.start_pod("Always", json!({"containers": containers}));
    host.until_instance("sleeper", 0);
    host.until_file("log", "+http");
    host.delete_pod("1000s");
    host.until_container("http", &exited(0));
    let requests = server.join().unwrap();
    assert_eq!(
        requests,
        ["GET /up?a=b HTTP/1.1", "GET /go%20down HTTP/1.1"]
    );
    host.until_instance("sleeper", 0);
    // A later deletion shortens the grace period, which cuts the hook short.
    host.delete_pod("0s");
    host.until_state("p", "Killed");
    host.until_container("sleeper", &exited(143));
}

pub(crate) fn a_failed_post_start_hook_restarts_its_container() {
    let host = TestHost::started();
    let hook = exec("test -e once || ! touch once");
    let fields = json!({"lifecycle": {"postStart": hook}});
    let main = process("main", "exec sleep 1000", fields);
    host.start_pod("OnFailure", json!({"containers": [main]}));
    let status = host.until_instance("main", 1);
    assert_eq!(status["lastState"]["terminated"]["exitCode"], 143);
    host.until_events("main", "FailedPostStartHook Killing Started");
}

pub(crate) fn probes_act_on_their_own_container() {
    let host = TestHost::started();
    let probe = |script| {
        let times = json!({"periodSeconds": 1, "timeoutSeconds": 20, "failureThreshold": 1});
        extended(exec(script), times)
    };
    let liveness = json!({
        "livenessProbe": probe("! rm sick"), "lifecycle": {"preStop": exec("echo hook >> log")},
    });
    let readiness = json!({
        "readinessProbe": probe("test -e '$(FILE)'"), "env": [{"name": "FILE", "value": "ready"}],
    });
    let containers = [
        process("live", &logged("live"), liveness),
        process("ready", "exec sleep 1000", readiness),
    ];
    host.start_pod("OnFailure", json!({"containers": containers}));
    host.until_file("log", "+live");
    assert_eq!(host.until_instance("ready", 0)["ready"], false);
    host.touch("sick");
    host.until_file("log", "+live hook -live +live");
    host.until_instance("live", 1);
    host.until_events("live", "Unhealthy Killing Started");
    host.touch("ready");
    host.until_container("ready", &json!({"ready": true, "restartCount": 0}));
}

pub(crate) fn an_http_probe_follows_ten_redirects() {
    let host = TestHost::started();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let get = json!({"port": listener.local_addr().unwrap().port(), "path": "/0"});
    let probe = json!({"httpGet": get, "periodSeconds": 1, "timeoutSeconds": 60});
    let main = process("main", "exec sleep 1000", json!({"startupProbe": probe}));
    // The first probe fails after one redirect. The second gets nothing but redirects.
    let server = thread::spawn(move || {
        let paths = (1..=13).map(|count| {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let status = if count == 2 { 500 } else { 302 };
            let response = format!("HTTP/1.1 {status} \r\nLocation: /{count}\r\n\r\n");
            stream.write_all(response.as_bytes()).unwrap();
            head[0].split(' ').nth(1).unwrap().to_owned()
        });
        paths.collect::<String>()
    });
    host.start_pod("Always", json!({"containers": [main]}));
    host.until_events("main", "Unhealthy");
    host.until_container("main", &json!({"started": true, "restartCount": 0}));
    assert_eq!(server.join().unwrap(), "/0/1/0/3/4/5/6/7/8/9/10/11/12");
}

pub(crate) fn a_forbidden_sysctl_or_an_unknown_runtime_handler_ends_the_pod() {
    let sysctl = |name: &str| json!({"sysctls": [{"name": name, "value": "1"}]});
    let handler = json!({"runtimeHandler": "kata"});
    for (settings, state, reason, words) in [
        (
            sysctl("vm.no_such"),
            "Failed",
            "SysctlForbidden",
            "the whole host",
        ),
        (
            sysctl("net.no_such"),
            "Failed",
            "SysctlForbidden",
            "the host's network",
        ),
        (
            handler,
            "Error",
            "TaskInvalid",
            "no runtime handler \"kata\"",
        ),
    ] {
        let host = TestHost::started();
        let main = process("main", "true", json!({"image": "oci:/no/such/layout:1"}));
        host.change_pod(&pod(settings, json!({"containers": [main]})));
        let status = host.until_state("p", state);
        assert_eq!(status["reason"], reason, "{status}");
        assert!(
            status["message"].as_str().unwrap().contains(words),
            "{status}"
        );
    }
}

pub(crate) fn a_deadline_ends_a_running_or_a_waiting_pod() {
    let secret =
        json!({"env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}]});
    for (fields, before) in [
        (json!({}), json!({"ready": true})),
        (secret, waiting("CreateContainerConfigError")),
    ] {
        let host = TestHost::started();
        let main = process("main", "exec sleep 1000", fields);
        host.start_pod("Always", json!({"containers": [main]}));
        host.until_container("main", &before);
        host.change_pod(&json!({"pod": {"activeDeadline": "1ms"}}));
        let status = host.until_state("p", "Failed");
        assert_eq!(status["reason"], "DeadlineExceeded", "{status}");
    }
}

pub(crate) fn an_ephemeral_container_runs_once_beside_the_others() {
    let host = TestHost::started();
    let main = process("main", &logged("main"), json!({}));
    host.start_pod("Always", json!({"containers": [main]}));
    host.until_file("log", "+main");
    let debug = json!({"container": process("debug", "echo seen; exit 5", json!({}))});
    host.change_pod(&json!({"pod": {"ephemeralContainers": [debug]}}));
    host.until_container("debug", &exited(5));
    let log = format!("{}?container=debug", host.log_path("p", 0));
    assert_eq!(host.get("stoa:servers", &log).1, "seen\n");
    host.delete_pod("20s");
    assert_eq!(host.until_state("p", "Killed")["exitCode"], 0);
    assert_eq!(host.file("log"), "+main -main");
    assert_eq!(host.container_status("debug")["restartCount"], 0);
}
