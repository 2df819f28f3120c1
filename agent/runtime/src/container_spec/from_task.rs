//! Builds a task's `RunContainers`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Container, EmptyDirVolumeSource, EnvVar, HostPathVolumeSource, ResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::submission::Submission;
use stoa_manifests::kinds::{
    BoundClaim, Task, TaskDnsPolicy, TaskSpec, Volume, VolumeReference, escape_references,
};
use stoa_manifests::resources::{CPUS, DISK, MEM, PORTS, ResourceList, canonical};

use super::{ContainerRole, NetworkMode, RunContainer, RunContainers, SHM_VOLUME};

/// The container name of a task with `command`.
const MAIN: &str = "main";

/// The kernel's maximum hostname length.
const HOSTNAME_MAX: usize = 63;

/// Returns the name of the RunHistory that gets a task's rows, if it is a pilot.
#[must_use]
pub fn pilot_head(task: &Task) -> Option<String> {
    let pilot = task.spec.pilot.as_ref()?;
    Some(RunHistory::job_head_name(&pilot.job, &pilot.job_uid))
}

impl RunContainers {
    /// Returns the task's container settings, or `None` for a plain command.
    #[must_use]
    pub fn from_task(task: &Task) -> Option<Self> {
        let spec = &task.spec;
        let time_limit = task.run_time_limit();
        if task.is_plain_command() && spec.pilot.is_none() {
            return None;
        }
        let wanted = spec.network.clone().unwrap_or_default();
        let network = NetworkMode::from_mode(&wanted.mode);
        let hostname = wanted.hostname.or_else(|| {
            let name = task.metadata.name.as_deref()?;
            (network != NetworkMode::Host).then(|| hostname(name))
        });
        let secrets = spec.image_pull_secrets.iter();
        let mesos = spec.mesos.as_ref();
        let info = mesos.and_then(|own| own.task.as_ref().or(own.executor.as_ref()));
        let given = task.status.as_ref().map(|status| status.ports.clone());
        Some(Self {
            containers: containers(spec),
            volumes: spec
                .volumes
                .iter()
                .map(|volume| with_claim_source(volume.clone(), task))
                .chain(shm_volume(spec))
                .collect(),
            csi_claims: csi_claims(task),
            local_claims: (spec.volumes.iter())
                .filter(|volume| bound_claim(volume, task).is_some_and(|bound| bound.local))
                .map(|volume| volume.name.clone())
                .collect(),
            extended_resources: spec.extended_resources(),
            ports: given.unwrap_or_default(),
            network,
            bandwidth: crate::Bandwidth::default(),
            hostname,
            host_dns: wanted.dns_policy == Some(TaskDnsPolicy::Default),
            security: spec
                .security_context
                .as_deref()
                .cloned()
                .unwrap_or_default(),
            own_users: spec.host_users == Some(false),
            init_process: spec.init_process,
            volume_group: None,
            pull_secrets: secrets.map(|secret| secret.name.clone()).collect(),
            is_pilot: spec.pilot.is_some(),
            pilot_head: pilot_head(task),
            run_max_ms: time_limit.map(|span| span.ms()),
            submission: spec.submission.clone().map(without_ciphertext),
            pod: spec.pod.clone(),
            rlimits: spec.rlimits.clone(),
            mesos: mesos.map(|own| own.container.clone().unwrap_or_default()),
            creates_host_paths: info.is_some_and(|info| info["container"]["type"] == "DOCKER"),
        })
    }
}

/// The servers decrypt their own copy.
fn without_ciphertext(mut submission: Box<Submission>) -> Box<Submission> {
    if let Some(variables) = &mut submission.variables {
        variables.data.clear();
    }
    submission
}

impl NetworkMode {
    fn from_mode(mode: &str) -> Self {
        match mode {
            "" | "Host" => Self::Host,
            "None" => Self::None,
            "Bridge" => Self::Bridge,
            other => Self::Cni(other.to_owned()),
        }
    }
}

