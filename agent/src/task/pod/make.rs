//! From a task to its `Pod`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, EnvVar, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use manifests::kinds::{Task, TaskSpec};
use manifests::resources::{CPUS, DISK, GPUS, MEM, PORTS, ResourceList, canonical};

use super::{Member, NetworkMode, Pod, Role};

/// The name of the process of a task with `command`.
const MAIN: &str = "main";

/// Longest host name that the kernel takes.
const HOSTNAME_MAX: usize = 63;

impl Pod {
    /// What a task wants beyond a command; `None` for a task that names nothing of the kind.
    #[must_use]
    pub fn of(task: &Task) -> Option<Self> {
        let spec = &task.spec;
        if is_plain(spec) {
            return None;
        }
        let wanted = spec.network.clone().unwrap_or_default();
        let network = NetworkMode::of(&wanted.mode);
        let hostname = wanted.hostname.or_else(|| {
            let name = task.metadata.name.as_deref()?;
            (network != NetworkMode::Host).then(|| hostname(name))
        });
        let secrets = spec.image_pull_secrets.iter();
        let given = task.status.as_ref().map(|status| status.ports.clone());
        Some(Self {
            members: members(spec),
            volumes: spec.volumes.clone(),
            ports: given.unwrap_or_default(),
            network,
            hostname,
            security: spec
                .security_context
                .as_deref()
                .cloned()
                .unwrap_or_default(),
            own_users: spec.host_users == Some(false),
            volume_group: None,
            pull_secrets: secrets.map(|secret| secret.name.clone()).collect(),
            run_max_ms: spec.max_run_time.map(|span| span.ms()),
        })
    }
}

impl NetworkMode {
    fn of(mode: &str) -> Self {
        match mode {
            "" | "Host" => Self::Host,
            "None" => Self::None,
            "Bridge" => Self::Bridge,
            other => Self::Cni(other.to_owned()),
        }
    }
}

/// True for a task that is a command in the machine's own surroundings.
fn is_plain(spec: &TaskSpec) -> bool {
    let has_processes = !spec.containers.is_empty() || !spec.init_containers.is_empty();
    let has_files = !spec.volumes.is_empty() || !spec.volume_mounts.is_empty();
    let has_checks = spec.startup_probe.is_some()
        || spec.readiness_probe.is_some()
        || spec.liveness_probe.is_some();
    let is_changed = spec.image.is_some()
        || !spec.args.is_empty()
        || !spec.env_from.is_empty()
        || spec.working_dir.is_some()
        || spec.user.is_some()
        || spec.security_context.is_some()
        || spec.lifecycle.is_some();
    let is_reached = spec.network.is_some() || !spec.ports.is_empty();
    let is_bounded = spec.max_run_time.is_some();
    // Executors of Mesos frameworks see to their devices themselves.
    let mesos = spec.mesos.as_ref();
    let is_executor = mesos.is_some_and(|mesos| mesos.executor.is_some());
    let has_gpus = spec.resources.get(GPUS).is_some() && !is_executor;
    let has_more = has_processes || has_files || has_checks || has_gpus;
    !(has_more || is_changed || is_reached || is_bounded)
}

fn members(spec: &TaskSpec) -> Vec<Member> {
    let member = |role: Role, container: Container| Member {
        role,
        container,
        user: spec.user.clone(),
    };
    let first = spec.init_containers.iter().map(|container| {
        let stays = container.restart_policy.as_deref() == Some("Always");
        let role = if stays { Role::Sidecar } else { Role::Init };
        member(role, container.clone())
    });
    let mut members: Vec<Member> = first.collect();
    if spec.containers.is_empty() {
        members.push(member(Role::Main, command(spec)));
    } else {
        let all = spec.containers.iter().cloned();
        members.extend(all.map(|container| member(Role::Main, container)));
    }
    members
}

/// The process of a task with `command`, or with an image alone.
fn command(spec: &TaskSpec) -> Container {
    let variable = |(name, value): (&String, &String)| EnvVar {
        name: name.clone(),
        value: Some(value.clone()),
        value_from: None,
    };
    let env: Vec<EnvVar> = spec.env.iter().map(variable).collect();
    Container {
        name: MAIN.to_owned(),
        image: spec.image.clone(),
        image_pull_policy: spec.image_pull_policy.clone(),
        command: filled(&spec.command),
        args: filled(&spec.args),
        working_dir: spec.working_dir.clone(),
        env: filled(&env),
        env_from: filled(&spec.env_from),
        ports: filled(&spec.ports),
        volume_mounts: filled(&spec.volume_mounts),
        startup_probe: spec.startup_probe.as_deref().cloned(),
        readiness_probe: spec.readiness_probe.as_deref().cloned(),
        liveness_probe: spec.liveness_probe.as_deref().cloned(),
        lifecycle: spec.lifecycle.as_deref().cloned(),
        resources: Some(ResourceRequirements {
            requests: quantities(&spec.resources),
            limits: quantities(&spec.limits),
            claims: None,
        }),
        ..Container::default()
    }
}

