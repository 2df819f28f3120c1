//! The namespaces and privileges of a Pod's containers.

use std::fs;

use serde_json::json;

use super::image_host::{ImageHost, pod};

pub(crate) fn a_pod_has_the_defaults_of_kubernetes() {
    let host = ImageHost::new();
    let script = "echo $$ > /proc/1/fd/1; grep -E '^CapEff:' /proc/1/status; cat /proc/1/oom_score_adj
                  echo /* ${STOA_SANDBOX-none}; stat -c %a /dev/shm; exec grep Seccomp: /proc/1/status";
    let own = fs::read_to_string("/proc/self/status").unwrap();
    let seccomp = own.lines().find(|line| line.starts_with("Seccomp:"));
    assert_eq!(
        host.run("p", script, json!({}), pod(json!({}), json!({}))),
        format!(
            "1\nCapEff:\t00000000a00405fb\n1000\n/bin /dev /etc /lib /lib64 /proc /sys /usr none\n1777\n{}\n",
            seccomp.unwrap()
        )
    );
}

pub(crate) fn pid_1_is_entered_hooked_and_stopped() {
    let host = ImageHost::new();
    let script = "trap 'echo stopped; exit 7' TERM; echo up; sleep 1000 & wait";
    let hook = json!({"exec": {"command": ["sh", "-c", "echo hook > /proc/1/fd/1"]}});
    let fields = json!({"lifecycle": {"preStop": hook}, "securityContext": {"runAsUser": 1_000}});
    let container = host.container("main", script, fields);
    host.start("p", &[container], pod(json!({}), json!({})));
    host.until_output("p", "main", "up\n");
    let seen = host.exec("p", "main", "cat /proc/1/comm; echo $HOME");
    assert_eq!(seen, "sh\n/srv\n");
    assert_eq!(host.stop("p", "20s")["exitCode"], 7);
    assert_eq!(host.output("p", "main"), "up\nhook\nstopped\n");
}

pub(crate) fn containers_share_memory_and_on_request_their_processes() {
    let host = ImageHost::new();
    let shared = json!({"shareProcessNamespace": true});
    let containers = [
        host.container("first", "sleep 1000 & echo $! > /dev/shm/left", json!({})),
        host.container("one", "echo $$ > /dev/shm/one; exec sleep 1000", json!({})),
        host.container("two", "exec sleep 1000", json!({})),
    ];
    let init = json!({"initContainers": containers[..1]});
    host.start("p", &containers[1..], pod(shared, init));
    host.exec("p", "two", "grep -x sleep /proc/$(cat /dev/shm/one)/comm");
    // The process that the first container left is killed, and the pause process reaps it.
    host.exec("p", "two", "! test -e /proc/$(cat /dev/shm/left)");
    let pause = "cat /proc/1/comm; grep CapPrm /proc/1/status; wc -l < /proc/1/mounts";
    let seen = host.exec("p", "two", pause);
    assert_eq!(seen, "pause\nCapPrm:\t0000000000000000\n1\n");
    host.stop("p", "20s");
}

pub(crate) fn a_pod_may_have_the_namespaces_of_the_host() {
    let host = ImageHost::new();
    let script = "readlink /proc/self/ns/pid /proc/self/ns/ipc; stat -c %d /dev/shm";
    let mut command = std::process::Command::new("sh");
    let own = command.args(["-c", script]).output().unwrap().stdout;
    let own = String::from_utf8(own).unwrap();
    let settings = json!({"hostPID": true, "hostIPC": true});
    let seen = host.run("host", script, json!({}), pod(settings, json!({})));
    assert_eq!(seen, own);
    let seen = host.run("own", script, json!({}), pod(json!({}), json!({})));
    assert!(seen.lines().zip(own.lines()).all(|(a, b)| a != b), "{seen}");
}

pub(crate) fn a_sysctl_applies_to_the_pod() {
    let settings = json!({"sysctls": [
        {"name": "kernel.shm_rmid_forced", "value": "1"},
        {"name": "net/core/somaxconn", "value": "777"},
    ]});
    let files = ["kernel/shm_rmid_forced", "net/core/somaxconn"];
    let on_host = || files.map(|file| fs::read(format!("/proc/sys/{file}")).unwrap());
    let before = on_host();
    let script = format!("cd /proc/sys; cat {}", files.join(" "));
    let spec = pod(settings, json!({"network": {"mode": "None"}}));
    assert_eq!(
        ImageHost::new().run("p", &script, json!({}), spec),
        "1\n777\n"
    );
    assert_eq!(on_host(), before);
}

pub(crate) fn a_pod_may_have_a_user_namespace() {
    let host = ImageHost::with_image(&json!({"Volumes": {"/data": {}}}), |_| {});
    let script = "touch /data/a /dev/shm/a; echo $$ $(stat -c %u / /data /data/a /dev/shm/a)
                  read inside outside count < /proc/1/uid_map; echo $count";
    let spec = pod(json!({}), json!({"hostUsers": false}));
    assert_eq!(host.run("p", script, json!({}), spec), "1 0 0 0 0\n65536\n");
}

pub(crate) fn has_app_armor() -> Result<(), String> {
    if !stoa_agent::host_features().app_armor {
        return Err("this host has no AppArmor; use e2e/vm/vm.sh".to_owned());
    }
    let has_parser = |dir| std::path::Path::new(dir).join("apparmor_parser").exists();
    if !["/usr/sbin", "/sbin", "/usr/bin"]
        .into_iter()
        .any(has_parser)
    {
        return Err("apparmor_parser is not installed".to_owned());
    }
    if !std::path::Path::new("/sys/kernel/security/apparmor").exists() {
        return Err("securityfs is not mounted at /sys/kernel/security".to_owned());
    }
    Ok(())
}

pub(crate) fn app_armor_confines_a_container_and_what_enters_it() {
    let host = ImageHost::new();
    let profile = "cat /proc/self/attr/apparmor/current";
    let script = format!("{profile}; mount -t tmpfs x /mnt || echo denied; exec sleep 1000");
    let container = |name: &str, mut context: serde_json::Value| {
        context["capabilities"] = json!({"add": ["SYS_ADMIN"]});
        let script = format!("mkdir /mnt; {script}");
        host.container(name, &script, json!({"securityContext": context}))
    };
    let own = |type_: &str, name: Option<&str>| json!({"appArmorProfile": {"type": type_, "localhostProfile": name}});
    let containers = [
        container("main", json!({})),
        container("free", own("Unconfined", None)),
        container("missing", own("Localhost", Some("missing"))),
    ];
    let shared = json!({"securityContext": own("RuntimeDefault", None)});
    host.start("p", &containers, pod(json!({}), shared));
    host.until_output("p", "main", "stoa-default (enforce)\ndenied\n");
    assert_eq!(host.exec("p", "main", profile), "stoa-default (enforce)\n");
    host.until_output("p", "free", "unconfined\n");
    host.until_status_has("p", "it is not loaded on this host");
    host.stop("p", "1s");
}