/// Adds the source that a claim had when the run was bound. Without one, the run waits for a Volume
/// that does not exist, and never gets an empty directory.
fn with_claim_source(mut volume: Volume, task: &Task) -> Volume {
    let Some(claim) = &volume.persistent_volume_claim else {
        return volume;
    };
    let bound = bound_claim(&volume, task).cloned().unwrap_or_default();
    if let Some(path) = bound.host_path {
        let type_ = bound.host_path_type;
        volume.host_path = Some(HostPathVolumeSource { path, type_ });
    } else if !bound.csi {
        volume.persistent = Some(VolumeReference {
            name: bound.volume.unwrap_or_default(),
            read_only: claim.read_only,
        });
    }
    volume
}

fn bound_claim<'a>(volume: &Volume, task: &'a Task) -> Option<&'a BoundClaim> {
    let claims = &task.status.as_ref()?.process.as_ref()?.claims;
    claims.get(&volume.persistent_volume_claim.as_ref()?.claim_name)
}

fn csi_claims(task: &Task) -> BTreeMap<String, String> {
    let claims = task.spec.volumes.iter().filter_map(|volume| {
        let bound = bound_claim(volume, task).filter(|bound| bound.csi)?;
        Some((volume.name.clone(), bound.persistent_volume.clone()))
    });
    claims.collect()
}

/// Returns the volume for a `/dev/shm` that outlives one container.
fn shm_volume(spec: &TaskSpec) -> Option<Volume> {
    if spec.pod.as_ref().is_some_and(|pod| pod.host_ipc) {
        return None;
    }
    let has_images = spec.containers.iter().any(|one| one.image.is_some());
    let has_several = spec.containers.len() > 1 || !spec.init_containers.is_empty();
    let is_lasting = has_several || spec.pod.is_some() || spec.pilot.is_some();
    let size_limit = if has_images && spec.pod.is_some() {
        // As under containerd.
        Some(Quantity("64Mi".to_owned()))
    } else if is_lasting && spec.runs_as_namespace_user() {
        None
    } else {
        return None;
    };
    Some(Volume {
        name: SHM_VOLUME.to_owned(),
        empty_dir: Some(EmptyDirVolumeSource {
            medium: Some("Memory".to_owned()),
            size_limit,
        }),
        ..Volume::default()
    })
}

fn containers(spec: &TaskSpec) -> Vec<RunContainer> {
    let with_role = |role: ContainerRole, container: Container| RunContainer {
        role,
        spec: container,
        user: spec.user.clone(),
    };
    let first = spec.init_containers.iter().map(|container| {
        let is_sidecar = container.restart_policy.as_deref() == Some("Always");
        let role = if is_sidecar {
            ContainerRole::Sidecar
        } else {
            ContainerRole::Init
        };
        with_role(role, container.clone())
    });
    let mut containers: Vec<RunContainer> = first.collect();
    if spec.containers.is_empty() {
        containers.push(with_role(ContainerRole::Main, main_container(spec)));
    } else {
        let all = spec.containers.iter().cloned();
        containers.extend(all.map(|container| with_role(ContainerRole::Main, container)));
    }
    let added = spec.pod.iter().flat_map(|pod| &pod.ephemeral_containers);
    containers.extend(added.map(|one| with_role(ContainerRole::Ephemeral, one.container.clone())));
    containers
}

/// Builds the single container of a task that has `command` or only an image.
fn main_container(spec: &TaskSpec) -> Container {
    // A container's references are always expanded. Those of a Mesos task are escaped later.
    let is_expanded = spec.expands_references() || spec.mesos.is_some();
    let word = |text: &String| {
        if is_expanded {
            text.clone()
        } else {
            escape_references(text)
        }
    };
    let variable = |(name, value): (&String, &String)| EnvVar {
        name: name.clone(),
        value: Some(word(value)),
        value_from: None,
    };
    let env: Vec<EnvVar> = spec.env.iter().map(variable).collect();
    Container {
        name: MAIN.to_owned(),
        image: spec.image.clone(),
        image_pull_policy: spec.image_pull_policy.clone(),
        command: non_empty(&Vec::from_iter(spec.command.iter().map(word))),
        args: non_empty(&spec.args),
        working_dir: spec.working_dir.clone(),
        env: non_empty(&env),
        env_from: non_empty(&spec.env_from),
        ports: non_empty(&spec.ports),
        volume_mounts: non_empty(&spec.volume_mounts),
        startup_probe: spec.startup_probe.as_deref().cloned(),
        readiness_probe: spec.readiness_probe.as_deref().cloned(),
        liveness_probe: spec.liveness_probe.as_deref().cloned(),
        lifecycle: spec.lifecycle.as_deref().cloned(),
        // A client can attach to the input of a Mesos task that has a terminal.
        stdin: spec
            .mesos_container()
            .and_then(|own| own.terminal.as_ref())
            .map(|_| true),
        resources: Some(ResourceRequirements {
            requests: quantities(&spec.resources),
            limits: quantities(&spec.limits),
            claims: None,
        }),
        ..Container::default()
    }
}

