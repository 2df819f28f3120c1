//! Images, containers, volumes, ports and probes: patches for a valid task, and the prefix of each
//! error.

use serde_json::{Value, json};

use super::error_messages;

#[test]
fn pod_fields_are_accepted() {
    let volumes = json!([
        {"name": "settings", "configMap": {"name": "c", "items": [{"key": "k", "path": "a/b", "mode": 0o400}]}},
        {"name": "keys", "secret": {"secretName": "s", "defaultMode": 0o600}},
        {"name": "scratch", "emptyDir": {"medium": "Memory", "sizeLimit": "64Mi"}},
        {"name": "data", "hostPath": {"path": "/srv", "type": "Directory"}},
        {"name": "all", "projected": {"sources": [{"configMap": {"name": "c"}}, {"downwardAPI": {}}]}},
        {"name": "plain"},
    ]);
    let probe = json!({"httpGet": {"port": "http", "path": "/"}, "periodSeconds": 5});
    let container = json!({
        "name": "web", "image": "app:1", "ports": [{"name": "http", "containerPort": 80}],
        "env": [{"name": "A", "value": "b"}, {"name": "P", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}],
        "volumeMounts": [{"name": "data", "mountPath": "/data", "subPath": "x", "readOnly": true, "recursiveReadOnly": "Enabled"}],
        "readinessProbe": probe, "lifecycle": {"preStop": {"exec": {"command": ["sync"]}}},
        "securityContext": {"runAsUser": 7, "procMount": "Default"},
        "terminationMessagePath": "/dev/termination-log", "resources": {"requests": {"cpu": "1"}},
    });
    for spec in [
        json!({"command": null, "image": "busybox:1.36"}),
        json!({"namespaceUser": true, "image": "busybox", "user": "app"}),
        json!({"namespaceUser": true, "securityContext": {"privileged": false, "capabilities": {"drop": ["ALL"]}}}),
        json!({"image": "busybox", "args": ["-c", "true"], "user": "app:users", "workingDir": "/srv"}),
        json!({"network": {"mode": "Bridge", "hostname": "web"}, "maxRunTime": "1h",
               "ports": [{"containerPort": 80, "hostPort": 0}, {"containerPort": 81, "hostPort": 0}]}),
        json!({"ports": [{"containerPort": 0, "hostPort": 0}]}),
        json!({"lifecycle": {"postStart": {"sleep": {"seconds": 1}}, "preStop": {"sleep": {"seconds": 2}}}}),
        json!({"command": null, "volumes": volumes, "containers": [container],
               "initContainers": [{"name": "main", "command": ["true"], "restartPolicy": "Always"}]}),
    ] {
        assert_eq!(
            error_messages("Task", &json!({ "spec": spec })),
            [""; 0],
            "{spec}"
        );
    }
}

/// Asserts that each spec patch causes exactly one error with the given prefix.
fn assert_errors(table: &[(Value, &str)]) {
    for (spec, expected) in table {
        let found = error_messages("Task", &json!({ "spec": spec }));
        let fits = found.len() == 1 && found[0].starts_with(expected);
        assert!(fits, "{spec}: {found:?}");
    }
}

/// Returns a task with only this container.
fn task_with_container(container: &Value) -> Value {
    json!({"command": null, "containers": [container]})
}

#[test]
fn a_task_is_one_process_or_several() {
    let (a, b) = (
        json!({"name": "a", "image": "i"}),
        json!({"name": "b", "image": "i"}),
    );
    assert_errors(&[
        (
            json!({"containers": [a]}),
            "spec.command: Forbidden: may not be set together with spec.containers",
        ),
        (
            json!({"command": null, "env": {"A": "b"}, "containers": [a]}),
            "spec.env: Forbidden",
        ),
        (
            json!({"command": null, "executor": "e", "image": "i"}),
            "spec.image: Forbidden: spec.executor runs",
        ),
        (
            json!({"command": null, "containers": [a, b, a]}),
            "spec.containers[2].name: Duplicate value: \"a\"",
        ),
        (
            json!({"initContainers": [{"name": "main", "image": "i"}]}),
            "spec.initContainers[0].name: Duplicate",
        ),
        (
            task_with_container(&json!({"name": "A", "image": "i"})),
            "spec.containers[0].name: Invalid value: \"A\": a lowercase RFC 1123 label",
        ),
        (
            task_with_container(&json!({"name": "a"})),
            "spec.containers[0].command: Required value",
        ),
        (
            task_with_container(
                &json!({"name": "a", "image": "i", "resources": {"requests": {"cpu": 2}, "limits": {"cpu": 1}}}),
            ),
            "spec.containers[0].resources.limits.cpu: Invalid value: 1: is less than the request, 2",
        ),
        (
            json!({"image": "a b"}),
            "spec.image: Invalid value: \"a b\": an image name must not contain spaces",
        ),
        (
            json!({"image": "a", "imagePullPolicy": "Sometimes"}),
            "spec.imagePullPolicy: Unsupported value",
        ),
        (
            json!({"workingDir": "../srv"}),
            "spec.workingDir: Invalid value",
        ),
        (
            json!({"maxRunTime": 0}),
            "spec.maxRunTime: Invalid value: 0: must be a positive duration",
        ),
    ]);
}

