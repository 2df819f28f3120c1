//! The Deployment of an app or pod, or its StatefulSet if it has persistent volumes: replicas,
//! upgrades, roles and failure handling.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{
    Deployment, DeploymentSpec, DeploymentStrategy, RollingUpdateDeployment,
    RollingUpdateStatefulSetStrategy, StatefulSet, StatefulSetSpec, StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::{Container, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::{Value, json};

use crate::constraints;
use crate::field::SourceField;
use crate::name::{MarathonId, hyphenated};
use crate::ports::PodPorts;
use crate::services;
use crate::template::{TemplateBuilder, escape, set_variable};

/// The label that selects the Pods of an app.
pub(crate) const APP_LABEL: &str = "stoa.dev/marathon-app";

/// Marathon leaves out of the environment the labels that are at least this long.
const LABEL_BYTES_MAX: usize = 512;

/// DC/OS's role for the agents that the internet can reach. They have the attribute `public_ip`.
const PUBLIC_ROLE: &str = "slave_public";

/// The objects of one app or pod.
#[derive(Debug)]
pub(crate) struct ConvertedApp {
    pub(crate) workload: Value,
    pub(crate) network: Vec<Value>,
}

/// What apps and pods keep in different places.
#[derive(Debug)]
pub(crate) struct DeploymentSources<'a> {
    /// The app or pod, with `labels` and `role`.
    pub(crate) root: SourceField<'a>,
    pub(crate) instances: SourceField<'a>,
    pub(crate) upgrade: SourceField<'a>,
    /// The object with `constraints` and `acceptedResourceRoles`.
    pub(crate) placement: SourceField<'a>,
    /// The object with `killSelection` and `unreachableStrategy`.
    pub(crate) scheduling: SourceField<'a>,
    /// The first delay, the factor and the longest delay.
    pub(crate) backoff: [SourceField<'a>; 3],
}

impl DeploymentSources<'_> {
    pub(crate) fn convert(
        &self,
        id: &MarathonId,
        mut pod: TemplateBuilder,
        ports: &PodPorts<'_>,
    ) -> ConvertedApp {
        constraints::convert(&mut pod, &self.placement.get("constraints"));
        self.roles(&mut pod);
        self.failures(&mut pod);
        pod.mesos_dns_name = id.mesos_dns_name();
        let network = services::manifests(&pod, ports, &self.root.get("labels"));
        let mut annotations = BTreeMap::from([("stoa.dev/marathon-id".to_owned(), id.to_string())]);
        annotations.extend(labels_annotation(&self.root));
        let metadata = ObjectMeta {
            name: Some(pod.name.clone()),
            labels: Some(pod.labels.clone()),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        };
        let workload = if pod.claims.is_empty() {
            json!(self.deployment(metadata, pod))
        } else {
            json!(self.stateful_set(metadata, pod))
        };
        ConvertedApp { workload, network }
    }

    fn deployment(&self, metadata: ObjectMeta, pod: TemplateBuilder) -> Deployment {
        let spec = Some(DeploymentSpec {
            replicas: Some(self.replicas()),
            selector: pod.selector(),
            strategy: Some(self.strategy()),
            template: pod.build(),
            ..DeploymentSpec::default()
        });
        Deployment {
            metadata,
            spec,
            status: None,
        }
    }

    fn stateful_set(&self, metadata: ObjectMeta, mut pod: TemplateBuilder) -> StatefulSet {
        let surge = self.upgrade.get("maximumOverCapacity");
        if surge.number(1).is_some_and(|share| share > 0.0) {
            surge.warn("has no effect: a Pod stops before its replacement gets its volume");
        }
        let spec = Some(StatefulSetSpec {
            replicas: Some(self.replicas()),
            selector: pod.selector(),
            // Marathon starts all instances at once.
            pod_management_policy: Some("Parallel".to_owned()),
            update_strategy: Some(StatefulSetUpdateStrategy {
                type_: Some("RollingUpdate".to_owned()),
                rolling_update: Some(RollingUpdateStatefulSetStrategy {
                    max_unavailable: Some(IntOrString::Int(self.unavailable(0.5).max(1))),
                    partition: None,
                }),
            }),
            volume_claim_templates: Some(std::mem::take(&mut pod.claims)),
            template: pod.build(),
            ..StatefulSetSpec::default()
        });
        StatefulSet {
            metadata,
            spec,
            status: None,
        }
    }

    fn replicas(&self) -> i32 {
        self.instances.count().unwrap_or(1)
    }

    /// Returns the part of the replicas that a field of the upgrade strategy names.
    fn part(&self, key: &'static str, default: f64) -> f64 {
        // In millionths, so that 10 times 0.7 is exactly 7.
        let share = (self.upgrade.get(key).number(1).unwrap_or(default) * 1e6).round();
        share * f64::from(self.replicas()) / 1e6
    }

    fn unavailable(&self, default_healthy: f64) -> i32 {
        self.replicas() - self.part("minimumHealthCapacity", default_healthy).ceil() as i32
    }

    /// The limits are numbers, because Kubernetes rounds a percentage of surge up and Marathon down.
    fn strategy(&self) -> DeploymentStrategy {
        let unavailable = self.unavailable(1.0);
        let surge = self.part("maximumOverCapacity", 1.0).floor() as i32;
        let surge = surge.max(i32::from(unavailable == 0));
        DeploymentStrategy {
            type_: Some("RollingUpdate".to_owned()),
            rolling_update: Some(RollingUpdateDeployment {
                max_surge: Some(IntOrString::Int(surge)),
                max_unavailable: Some(IntOrString::Int(unavailable)),
            }),
        }
    }

    fn roles(&self, pod: &mut TemplateBuilder) {
        let role = self.root.get("role").text();
        if let Some(role) = role.filter(|role| role != "*" && role != PUBLIC_ROLE) {
            let levels: Vec<_> = role.split('/').map(hyphenated).collect();
            pod.annotations
                .insert("stoa.dev/pool".to_owned(), levels.join("."));
        }
        let accepted = self.placement.get("acceptedResourceRoles");
        let roles = accepted.texts();
        if roles == [PUBLIC_ROLE] {
            accepted.warn("the Pods need agents with the attribute public_ip=true, as DC/OS's public agents have");
            let selector = pod.spec.node_selector.get_or_insert_default();
            selector.insert("public_ip".to_owned(), "true".to_owned());
        } else if !roles.iter().any(|role| role == "*") {
            accepted.unsupported("a Pod may use its pool's reservations and all unreserved resources. Set role, or a constraint");
        }
    }

    fn failures(&self, pod: &mut TemplateBuilder) {
        let defaults: [&[f64]; 3] = [&[1.0], &[1.15], &[300.0, 3600.0]];
        for (field, defaults) in self.backoff.iter().zip(defaults) {
            if field
                .number(i32::MAX)
                .is_some_and(|number| !defaults.contains(&number))
            {
                field.warn("has no effect: a container restarts at once, and then after 10 s, doubling to 5 minutes");
            }
        }
        let selection = self.scheduling.get("killSelection");
        if selection.choice(&["YOUNGEST_FIRST", "OLDEST_FIRST"]) == Some("OLDEST_FIRST") {
            selection.unsupported("a workload removes its youngest Pods first");
        }
        let strategy = self.scheduling.get("unreachableStrategy");
        let toleration_seconds = if strategy.is_object() {
            // The Pod is deleted when it is replaced.
            strategy.skip(&["expungeAfterSeconds"]);
            Some(
                strategy
                    .get("inactiveAfterSeconds")
                    .count()
                    .unwrap_or(0)
                    .into(),
            )
        } else if strategy.choice(&["disabled"]).is_some() || !pod.claims.is_empty() {
            None
        } else {
            return;
        };
        pod.spec.tolerations = Some(vec![Toleration {
            key: Some("node.kubernetes.io/unreachable".to_owned()),
            operator: Some("Exists".to_owned()),
            effect: Some("NoExecute".to_owned()),
            toleration_seconds,
            value: None,
        }]);
    }
}