fn non_empty<T: Clone>(list: &[T]) -> Option<Vec<T>> {
    (!list.is_empty()).then(|| list.to_vec())
}

/// Converts resources to Kubernetes' names, for the downward API.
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

/// Truncates a task name to a valid hostname.
fn hostname(name: &str) -> String {
    let cut: String = name.chars().take(HOSTNAME_MAX).collect();
    cut.trim_end_matches(['-', '.']).to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: &Value) -> Option<RunContainers> {
        let mut task = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": "t"},
            "spec": {"framework": "f", "command": ["true"], "env": {"A": "1"}, "resources": {"cpus": "1"}},
        });
        for (key, value) in spec.as_object().unwrap() {
            task["spec"][key] = value.clone();
        }
        RunContainers::from_task(&serde_json::from_value(task).unwrap())
    }

    #[test]
    fn only_a_plain_command_has_no_container_settings() {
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
            ("rlimits", json!([{"resource": "CORE"}])),
            ("initContainers", json!([{"name": "i"}])),
            ("containers", json!([{"name": "c"}])),
        ] {
            let found = pod(&json!({field: value}));
            assert!(found.is_some(), "{field}");
        }
    }

    #[test]
    fn what_a_pool_or_a_namespace_adds_turns_no_expansion_on() {
        let written = "$$ $(A)";
        for (field, value, expected) in [
            ("maxRunTime", json!("1h"), written),
            ("network", json!({"mode": "Bridge"}), written),
            ("resources", json!({"gpus": "1"}), written),
            ("submission", json!({"umask": 0}), written),
            ("args", json!(["x"]), "$ 1"),
        ] {
            let run =
                pod(&json!({field: value, "command": [written], "env": {"B": written}})).unwrap();
            let main = run.containers[0].spec.clone();
            for text in [
                main.command.unwrap().remove(0),
                main.env.unwrap().remove(0).value.unwrap(),
            ] {
                let expanded = crate::isolate::expand(&text, |_| Some("1"));
                assert_eq!(expanded.unwrap(), expected, "{field}");
            }
        }
    }

    #[test]
    fn a_command_becomes_a_single_main_container() {
        let spec = json!({
            "image": "app", "user": "7:8", "maxRunTime": "2s", "network": {"mode": "Bridge"},
            "imagePullSecrets": [{"name": "s"}],
            "initContainers": [{"name": "first"}, {"name": "beside", "restartPolicy": "Always"}],
        });
        let pod = pod(&spec).unwrap();
        let names = pod.containers.iter();
        let names: Vec<_> = names
            .map(|container| (container.role, container.spec.name.as_str()))
            .collect();
        let expected = [
            (ContainerRole::Init, "first"),
            (ContainerRole::Sidecar, "beside"),
            (ContainerRole::Main, MAIN),
        ];
        assert_eq!(names, expected);
        let main = &pod.containers[2];
        assert_eq!(main.spec.command, Some(vec!["true".to_owned()]));
        assert_eq!(main.user.as_deref(), Some("7:8"));
        let resources = main.spec.resources.clone().unwrap_or_default();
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
    fn the_hostname_is_the_truncated_task_name() {
        assert_eq!(hostname("web.0"), "web.0");
        let long = format!("{}.rest", "x".repeat(62));
        assert_eq!(hostname(&long), "x".repeat(62));
    }
}