#[test]
fn unsupported_fields_are_rejected() {
    let with = |more: Value| {
        let mut container = json!({"name": "a", "image": "i"});
        super::merge(&mut container, &more);
        task_with_container(&container)
    };
    assert_errors(&[
        (
            with(json!({"volumeDevices": [{"name": "d", "devicePath": "/dev/x"}]})),
            "spec.containers[0].volumeDevices[0].name: Not found: \"d\"",
        ),
        (
            with(json!({"securityContext": {"seLinuxOptions": {"level": "s0"}}})),
            "spec.containers[0].securityContext.seLinuxOptions: Forbidden",
        ),
        (
            with(json!({"resources": {"claims": [{"name": "c"}]}})),
            "spec.containers[0].resources.claims: Forbidden",
        ),
        (
            with(json!({"lifecycle": {"preStop": {"httpGet": {"port": 80}}}})),
            "spec.containers[0].lifecycle.preStop.httpGet: Forbidden: only exec and sleep hooks",
        ),
        (
            json!({"volumes": [{"name": "v"}], "volumeMounts": [{"name": "v", "mountPath": "v", "subPath": "a", "subPathExpr": "$(A)"}]}),
            "spec.volumeMounts[0].subPathExpr: Invalid",
        ),
        (
            json!({"volumes": [{"name": "v", "emptyDir": {"medium": "HugePages"}}]}),
            "spec.volumes[0].emptyDir.medium: Unsupported value",
        ),
    ]);
}

