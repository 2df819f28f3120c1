//! Tests the conversion of tasks and executors, by comparing specs in JSON.

use stoa_manifests::validate::validate;

use super::*;

fn info(more: &Value) -> Value {
    let mut info = json!({
        "name": "t", "task_id": {"value": "T1"}, "agent_id": {"value": "a1"},
        "resources": [{"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.1}}],
        "command": {"value": "x"},
    });
    let fields = info.as_object_mut().unwrap();
    fields.extend(more.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    info
}

/// Converts a task of a framework of `user`, and checks that the server accepts the spec.
fn convert(user: &str, more: &Value) -> Value {
    let spec = task(
        &info(more).into(),
        &json!({"user": user}).into(),
        "a1",
        None,
    )
    .unwrap();
    let object = json!({"metadata": {"name": "t"}, "spec": spec});
    let errors = validate("Task", &object);
    assert!(errors.is_empty(), "{more}: {errors:?}");
    object["spec"].clone()
}

/// Checks the fields that `expected` has, each named by its JSON pointer.
fn assert_fields(spec: &Value, expected: &Value) {
    for (pointer, value) in expected.as_object().unwrap() {
        let found = spec.pointer(pointer).unwrap_or(&Value::Null);
        assert_eq!(found, value, "{pointer} of {spec}");
    }
}

fn docker(more: &Value) -> Value {
    let mut container = json!({"type": "DOCKER", "docker": {"image": "app:1"}});
    let fields = container["docker"].as_object_mut().unwrap();
    fields.extend(more.as_object().unwrap().clone());
    container
}

fn mesos_image() -> Value {
    json!({"type": "MESOS", "mesos": {"image": {"type": "DOCKER", "docker": {"name": "app:1"}}}})
}

#[test]
fn commands_follow_the_rules_of_their_containerizer() {
    let direct = json!({"shell": false, "value": "/bin/a", "arguments": ["b", "c"]});
    let unnamed = json!({"shell": false, "arguments": ["b", "c"]});
    let (host, docker, image) = (json!({"type": "MESOS"}), docker(&json!({})), mesos_image());
    for (container, command, expected) in [
        (
            &host,
            &json!({"value": "a b"}),
            json!([["/bin/sh", "-c", "a b"], null, null]),
        ),
        (&host, &direct, json!([["/bin/a", "c"], null, "b"])),
        (&host, &unnamed, json!([["b", "c"], null, null])),
        (&image, &direct, json!([["/bin/a", "c"], null, "b"])),
        (&image, &unnamed, json!([null, ["b", "c"], null])),
        (&docker, &direct, json!([null, ["/bin/a", "b", "c"], null])),
        (&docker, &json!({"shell": false}), json!([null, null, null])),
    ] {
        let spec = convert("", &json!({"container": container, "command": command}));
        let found = json!([spec["command"], spec["args"], spec["mesos"]["argv0"]]);
        assert_eq!(found, expected, "{container} {command}");
    }
}

#[test]
fn docker_may_add_a_capability_that_a_pod_cannot_have_without_escalation() {
    let parameters = json!([
        {"key": "cap-add", "value": "CAP_SYS_ADMIN"},
        {"key": "security-opt", "value": "no-new-privileges"},
    ]);
    let spec = convert(
        "",
        &json!({"container": docker(&json!({"parameters": parameters}))}),
    );
    assert_eq!(spec["securityContext"]["allowPrivilegeEscalation"], false);
}

#[test]
fn docker_parameters_set_hosts_name_servers_and_variables() {
    let parameters = [
        ("add-host", "db:10.0.0.9"),
        ("add-host", "six=[::1]"),
        ("dns", "10.0.0.2"),
        ("dns-search", "corp.example"),
        ("env", "OWN"),
        ("env", "PATH"),
    ];
    let parameters = parameters.map(|(key, value)| json!({"key": key, "value": value}));
    let more = json!({
        "command": {"value": "x", "environment": {"variables": [{"name": "OWN", "value": "1"}]}},
        "container": docker(&json!({"parameters": parameters})),
    });
    let expected = json!({
        "/mesos/container": {
            "extraHosts": [{"name": "db", "ip": "10.0.0.9"}, {"name": "six", "ip": "::1"}],
            "nameservers": ["10.0.0.2"], "searchDomains": ["corp.example"],
        },
        "/env": {"OWN": "1", "MESOS_ALLOCATION_ROLE": "*"},
    });
    assert_fields(&convert("", &more), &expected);
}

#[test]
fn the_user_is_the_commands_or_else_the_frameworks() {
    let parameter = docker(&json!({"parameters": [{"key": "user", "value": "web"}]}));
    let docker = docker(&json!({}));
    for (framework, own, container, expected) in [
        ("", "", Value::Null, json!([null, null])),
        ("alice", "", Value::Null, json!([null, "alice"])),
        ("alice", "bob", Value::Null, json!([null, "bob"])),
        ("root", "", mesos_image(), json!(["root", "root"])),
        ("root", "", docker.clone(), json!([null, null])),
        ("alice", "", docker, json!(["alice", "alice"])),
        ("alice", "", parameter, json!(["web", null])),
    ] {
        let more = json!({"command": {"value": "x", "user": own}, "container": container});
        let spec = convert(framework, &more);
        assert_eq!(
            json!([spec["user"], spec["mesos"]["user"]]),
            expected,
            "{more}"
        );
    }
}

#[test]
fn a_plain_task_has_no_container_settings() {
    let command = json!({
        "value": "x", "environment": {"variables": [{"name": "A", "value": "b"}]},
        "uris": [{"value": "http://h/f.jar", "output_file": "lib/f.jar", "extract": false}],
    });
    let more = json!({
        "command": command, "kill_policy": {"grace_period": {"nanoseconds": 5_000_000_000_i64}},
        "container": {"type": "MESOS", "network_infos": [{"ip_addresses": [{}]}]},
        "limits": {"cpus": {"value": 1.0}, "mem": {"value": f64::MAX}},
    });
    let expected = json!({
        "/env": {"A": "b", "MESOS_ALLOCATION_ROLE": "*"}, "/uris/0/output": "lib/f.jar",
        "/killPolicy/gracePeriod": "5s", "/limits": {"cpus": "1", "mem": "1125899906842624"},
        "/network": null, "/securityContext": null, "/mesos/container": null,
    });
    assert_fields(&convert("root", &more), &expected);
}

#[test]
fn an_app_of_marathon_is_converted() {
    let mapping = json!([{"host_port": 31_000, "container_port": 80, "protocol": "tcp"}]);
    let parameters = [
        ("label", "MESOS_TASK_ID=T1"),
        ("shm-size", "1gb"),
        ("ulimit", "memlock=-1"),
        ("cap-add", "IPC_LOCK"),
        ("log-driver", "none"),
        ("cpu-quota", "150000"),
        ("tmpfs", "/run:rw,size=1m"),
    ];
    let mut container = docker(&json!({
        "network": "BRIDGE", "port_mappings": mapping, "force_pull_image": true,
        "parameters": parameters.map(|(key, value)| json!({"key": key, "value": value})),
    }));
    container["network_infos"] = json!([{"name": "mesos-bridge", "port_mappings": mapping}]);
    container["volumes"] = json!([
        {"container_path": "/certs", "host_path": "/etc/ssl", "mode": "RO"},
        {"container_path": "/var/lib/db", "host_path": "data", "mode": "RW"},
    ]);
    let health = json!({"type": "HTTP", "http": {"port": 80}, "interval_seconds": 0.5});
    let expected = json!({
        "/image": "app:1", "/imagePullPolicy": "Always", "/network": {"mode": "Bridge"},
        "/ports": [{"containerPort": 80, "hostPort": 31_000, "protocol": "TCP"}],
        "/volumes/0/hostPath/path": "/etc/ssl", "/volumeMounts/0/readOnly": true,
        "/volumes/1/sandbox": {"path": "data"}, "/volumes/2/emptyDir/sizeLimit": "1Gi",
        "/volumes/3/emptyDir/sizeLimit": "1Mi", "/limits/cpus": "1500m",
        "/securityContext/capabilities": {"add": ["IPC_LOCK"]},
        "/mesos/container/rlimits": [{"resource": "MEMLOCK"}],
        "/mesos/container/healthCheck": {
            "port": 80, "path": "/", "delayMs": 15_000, "intervalMs": 500, "timeoutMs": 20_000,
            "graceMs": 10_000, "failuresMax": 3,
        },
    });
    let more = json!({"container": container, "health_check": health});
    assert_fields(&convert("root", &more), &expected);
}

#[test]
fn secrets_are_references_or_values() {
    let mut container = mesos_image();
    let image = &mut container["mesos"]["image"]["docker"];
    image["config"] = json!({"type": "REFERENCE", "reference": {"name": "/team/registry"}});
    image["credential"] = json!({"principal": "p", "secret": "s"});
    let variable = json!({"name": "A", "type": "SECRET", "secret": {"value": {"data": "aGk="}}});
    let command = json!({"value": "x", "environment": {"variables": [variable]}});
    let expected = json!({
        "/imagePullSecrets/0/name": "team.registry",
        "/mesos/container/secretEnv": [{"name": "A", "secret": "mesos-inline-f4fe4631995d5108", "key": "value"}],
        "/mesos/container/inlineSecrets/mesos-inline-f4fe4631995d5108": {"value": "aGk="},
    });
    let more = json!({"container": container, "command": command});
    let spec = convert("", &more);
    assert_fields(&spec, &expected);
    let login = spec["imagePullSecrets"][1]["name"].as_str().unwrap();
    assert!(spec["mesos"]["container"]["inlineSecrets"][login][".dockerconfigjson"].is_string());
}

#[test]
fn a_task_in_a_custom_executor_is_only_passed_on() {
    let own = json!({"executor_id": {"value": "E"}, "command": {"value": "./run"}});
    let more = json!({
        "command": null, "executor": own, "health_check": {"type": "UNKNOWN"},
        "container": docker(&json!({"volume_driver": "rexray"})),
    });
    let framework = json!({"user": "alice"});
    let spec = task(
        &info(&more).into(),
        &framework.clone().into(),
        "a1",
        Some("f.e".to_owned()),
    )
    .unwrap();
    let expected = json!({
        "/executor": "f.e", "/command": null, "/image": null, "/mesos": {"task": info(&more)},
    });
    assert_fields(&json!(spec), &expected);
    let expected = json!({"/command/2": "./run", "/mesos/user": "alice", "/mesos/executor": own});
    assert_fields(
        &json!(executor(&own.clone().into(), &framework.into()).unwrap()),
        &expected,
    );
}

#[test]
fn a_default_executor_has_a_network_but_no_command() {
    let container = json!({"type": "MESOS", "network_infos": [{"name": "dcos"}]});
    let own = json!({"executor_id": {"value": "E"}, "type": "DEFAULT", "container": container});
    let spec = executor(&own.into(), &json!({"user": "alice"}).into()).unwrap();
    assert!(spec.is_default_executor());
    assert_eq!(spec.network.unwrap().mode, "dcos");
}

#[test]
fn invalid_tasks_are_rejected_with_a_reason() {
    let container = |mut fields: Value| {
        fields["type"] = "MESOS".into();
        json!({"container": fields})
    };
    let rlimit = json!({"type": "RLMT_NOFILE", "soft": 2, "hard": 1});
    let parameter = |key: &str, value: &str| json!({"container": docker(&json!({"parameters": [{"key": key, "value": value}]}))});
    let check = json!({"type": "COMMAND", "command": {"command": {"value": "x", "user": "b"}}});
    for (more, words) in [
        (json!({"command": null}), "at least one"),
        (json!({"executor": {}}), "at least one"),
        (json!({"agent_id": {"value": "a2"}}), "invalid agent a2"),
        (json!({"task_id": {"value": "a/b"}}), "slashes"),
        (json!({"command": {"shell": true}}), "'value'"),
        (json!({"resources": []}), "no resources"),
        (
            json!({"limits": {"cpus": {"value": 0.05}}}),
            "below its request",
        ),
        (
            json!({"max_completion_time": {"nanoseconds": -1}}),
            "non-negative",
        ),
        (
            json!({"health_check": {"type": "HTTP"}}),
            "invalid health check",
        ),
        (json!({"check": check}), "the task's user"),
        (parameter("log-driver", "x"), "'log-driver'"),
        (parameter("add-host", "db:host-gateway"), "not an IP"),
        (parameter("add-host", "a b:10.0.0.9"), "not a DNS name"),
        (parameter("dns", "ns.example"), "not an IP address"),
        (parameter("env", "=1"), "NAME or NAME=VALUE"),
        (
            json!({"container": docker(&json!({"network": "USER"}))}),
            "needs a name",
        ),
        (container(json!({"docker": {"image": "a"}})), "type DOCKER"),
        (container(json!({"linux_info": {"shm_size": 1}})), "PRIVATE"),
        (
            container(json!({"rlimit_info": {"rlimits": [rlimit]}})),
            "'NOFILE'",
        ),
        (
            container(json!({"volumes": [{"image": {}}]})),
            "container.volumes[0].image: ",
        ),
    ] {
        let problem = task(&info(&more).into(), &json!({}).into(), "a1", None).unwrap_err();
        assert!(problem.contains(words), "{more}: {problem}");
    }
}