/// Returns the annotation that keeps `labels`, whose values are too free for Kubernetes' labels.
pub(crate) fn labels_annotation(root: &SourceField<'_>) -> Option<(String, String)> {
    let labels = Some(labels(root)).filter(|labels| !labels.is_empty())?;
    Some((
        "stoa.dev/marathon-labels".to_owned(),
        json!(labels).to_string(),
    ))
}

fn labels(root: &SourceField<'_>) -> BTreeMap<String, String> {
    let entries = root.get("labels").entries().into_iter();
    entries
        .map(|(key, value)| (key.to_owned(), value.text().unwrap_or_default()))
        .collect()
}

/// Sets the variables that identify an app or pod.
pub(crate) fn set_identity_variables(
    container: &mut Container,
    id: &MarathonId,
    root: &SourceField<'_>,
) {
    set_variable(container, "MARATHON_APP_ID", id.to_string());
    set_variable(
        container,
        "MESOS_TASK_ID",
        format!("{}.$(STOA_TASK_UID)", id.task_prefix()),
    );
    if let Some(version) = root.get("version").text() {
        set_variable(container, "MARATHON_APP_VERSION", escape(&version));
    }
    let mut keys = Vec::new();
    for (key, value) in labels(root) {
        let words = key.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let key = words.collect::<Vec<_>>().join("_").to_ascii_uppercase();
        let name = format!("MARATHON_APP_LABEL_{key}");
        if name.len() < LABEL_BYTES_MAX && value.len() < LABEL_BYTES_MAX {
            set_variable(container, &name, escape(&value));
            keys.push(key);
        }
    }
    set_variable(container, "MARATHON_APP_LABELS", keys.join(" "));
}