fn filled<T: Clone>(list: &[T]) -> Option<Vec<T>> {
    (!list.is_empty()).then(|| list.to_vec())
}

/// Resources by Kubernetes' names, for variables that tell a process what it may use.
fn quantities(list: &ResourceList) -> Option<BTreeMap<String, Quantity>> {
    let named = list.iter().filter_map(|(name, amount)| {
        let name = match canonical(name) {
            CPUS => "cpu",
            MEM => "memory",
            DISK => "ephemeral-storage",
            PORTS => return None,
            other => other,
        };
        Some((name.to_owned(), Quantity(amount.to_string())))
    });
    let named: BTreeMap<String, Quantity> = named.collect();
    (!named.is_empty()).then_some(named)
}

/// A task's name may be longer than a host's.
fn hostname(name: &str) -> String {
    let cut: String = name.chars().take(HOSTNAME_MAX).collect();
    cut.trim_end_matches(['-', '.']).to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: &Value) -> Option<Pod> {
        let mut task = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": "t"},
            "spec": {"framework": "f", "command": ["true"], "env": {"A": "1"}, "resources": {"cpus": "1"}},
        });
        for (key, value) in spec.as_object().unwrap() {
            task["spec"][key] = value.clone();
        }
        Pod::of(&serde_json::from_value(task).unwrap())
    }

    #[test]
    fn a_command_alone_has_none_and_every_wish_beyond_it_makes_one() {
        assert_eq!(pod(&json!({})), None);
        let plain = json!({"uris": [{"value": "/f"}], "limits": {"mem": "1Gi"}});
        assert_eq!(pod(&plain), None);
        let probe = json!({"tcpSocket": {"port": 80}});
        for (field, value) in [
            ("image", json!("busybox")),
            ("args", json!(["x"])),
            ("workingDir", json!("/")),
            ("user", json!("nobody")),
            ("securityContext", json!({"privileged": true})),
            ("network", json!({"mode": "None"})),
            ("ports", json!([{"containerPort": 80}])),
            ("volumes", json!([{"name": "v"}])),
            ("volumeMounts", json!([{"name": "v", "mountPath": "/v"}])),
            ("envFrom", json!([{"secretRef": {"name": "s"}}])),
            ("startupProbe", probe.clone()),
            ("readinessProbe", probe.clone()),
            ("livenessProbe", probe),
            ("lifecycle", json!({"stopSignal": "SIGINT"})),
            ("maxRunTime", json!("1h")),
            ("initContainers", json!([{"name": "i"}])),
            ("containers", json!([{"name": "c"}])),
        ] {
            let found = pod(&json!({field: value}));
            assert!(found.is_some(), "{field}");
        }
    }

    #[test]
    fn a_command_is_a_process_like_those_of_a_list() {
        let spec = json!({
            "image": "app", "user": "7:8", "maxRunTime": "2s", "network": {"mode": "Bridge"},
            "imagePullSecrets": [{"name": "s"}],
            "initContainers": [{"name": "first"}, {"name": "beside", "restartPolicy": "Always"}],
        });
        let pod = pod(&spec).unwrap();
        let names = pod.members.iter();
        let names: Vec<_> = names
            .map(|member| (member.role, member.container.name.as_str()))
            .collect();
        let expected = [
            (Role::Init, "first"),
            (Role::Sidecar, "beside"),
            (Role::Main, MAIN),
        ];
        assert_eq!(names, expected);
        let main = &pod.members[2];
        assert_eq!(main.container.command, Some(vec!["true".to_owned()]));
        assert_eq!(main.user.as_deref(), Some("7:8"));
        let resources = main.container.resources.clone().unwrap_or_default();
        let cpu = Quantity("1".to_owned());
        assert_eq!(resources.requests.unwrap()["cpu"], cpu);
        assert_eq!(
            (pod.run_max_ms, pod.network),
            (Some(2_000), NetworkMode::Bridge)
        );
        assert_eq!(pod.hostname.as_deref(), Some("t"));
        assert_eq!(pod.pull_secrets, ["s"]);
    }

    #[test]
    fn a_host_is_named_after_its_task_as_far_as_the_kernel_allows() {
        assert_eq!(hostname("web.0"), "web.0");
        let long = format!("{}.rest", "x".repeat(62));
        assert_eq!(hostname(&long), "x".repeat(62));
    }
}
