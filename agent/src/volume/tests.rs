//! Table tests of environments and volume files against Kubernetes' rules.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::ByteString;
use serde_json::{Value, json};
use stoa_manifests::wire::{ConfigData, config_key};
use stoa_runtime::container_spec::RunContainer;
use stoa_runtime::detect::DetectedResources;

use super::*;

/// The ConfigMap `c` and the Secret `s`, each with one text key and one binary key.
fn sources() -> ConfigSources {
    let word = |text: &str| text.to_owned();
    let binary = ByteString(vec![0xff, 0]);
    let map = ConfigData {
        uid: String::new(),
        text: [(word("A"), word("a")), (word("app.conf"), word("x=1"))].into(),
        bytes: [(word("BIN"), binary.clone())].into(),
    };
    let secret = ConfigData {
        uid: String::new(),
        text: BTreeMap::new(),
        bytes: [
            (word("PASSWORD"), ByteString(b"$(A)".to_vec())),
            (word("BIN"), binary),
            (word(".dockerconfigjson"), ByteString(b"{}".to_vec())),
        ]
        .into(),
    };
    let old = ConfigData {
        uid: String::new(),
        text: BTreeMap::new(),
        bytes: [(word(".dockercfg"), ByteString(b"{}".to_vec()))].into(),
    };
    let objects = [
        (config_key("configmaps", "ns", "c"), map),
        (config_key("secrets", "ns", "s"), secret),
        (config_key("secrets", "ns", "old"), old),
        (config_key("secrets", "other", "far"), ConfigData::default()),
    ];
    ConfigSources {
        identity: DownwardIdentity {
            namespace: "ns".into(),
            name: "t".into(),
            uid: "u".into(),
            agent: "a1".into(),
            pod_uid: None,
            service_account: "robot".into(),
        },
        labels: [
            (word("app"), word("web")),
            (word("b"), word("say \"hi\"\n")),
        ]
        .into(),
        annotations: BTreeMap::new(),
        objects: Arc::new(objects.into()),
        tokens: IssuedTokens::new(),
        default_limits: DetectedResources {
            cores: 4,
            memory_bytes: 1 << 30,
            disk_bytes: 0,
        }
        .capacity(),
    }
}

