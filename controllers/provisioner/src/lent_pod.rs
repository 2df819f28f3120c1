//! The Pod in which a borrowed agent runs at the lender.

use k8s_openapi::api::core::v1::{
    Container, EmptyDirVolumeSource, EnvVar, NodeSelector, NodeSelectorRequirement,
    NodeSelectorTerm, Pod, PodSpec, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use stoa_manifests::kinds::agent_group::{BORROWED, GROUP_LABEL, HostProvisioning};
use stoa_manifests::resources::{
    CPUS, MEM, Milli, ResourceList, Resources, kubernetes_name, quantity_text,
};

use crate::message::LentHost;

/// The label that holds the group's uid. Groups of several clusters may have one name.
pub(crate) const GROUP_UID_LABEL: &str = "stoa.dev/agent-group-uid";

/// The memory of the agent itself, which its Pod requests beyond that of the tasks.
const AGENT_MEMORY: Option<Milli> = Milli::from_units(128 << 20);

/// The volume and the path of the data directory of an agent in an image.
const DATA_VOLUME: &str = "stoa-data";
const DATA_DIR: &str = "/var/lib/stoa-borrowed";

/// Returns the template of the agents' Pods. The agent is the first container of `given`, and runs
/// in `image`. Without an image, it is a process of the lender's own `stoa`.
#[must_use]
pub fn agent_pod_template(given: Option<Pod>, image: Option<String>) -> Pod {
    let mut pod = given.unwrap_or_default();
    let spec = pod.spec.get_or_insert_default();
    if spec.containers.is_empty() {
        spec.containers.push(Container {
            name: "agent".to_owned(),
            ..Container::default()
        });
    }
    let agent = &mut spec.containers[0];
    agent.image = image.or(agent.image.take());
    if agent.image.is_none() {
        spec.runtime_class_name
            .get_or_insert_with(|| "process".to_owned());
    }
    let program = if agent.image.is_some() {
        "stoa"
    } else {
        "/proc/self/exe"
    };
    agent
        .command
        .get_or_insert_with(|| vec![program.to_owned(), "agent".to_owned()]);
    agent
        .termination_message_policy
        .get_or_insert_with(|| "FallbackToLogsOnError".to_owned());
    if agent.image.is_none() {
        default_variable(agent, "STOA_USER_NAMESPACE", "true");
    } else if default_variable(agent, "STOA_DATA_DIR", DATA_DIR) {
        // The root of a container is an overlayfs, which cannot hold the layers of another.
        agent
            .volume_mounts
            .get_or_insert_default()
            .push(VolumeMount {
                name: DATA_VOLUME.to_owned(),
                mount_path: DATA_DIR.to_owned(),
                ..VolumeMount::default()
            });
        spec.volumes.get_or_insert_default().push(Volume {
            name: DATA_VOLUME.to_owned(),
            empty_dir: Some(EmptyDirVolumeSource::default()),
            ..Volume::default()
        });
    }
    // Tasks inherit the agent's name servers, which must not know the lender's Services.
    if spec.dns_policy.as_deref() != Some("None") {
        spec.dns_policy = Some("Default".to_owned());
    }
    // A second run could not use the token.
    spec.restart_policy = Some("Never".to_owned());
    spec.automount_service_account_token.get_or_insert(false);
    spec.enable_service_links.get_or_insert(false);
    avoid_borrowed_agents(spec);
    pod
}

/// Sets a variable unless the template does. Returns whether it was set.
fn default_variable(agent: &mut Container, name: &str, value: &str) -> bool {
    let env = agent.env.get_or_insert_default();
    let is_missing = env.iter().all(|one| one.name != name);
    if is_missing {
        let variable = EnvVar {
            name: name.to_owned(),
            value: Some(value.to_owned()),
            value_from: None,
        };
        env.insert(0, variable);
    }
    is_missing
}

/// Keeps the Pod off agents that the lender has borrowed itself, whatever it tolerates.
fn avoid_borrowed_agents(spec: &mut PodSpec) {
    let nodes = spec
        .affinity
        .get_or_insert_default()
        .node_affinity
        .get_or_insert_default();
    let all = || NodeSelector {
        node_selector_terms: vec![NodeSelectorTerm::default()],
    };
    let required = nodes
        .required_during_scheduling_ignored_during_execution
        .get_or_insert_with(all);
    for term in &mut required.node_selector_terms {
        let own = NodeSelectorRequirement {
            key: BORROWED.to_owned(),
            operator: "DoesNotExist".to_owned(),
            values: None,
        };
        term.match_expressions.get_or_insert_default().push(own);
    }
}

/// Returns the Pod of one agent. `group` is a name and a uid, and `env` what a start command gets.
pub(crate) fn agent_pod(
    template: &Pod,
    (group, uid): (&str, &str),
    name: &str,
    resources: &ResourceList,
    env: Vec<(&str, String)>,
) -> Pod {
    let mut pod = template.clone();
    (pod.metadata.name, pod.metadata.generate_name) = (Some(name.to_owned()), None);
    let labels = [(GROUP_LABEL, group), (GROUP_UID_LABEL, uid)]
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
    pod.metadata.labels.get_or_insert_default().extend(labels);
    let Some(agent) = pod
        .spec
        .as_mut()
        .and_then(|spec| spec.containers.first_mut())
    else {
        return pod;
    };
    // The template's variables come last, and so override these.
    let own = env.into_iter().chain([
        ("STOA_BORROWED", "true".to_owned()),
        ("STOA_LISTEN", "127.0.0.1:0".to_owned()),
    ]);
    let own = own.map(|(name, value)| EnvVar {
        name: name.to_owned(),
        value: Some(value),
        value_from: None,
    });
    agent.env = Some(own.chain(agent.env.take().unwrap_or_default()).collect());
    let overhead = Resources::new(AGENT_MEMORY.map(|amount| (MEM, amount)));
    let amounts = resources
        .exact()
        .unwrap_or_default()
        .saturating_add(&overhead);
    let sizes = agent.resources.get_or_insert_default();
    for (name, amount) in amounts.scalars() {
        let entry = (
            kubernetes_name(name).to_owned(),
            Quantity(quantity_text(name, amount)),
        );
        sizes
            .limits
            .get_or_insert_default()
            .extend((name != CPUS).then(|| entry.clone()));
        sizes.requests.get_or_insert_default().extend([entry]);
    }
    pod
}

/// Returns the state of the host that this Pod is.
pub(crate) fn lent_host(pod: &Pod) -> LentHost {
    let status = pod.status.clone().unwrap_or_default();
    let conditions = status.conditions.unwrap_or_default();
    let condition = |kind: &str, value: &str| {
        conditions
            .iter()
            .find(|one| one.type_ == kind && one.status == value)
    };
    let states = status
        .container_statuses
        .into_iter()
        .flatten()
        .filter_map(|container| container.state);
    let state = states
        .into_iter()
        .find(|state| state.running.is_none())
        .unwrap_or_default();
    let join = |parts: [Option<String>; 2]| {
        Some(parts.into_iter().flatten().collect::<Vec<_>>().join(": "))
            .filter(|text| !text.is_empty())
    };
    match status.phase.as_deref() {
        Some("Succeeded" | "Failed") => {
            let taken = condition("DisruptionTarget", "True")
                .and_then(|one| join([one.reason.clone(), one.message.clone()]));
            let exit = state
                .terminated
                .and_then(|end| join([Some(format!("exit code {}", end.exit_code)), end.message]));
            let detail = taken
                .or_else(|| join([status.reason, status.message]))
                .or(exit);
            LentHost::Ended(
                join([Some("its Pod at the lender has ended".to_owned()), detail])
                    .unwrap_or_default(),
            )
        }
        Some("Running") => LentHost::Running,
        _ => match condition("PodScheduled", "False") {
            Some(unplaced) => LentHost::Waiting(
                Some(HostProvisioning::LENDER_FULL),
                unplaced.message.clone(),
            ),
            None => LentHost::Waiting(
                None,
                state
                    .waiting
                    .and_then(|waiting| join([waiting.reason, waiting.message])),
            ),
        },
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(value: &Value) -> Pod {
        stoa_manifests::codec::from_value(value).unwrap()
    }

    #[test]
    fn a_template_keeps_its_settings_and_never_reaches_a_borrowed_agent() {
        let zone = json!({"key": "zone", "operator": "Exists"});
        let required = json!({"nodeSelectorTerms": [{"matchExpressions": [zone]}]});
        let affinity =
            json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}});
        let container = json!({"name": "c", "env": [{"name": "STOA_LISTEN", "value": "own"}]});
        let given = pod(
            &json!({"spec": {"restartPolicy": "Always", "affinity": affinity, "containers": [container]}}),
        );
        let template = agent_pod_template(Some(given), Some("stoa:1".to_owned()));
        let resources = "cpus=2;mem=1Gi;gpus=0".parse().unwrap();
        let spec = json!(agent_pod(&template, ("g", "uid"), "g-1", &resources, Vec::new()).spec);
        let agent = &spec["containers"][0];
        let terms = &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
            ["nodeSelectorTerms"];
        assert_eq!(
            terms[0]["matchExpressions"],
            json!([zone, {"key": BORROWED, "operator": "DoesNotExist"}])
        );
        assert_eq!(
            (&spec["restartPolicy"], &agent["command"]),
            (&json!("Never"), &json!(["stoa", "agent"]))
        );
        assert_eq!(
            agent["env"].as_array().unwrap().last().unwrap()["value"],
            "own"
        );
        assert_eq!(
            agent["resources"],
            json!({"requests": {"cpu": "2", "memory": "1152Mi"}, "limits": {"memory": "1152Mi"}})
        );
    }

    #[test]
    fn an_agent_never_uses_the_dns_of_the_lender() {
        for (given, expected) in [
            (None, "Default"),
            (Some("ClusterFirst"), "Default"),
            (Some("None"), "None"),
        ] {
            let given = pod(&json!({"spec": {"dnsPolicy": given, "containers": []}}));
            let spec = agent_pod_template(Some(given), None).spec.unwrap();
            assert_eq!(spec.dns_policy.unwrap(), expected);
        }
    }

    #[test]
    fn an_image_gets_a_data_volume_unless_the_template_names_a_directory() {
        for (variable, has_volume) in [("OTHER", true), ("STOA_DATA_DIR", false)] {
            let container = json!({"name": "c", "image": "stoa", "env": [{"name": variable}]});
            let given = pod(&json!({"spec": {"containers": [container]}}));
            let spec = agent_pod_template(Some(given), None).spec.unwrap();
            assert_eq!(spec.volumes.is_some(), has_volume);
        }
    }

    #[test]
    fn a_pod_says_why_it_waits_or_has_ended() {
        let container = |state| json!([{"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state}]);
        let ended =
            |text: &str| LentHost::Ended(format!("its Pod at the lender has ended: {text}"));
        for (status, expected) in [
            (json!({"phase": "Running"}), LentHost::Running),
            (
                json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "full"}]}),
                LentHost::Waiting(Some(HostProvisioning::LENDER_FULL), Some("full".to_owned())),
            ),
            (
                json!({"containerStatuses": container(json!({"waiting": {"reason": "ErrImagePull"}}))}),
                LentHost::Waiting(None, Some("ErrImagePull".to_owned())),
            ),
            (
                json!({"phase": "Failed", "conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "Preempted"}]}),
                ended("Preempted"),
            ),
            (
                json!({"phase": "Failed", "containerStatuses": container(json!({"terminated": {"exitCode": 1, "message": "log"}}))}),
                ended("exit code 1: log"),
            ),
        ] {
            assert_eq!(lent_host(&pod(&json!({ "status": status }))), expected);
        }
    }
}