#[test]
fn volumes_need_one_source_and_distinct_mount_paths() {
    let mounts = |mounts: Value| json!({"volumes": [{"name": "v"}], "volumeMounts": mounts});
    assert_errors(&[
        (
            json!({"volumes": [{"name": "v"}, {"name": "v"}]}),
            "spec.volumes[1].name: Duplicate value",
        ),
        (
            json!({"volumes": [{"name": "v", "emptyDir": {}, "hostPath": {"path": "/a"}}]}),
            "spec.volumes[0]: Forbidden: a volume may have only one of",
        ),
        (
            json!({"volumes": [{"name": "v", "secret": {}}]}),
            "spec.volumes[0].secret.secretName: Required value",
        ),
        (
            json!({"volumes": [{"name": "v", "hostPath": {"path": "/a/../b"}}]}),
            "spec.volumes[0].hostPath.path: Invalid",
        ),
        (
            json!({"volumes": [{"name": "v", "emptyDir": {"sizeLimit": "much"}}]}),
            "spec.volumes[0].emptyDir.sizeLimit: Inv",
        ),
        (
            json!({"volumes": [{"name": "v", "configMap": {"name": "c", "items": [{"key": "k", "path": "../k"}]}}]}),
            "spec.volumes[0].configMap.items[0].path: Invalid value: \"../k\": must not contain '..'",
        ),
        (
            json!({"volumes": [{"name": "v", "configMap": {"name": "c", "defaultMode": 4095}}]}),
            "spec.volumes[0].configMap.defaultMode: Invalid",
        ),
        (
            json!({"volumeMounts": [{"name": "w", "mountPath": "/w"}]}),
            "spec.volumeMounts[0].name: Not found: \"w\"",
        ),
        (
            mounts(json!([{"name": "v", "mountPath": "/"}])),
            "spec.volumeMounts[0].mountPath: Invalid",
        ),
        (
            mounts(json!([{"name": "v", "mountPath": "/v"}, {"name": "v", "mountPath": "/v/"}])),
            "spec.volumeMounts[1].mountPath: Duplicate",
        ),
        (
            mounts(json!([{"name": "v", "mountPath": "/v", "mountPropagation": "Bidirectional"}])),
            "spec.volumeMounts[0].mountPropagation: Forbidden",
        ),
        (
            mounts(json!([{"name": "v", "mountPath": "/v", "subPath": "/x"}])),
            "spec.volumeMounts[0].subPath: Invalid",
        ),
        (
            mounts(json!([{"name": "v", "mountPath": "/v", "recursiveReadOnly": "Enabled"}])),
            "spec.volumeMounts[0].recursiveReadOnly: Forbidden: requires readOnly",
        ),
    ]);
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table, one row for each rule")]
fn inconsistent_ports_users_and_probes_are_rejected() {
    let port = |port: Value| json!({"network": {"mode": "Bridge"}, "ports": [port]});
    assert_errors(&[
        (
            port(json!({"containerPort": 0})),
            "spec.ports[0].containerPort: Required",
        ),
        (
            port(json!({"containerPort": 80, "hostPort": 70_000})),
            "spec.ports[0].hostPort: Invalid",
        ),
        (
            port(json!({"containerPort": 80, "protocol": "SCTP"})),
            "spec.ports[0].protocol: Unsupported",
        ),
        (
            port(json!({"containerPort": 80, "name": "HTTP"})),
            "spec.ports[0].name: Invalid",
        ),
        (
            port(json!({"containerPort": 80, "hostIP": "here"})),
            "spec.ports[0].hostIP: Invalid",
        ),
        (
            json!({"ports": [{"containerPort": 80, "hostPort": 8080}]}),
            "spec.ports[0].hostPort: Invalid value: 8080: must match `containerPort`",
        ),
        (
            json!({"ports": [{"containerPort": 80}, {"containerPort": 80}]}),
            "spec.ports[1].containerPort: Invalid",
        ),
        (
            json!({"network": {"mode": "bridge"}}),
            "spec.network.mode: Invalid value: \"bridge\": must be spelled Bridge",
        ),
        (
            json!({"network": {"mode": "a/b"}}),
            "spec.network.mode: Invalid",
        ),
        (
            json!({"network": {"hostname": "A b"}}),
            "spec.network.hostname: Invalid",
        ),
        (
            json!({"readinessProbe": {"httpGet": {"port": 80, "host": "example.org"}}}),
            "spec.readinessProbe.httpGet.host: Forbidden: not supported by Stoa; omit it",
        ),
        (
            json!({"hostUsers": false, "initContainers": [{"name": "i", "command": ["true"]}]}),
            "spec.hostUsers: Invalid value: false: a user namespace needs an image",
        ),
        (
            json!({"rlimits": [{"resource": "STACK", "soft": 2, "hard": 1}]}),
            "spec.rlimits[0].soft: Invalid value: 2: must not exceed hard",
        ),
        (
            json!({"rlimits": [{"resource": "CORE", "soft": -1}]}),
            "spec.rlimits[0].soft: Invalid value: -1: must not be negative",
        ),
        (
            json!({"rlimits": [{"resource": "NOFILE", "soft": 64}]}),
            "spec.rlimits[0].soft: Invalid value: 64: the number of open files",
        ),
        (
            json!({"rlimits": [{"resource": "CORE"}, {"resource": "CORE"}]}),
            "spec.rlimits[1].resource: Invalid",
        ),
        (
            json!({"initProcess": false}),
            "spec.initProcess: Invalid value: false: applies only to images",
        ),
        (
            json!({"hostUsers": false, "image": "app", "securityContext": {"privileged": true}}),
            "spec.securityContext.privileged: Forbidden",
        ),
        (
            json!({"namespaceUser": true, "user": "root"}),
            "spec.user: Forbidden: a command without an image",
        ),
        (
            json!({"namespaceUser": true, "securityContext": {"fsGroup": 0}}),
            "spec.securityContext.fsGroup: Forbidden",
        ),
        (
            json!({"namespaceUser": true, "securityContext": {"capabilities": {"add": ["CHOWN"]}}}),
            "spec.securityContext.capabilities.add: Forbidden",
        ),
        (
            json!({"namespaceUser": true, "image": "app",
                   "initContainers": [{"name": "i", "command": ["true"], "securityContext": {"runAsUser": 0}}]}),
            "spec.initContainers[0].securityContext.runAsUser: Forbidden",
        ),
        (json!({"user": "a:b:c"}), "spec.user: Invalid"),
        (
            json!({"user": "a", "securityContext": {"runAsUser": 7}}),
            "spec.securityContext.runAsUser: Forbidden",
        ),
        (
            json!({"user": "root", "securityContext": {"runAsNonRoot": true}}),
            "spec.securityContext.runAsNonRoot: Inv",
        ),
        (
            json!({"securityContext": {"seccompProfile": {"type": "Localhost"}}}),
            "spec.securityContext.seccompProfile.localhostProfile: Required",
        ),
        (
            json!({"livenessProbe": {}}),
            "spec.livenessProbe: Required value: must specify a handler type",
        ),
        (
            json!({"livenessProbe": {"tcpSocket": {"port": "http"}}}),
            "spec.livenessProbe.tcpSocket.port: Invalid",
        ),
        (
            json!({"livenessProbe": {"tcpSocket": {"port": 1}, "successThreshold": 2}}),
            "spec.livenessProbe.successThreshold: Invalid",
        ),
        (
            json!({"startupProbe": {"exec": {}}}),
            "spec.startupProbe.exec.command: Required",
        ),
        (
            json!({"lifecycle": {"postStart": {}}}),
            "spec.lifecycle.postStart: Required",
        ),
    ]);
}