fn format_env(env: &BTreeMap<String, String>) -> String {
    let words = env.iter().map(|(name, value)| format!("{name}={value}"));
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the environment as text, or part of the error: `?` for missing, `!` for invalid.
fn env_of(container: Value) -> String {
    let mut container = container;
    container["name"] = "main".into();
    let container: Container = serde_json::from_value(container).unwrap();
    let given = [("STOA_TASK".to_owned(), "t".to_owned())].into();
    match environment(&container, &sources(), &given) {
        Ok(env) => format_env(&env),
        Err(VolumeConfigError::Missing(text)) => format!("?{text}"),
        Err(VolumeConfigError::Invalid(text)) => format!("!{text}"),
    }
}

#[test]
fn variables_by_kubernetes_rules() {
    let from = |source: Value| json!({"env": [{"name": "X", "valueFrom": source}]});
    let field = |path: &str| from(json!({"fieldRef": {"fieldPath": path}}));
    for (container, expected) in [
        (json!({}), ""),
        (
            json!({"envFrom": [{"configMapRef": {"name": "c"}}]}),
            "A=a app.conf=x=1",
        ),
        (
            json!({"envFrom": [{"prefix": "P_", "configMapRef": {"name": "c"}}], "env": [{"name": "P_A", "value": "b"}]}),
            "P_A=b P_app.conf=x=1",
        ),
        // Values from other sources are not expanded.
        (
            json!({"env": [
                {"name": "A", "value": "1"},
                {"name": "B", "value": "$(A) $(C) $$(A) $(STOA_TASK)"},
                {"name": "C", "valueFrom": {"secretKeyRef": {"name": "s", "key": "PASSWORD"}}},
            ]}),
            "A=1 B=1 $(C) $(A) t C=$(A)",
        ),
        (
            json!({"envFrom": [{"configMapRef": {"name": "none", "optional": true}}]}),
            "",
        ),
        (
            json!({"envFrom": [{"secretRef": {"name": "none"}}]}),
            "?the Secret \"none\"",
        ),
        (
            json!({"envFrom": [{"secretRef": {"name": "far"}}]}),
            "?the Secret \"far\"",
        ),
        (
            from(json!({"configMapKeyRef": {"name": "c", "key": "no"}})),
            "?the key \"no\" of the ConfigMap \"c\", for the variable X",
        ),
        (
            from(json!({"configMapKeyRef": {"name": "c", "key": "no", "optional": true}})),
            "",
        ),
        (
            from(json!({"secretKeyRef": {"name": "s", "key": "BIN"}})),
            "!env X: the key \"BIN\" of \"s\" is not text: mount it as a file",
        ),
        (field("metadata.name"), "X=t"),
        (field("metadata.uid"), "X=u"),
        (field("spec.nodeName"), "X=a1"),
        (field("spec.serviceAccountName"), "X=robot"),
        (field("metadata.labels['app']"), "X=web"),
        (field("metadata.annotations['none']"), "X="),
        (
            json!({"env": [{"name": "A=B", "value": ""}]}),
            "!env: \"A=B\" is not a valid variable name",
        ),
    ] {
        assert_eq!(env_of(container.clone()), expected, "{container}");
    }
    assert!(
        env_of(field("spec.color")).starts_with("!env X: fieldPath \"spec.color\" is not known")
    );
    assert!(env_of(from(json!({}))).starts_with("!env X: valueFrom names no source"));
}

#[test]
fn variables_of_the_run_can_be_referred_to() {
    let env = json!([{"name": "X", "value": "$(HOME) $(STOA_SANDBOX) $(PORT_WEB)"}]);
    let all = ["HOME", "STOA_SANDBOX"].map(|name| (name.to_owned(), "/box".to_owned()));
    for (image, expected) in [
        (None, "X=/box /box 31000"),
        (Some("busybox"), "X=$(HOME) /mnt/stoa/sandbox 31000"),
    ] {
        let container = json!({"name": "main", "env": env, "image": image});
        let port = json!({"name": "web", "containerPort": 80, "hostPort": 31000});
        let pod = RunContainers {
            containers: vec![RunContainer {
                spec: serde_json::from_value(container).unwrap(),
                ..RunContainer::default()
            }],
            ports: vec![serde_json::from_value(port).unwrap()],
            ..RunContainers::default()
        };
        let made = resolve_content(&pod, &sources(), &all.clone().into());
        let made = made.unwrap_or_else(|problem| panic!("{problem:?}"));
        assert_eq!(format_env(&made.env["main"]), expected);
    }
}

#[test]
fn nested_references_are_bounded_in_size() {
    let name = |n: usize| format!("V{n}");
    let wide =
        |n: usize| json!({"name": name(n), "value": format!("$({})", name(n - 1)).repeat(100)});
    let mut env = vec![json!({"name": "V0", "value": "0123456789"})];
    env.extend((1..9).map(wide));
    let found = env_of(json!({ "env": env }));
    assert!(found.starts_with("!env V3: "), "{found}");
}

#[test]
fn amounts_are_rounded_up() {
    let resources =
        json!({"limits": {"cpu": "250m", "memory": "100Mi"}, "requests": {"cpu": "100m"}});
    for (resource, divisor, expected) in [
        ("limits.cpu", None, "X=1"),
        ("limits.cpu", Some("1m"), "X=250"),
        ("limits.cpu", Some("0"), "X=1"),
        ("requests.cpu", Some("1m"), "X=100"),
        ("limits.memory", None, "X=104857600"),
        ("limits.memory", Some("1Mi"), "X=100"),
        ("requests.memory", Some("1Gi"), "X=1"),
        ("limits.ephemeral-storage", None, "X=0"),
        ("cpu", None, "!"),
        ("least.cpu", None, "!"),
        ("limits.cpu", Some("x"), "!"),
    ] {
        let mut source = json!({ "resource": resource });
        if let Some(divisor) = divisor {
            source["divisor"] = divisor.into();
        }
        let env = json!([{"name": "X", "valueFrom": {"resourceFieldRef": source}}]);
        let found = env_of(json!({"env": env, "resources": resources}));
        let fits = found == expected || expected == "!" && found.starts_with('!');
        assert!(fits, "{resource} {divisor:?}: {found}");
    }
    let source = json!({"resourceFieldRef": {"resource": "limits.cpu"}});
    let free = env_of(json!({"env": [{"name": "X", "valueFrom": source}]}));
    assert_eq!(free, "X=4", "the host's capacity");
}

#[test]
fn address_placeholders_are_filled_in_later() {
    let field = |path: &str| json!({"fieldRef": {"fieldPath": path}});
    let container = json!({"name": "main", "env": [
        {"name": "IP", "valueFrom": field("status.podIP")},
        {"name": "HOST", "valueFrom": field("status.hostIP")},
        {"name": "URL", "value": "http://$(IP):80"},
    ]});
    let container: Container = serde_json::from_value(container).unwrap();
    let env = environment(&container, &sources(), &BTreeMap::new());
    let env = env.unwrap_or_else(|problem| panic!("{problem:?}"));
    let (host, own) = ("10.0.0.1", Some(IpAddr::from([10, 9, 0, 2])));
    for (host, own, expected) in [
        (
            host,
            own,
            "HOST=10.0.0.1 IP=10.9.0.2 URL=http://10.9.0.2:80",
        ),
        (
            host,
            None,
            "HOST=10.0.0.1 IP=10.0.0.1 URL=http://10.0.0.1:80",
        ),
        ("h", None, "HOST=h IP=h URL=http://h:80"),
    ] {
        let mut all = [("main".to_owned(), env.clone())].into();
        fill_addresses(&mut all, host, own);
        assert_eq!(format_env(&all["main"]), expected);
    }
}

/// Returns a volume's files as text, or part of the error.
fn files_of(source: Value) -> String {
    let mut volume = source;
    volume["name"] = "v".into();
    let volume: Volume = serde_json::from_value(volume).unwrap();
    assert!(is_generated(&volume));
    let pod = RunContainers {
        containers: vec![RunContainer::default()],
        ..RunContainers::default()
    };
    match files(&volume, &pod, &sources()) {
        Ok(files) => {
            let line = |(path, file): (&String, &VolumeFile)| {
                let text = String::from_utf8_lossy(&file.bytes);
                format!("{path} {:o} {text}", file.mode)
            };
            files.iter().map(line).collect::<Vec<_>>().join(", ")
        }
        Err(VolumeConfigError::Missing(text)) => format!("?{text}"),
        Err(VolumeConfigError::Invalid(text)) => format!("!{text}"),
    }
}

#[test]
fn files_by_kubernetes_rules() {
    let labels = json!({"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}});
    for (source, expected) in [
        (
            json!({"configMap": {"name": "c"}}),
            "A 644 a, BIN 644 \u{fffd}\0, app.conf 644 x=1",
        ),
        (
            json!({"configMap": {"name": "c", "defaultMode": 0o600, "items": [
                {"key": "A", "path": "deep/./a"}, {"key": "app.conf", "path": "b", "mode": 0o400},
            ]}}),
            "b 400 x=1, deep/a 600 a",
        ),
        (
            json!({"configMap": {"name": "c", "items": [{"key": "no", "path": "a"}]}}),
            "?the key \"no\" of the ConfigMap \"c\"",
        ),
        (
            json!({"secret": {"secretName": "none"}}),
            "?the Secret \"none\"",
        ),
        (
            json!({"secret": {"secretName": "none", "optional": true}}),
            "",
        ),
        (
            json!({"downwardAPI": {"items": [labels]}}),
            "labels 644 app=\"web\"\nb=\"say \\\"hi\\\"\\n\"",
        ),
        (
            json!({"projected": {"defaultMode": 0o440, "sources": [
                {"configMap": {"name": "c", "items": [{"key": "A", "path": "x"}]}},
                {"secret": {"name": "s", "items": [{"key": "PASSWORD", "path": "x"}]}},
            ]}}),
            "x 440 $(A)",
        ),
    ] {
        assert_eq!(files_of(source.clone()), expected, "{source}");
    }
    for path in ["../a", "/a", "a/../../b", "..data", "", "."] {
        let items = json!([{"key": "A", "path": path}]);
        let found = files_of(json!({"configMap": {"name": "c", "items": items}}));
        assert!(found.starts_with("!path "), "{path}: {found}");
    }
}

#[test]
fn volumes_with_a_secret_are_detected() {
    for (source, expected) in [
        (json!({"name": "v", "secret": {"secretName": "s"}}), true),
        (json!({"name": "v", "configMap": {"name": "c"}}), false),
        (
            json!({"name": "v", "projected": {"sources": [{"secret": {"name": "s"}}]}}),
            true,
        ),
        (
            json!({"name": "v", "projected": {"sources": [{"configMap": {"name": "c"}}]}}),
            false,
        ),
    ] {
        let volume: Volume = serde_json::from_value(source.clone()).unwrap();
        assert_eq!(is_secret(&volume), expected, "{source}");
    }
}

#[test]
fn unusable_pull_secrets_do_not_block_the_run() {
    for (name, expected) in [
        ("s", None),
        ("old", None),
        ("none", Some("the pull Secret \"none\" does not exist")),
    ] {
        let pod = RunContainers {
            pull_secrets: vec![name.to_owned()],
            ..RunContainers::default()
        };
        let made = resolve_content(&pod, &sources(), &BTreeMap::new());
        let made = made.unwrap_or_else(|problem| panic!("{problem:?}"));
        assert_eq!(made.pull_secrets[0].problem().as_deref(), expected);
        assert!(references(&pod).secrets.contains(name) && !needs_refresh(&pod));
    }
}

/// A Pod whose volume holds one token, with these security contexts for it and its two containers.
fn pod_with_token(security: [Value; 3]) -> RunContainers {
    let [pod, first, second] = security;
    let container =
        |own| json!({"role": "main", "container": {"name": "c", "securityContext": own}});
    let token = json!({"serviceAccountToken": {"path": "token", "expirationSeconds": 1_000}});
    let run = json!({
        "members": [container(first), container(second)], "security": pod, "pod": {"uid": "p"},
        "volumes": [{"name": "v", "projected": {"sources": [token]}}],
    });
    serde_json::from_value(run).unwrap()
}

/// Issues the Pod's token at time 0, with this expiry.
fn issue(pod: &RunContainers, expiry: &str) -> IssuedTokens {
    let wanted = due_tokens(pod, &IssuedTokens::new(), 0)
        .pop_first()
        .unwrap();
    let response = json!({"status": {"token": "T", "expirationTimestamp": expiry}});
    let issued = wanted.issued(serde_json::from_value(response).unwrap(), 0);
    [(wanted, issued.unwrap())].into()
}

#[test]
fn a_token_is_renewed_after_four_fifths_of_its_lifetime() {
    let pod = pod_with_token([json!({}), json!({}), json!({})]);
    assert!(needs_refresh(&pod) && is_secret(&pod.volumes[0]));
    for (expiry, renew_at_s) in [
        ("1970-01-01T00:16:40Z", 800),
        ("1970-01-01T00:10:00Z", 480),
        ("1971-01-01T00:00:00Z", 800),
    ] {
        let tokens = issue(&pod, expiry);
        let due = [renew_at_s - 1, renew_at_s].map(|now_s| due_tokens(&pod, &tokens, now_s).len());
        assert_eq!(due, [0, 1], "{expiry}");
        assert_eq!(
            due_tokens(&pod, &tokens, -1).len(),
            1,
            "the clock was set back"
        );
    }
}

#[test]
fn a_token_is_private_if_the_pod_names_its_user_or_group() {
    let (none, user) = (|| json!({}), |id: u32| json!({"runAsUser": id}));
    for (security, expected) in [
        ([none(), none(), none()], (0o644, None)),
        ([user(7), none(), user(7)], (0o600, Some(7))),
        ([none(), user(7), user(8)], (0o644, None)),
        ([none(), user(7), none()], (0o644, None)),
        ([json!({"fsGroup": 9}), none(), none()], (0o600, None)),
    ] {
        let pod = pod_with_token(security.clone());
        let sources = ConfigSources {
            tokens: issue(&pod, "1971-01-01T00:00:00Z"),
            ..sources()
        };
        let file = &files(&pod.volumes[0], &pod, &sources).unwrap()["token"];
        assert_eq!((file.mode, file.owner), expected, "{security:?}");
        assert_eq!(file.bytes, b"T");
    }
}
