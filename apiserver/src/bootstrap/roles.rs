//! The default roles and bindings.

mod extensions;

use serde::Serialize;
use serde_json::{Value, json};
use stoa_manifests::kinds::StoaKindInfo;
use stoa_objects::registry::builtin::pod::METRICS_GROUP;
use stoa_objects::task_subresources::SESSION_SUBRESOURCES;
use stoa_objects::user::{AUTHENTICATED, MASTERS, SERVICE_ACCOUNTS, UNAUTHENTICATED};
use stoa_registry::authorize::DISCOVERY_PATHS;
use stoa_registry::authorize::ISSUER_PATHS;
use stoa_registry::plugins::host_permissions::{
    AGENT_USERS, CAPABILITIES, HOST_NETWORKS, HOST_PATHS, PRIVILEGED,
};
use stoa_registry::rbac::GROUP;

/// The role and the group of Mesos clients that present no credentials.
const MESOS: &str = "stoa:mesos-frameworks";

/// An additional role for those clients. They run as root or as the server's user, so they can read
/// the administrator's credentials anyway.
const MESOS_LOCAL: &str = "stoa:mesos-local";

/// The role for the State and Log of `libmesos.so`. It is separate from [`MESOS`], because it covers
/// all ConfigMaps of a namespace.
const MESOS_STORAGE: &str = "stoa:mesos-storage";

const READ: &[&str] = &["get", "list", "watch"];

const WRITE: &[&str] = &["create", "delete", "deletecollection", "patch", "update"];

/// Core resources in the role `view`: no Secrets, no roles.
const VIEWED_CORE: &[&str] = &[
    "configmaps",
    "events",
    "limitranges",
    "namespaces",
    "namespaces/status",
    "resourcequotas",
    "resourcequotas/status",
    "serviceaccounts",
    "services",
];

const EDITED_CORE: &[&str] = &[
    "configmaps",
    "events",
    "secrets",
    "serviceaccounts",
    "services",
];

/// The subresources that reach into a running Pod.
const POD_ACCESS: &[&str] = &[
    "pods/attach",
    "pods/ephemeralcontainers",
    "pods/exec",
    "pods/portforward",
    "pods/proxy",
    "pods/resize",
];

/// PodDisruptionBudgets. Only the controllers write their status.
const BUDGETS: &[&str] = &["poddisruptionbudgets", "poddisruptionbudgets/status"];

/// Workloads and network resources in the roles `view` and `edit`, by API group.
const WORKLOADS: [(&str, &[&str]); 5] = [
    ("", &["replicationcontrollers"]),
    (
        "apps",
        &["daemonsets", "deployments", "replicasets", "statefulsets"],
    ),
    ("autoscaling", &["horizontalpodautoscalers"]),
    ("batch", &["cronjobs", "jobs"]),
    ("networking.k8s.io", &["ingresses", "networkpolicies"]),
];

/// The scale subresources, which both roles also cover.
const SCALES: [(&str, &[&str]); 2] = [
    ("", &["replicationcontrollers/scale"]),
    (
        "apps",
        &[
            "deployments/scale",
            "replicasets/scale",
            "statefulsets/scale",
        ],
    ),
];

/// What the controllers write for those. The role `edit` may not write endpoints, because they could
/// direct a load balancer or an Ingress to another tenant's Pods (CVE-2021-25740).
const CONTROLLER_WRITTEN: [(&str, &[&str]); 6] = [
    (
        "",
        &[
            "endpoints",
            "replicationcontrollers/status",
            "services/status",
        ],
    ),
    (
        "apps",
        &[
            "controllerrevisions",
            "daemonsets/status",
            "deployments/status",
            "replicasets/status",
            "statefulsets/status",
        ],
    ),
    ("autoscaling", &["horizontalpodautoscalers/status"]),
    ("batch", &["cronjobs/status", "jobs/status"]),
    ("discovery.k8s.io", &["endpointslices"]),
    ("networking.k8s.io", &["ingresses/status"]),
];

/// Paths for anonymous clients.
const PUBLIC: &[&str] = &["/healthz", "/livez", "/readyz", "/version", "/version/"];

/// Returns the plural, name and body of every default role and binding, in creation order.
#[must_use]
pub(crate) fn objects() -> Vec<(&'static str, String, Value)> {
    let roles = roles().into_iter().map(|role| ("clusterroles", role));
    let bindings = bindings()
        .into_iter()
        .map(|binding| ("clusterrolebindings", binding));
    let reader = ("roles", extensions::authentication_reader());
    let named = roles
        .chain(bindings)
        .chain([reader])
        .map(|(plural, object)| {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            (plural, name.to_owned(), object)
        });
    named.collect()
}

/// Returns the role or binding to store: the default, merged with administrators' additions.
/// Returns `None` if they have set `autoupdate: "false"`.
#[must_use]
pub(crate) fn reconcile(mut ours: Value, present: Option<&Value>) -> Option<Value> {
    const AUTOUPDATE: &str = "/metadata/annotations/rbac.authorization.kubernetes.io~1autoupdate";
    let Some(present) = present else {
        return Some(ours);
    };
    if present.pointer(AUTOUPDATE) == Some(&"false".into()) {
        return None;
    }
    for field in ["rules", "subjects"] {
        let Some(own) = ours.get_mut(field).and_then(Value::as_array_mut) else {
            continue;
        };
        let mut all = present[field].as_array().cloned().unwrap_or_default();
        let missing = own.drain(..).filter(|one| !all.contains(one));
        let missing: Vec<Value> = missing.collect();
        all.extend(missing);
        *own = all;
    }
    Some(ours)
}

fn roles() -> Vec<Value> {
    let everything = rule(&["*"], &["*"], &["*"]);
    let everywhere = json!({"nonResourceURLs": ["*"], "verbs": ["*"]});
    let mut roles = vec![
        role("cluster-admin", &[], &[everything, everywhere]),
        aggregated_role("admin", &["admin"], &[]),
        aggregated_role("edit", &["edit"], &["admin"]),
        aggregated_role("view", &["view"], &["edit"]),
        role("system:aggregate-to-admin", &["admin"], &admin_rules()),
        role("system:aggregate-to-edit", &["edit"], &edit_rules()),
        role("system:aggregate-to-view", &["view"], &view_rules()),
    ];
    roles.extend(system_roles());
    roles.extend(extensions::cluster_roles());
    roles.push(role("stoa:provisioner", &[], &provisioner_rules()));
    roles.push(role(MESOS, &[], &framework_rules()));
    let host = [AGENT_USERS, CAPABILITIES, HOST_PATHS, PRIVILEGED];
    let host = rule(&["stoa.dev"], &host, &["use"]);
    roles.push(role(MESOS_LOCAL, &[], &[host]));
    let verbs = ["create", "delete", "get", "list", "update"];
    let storage = rule(&[""], &["configmaps"], &verbs);
    roles.push(role(MESOS_STORAGE, &[], &[storage]));
    roles
}

/// The rules for `stoa provision`. The tokens that it gets admit no server.
fn provisioner_rules() -> Vec<Value> {
    vec![
        rule(&["stoa.dev"], &["agentgroups", "agents"], READ),
        rule(
            &["stoa.dev"],
            &["agentgroups/status", "agents", "agents/status"],
            &["patch"],
        ),
        rule(&["stoa.dev"], &["agents/token"], &["create"]),
    ]
}

/// The rules for unauthenticated Mesos clients: running frameworks and nothing else.
fn framework_rules() -> Vec<Value> {
    let own = ["frameworks", "tasks", "offers"];
    vec![
        rule(&["stoa.dev"], &own, READ),
        rule(&["stoa.dev"], &[HOST_NETWORKS], &["use"]),
        rule(&["stoa.dev"], &["frameworks", "tasks"], WRITE),
        rule(
            &["stoa.dev"],
            &["offers/accept", "offers/decline"],
            &["create"],
        ),
        rule(&["stoa.dev"], &["reservations", "volumes"], WRITE),
        rule(
            &["stoa.dev"],
            &["agents", "resourcepools", "reservations", "volumes"],
            READ,
        ),
    ]
}

/// Roles for all users, and for components that check other users' permissions.
fn system_roles() -> [Value; 5] {
    let authentication = "authentication.k8s.io";
    let authorization = "authorization.k8s.io";
    let own = ["selfsubjectaccessreviews", "selfsubjectrulesreviews"];
    [
        role("system:discovery", &[], &[path_rule(DISCOVERY_PATHS)]),
        role("system:public-info-viewer", &[], &[path_rule(PUBLIC)]),
        role(
            "system:service-account-issuer-discovery",
            &[],
            &[path_rule(ISSUER_PATHS)],
        ),
        role(
            "system:basic-user",
            &[],
            &[
                rule(&[authorization], &own, &["create"]),
                rule(&[authentication], &["selfsubjectreviews"], &["create"]),
                // Each operation of a transaction is authorised separately.
                rule(&["stoa.dev"], &["transactions"], &["create"]),
                // So is each section of the overview.
                rule(&["stoa.dev"], &["overview"], &["list", "watch"]),
                // So is each list that the problems and the queue are computed from.
                rule(&["stoa.dev"], &["problems", "queue"], &["list"]),
            ],
        ),
        role(
            "system:auth-delegator",
            &[],
            &[
                rule(&[authentication], &["tokenreviews"], &["create"]),
                rule(&[authorization], &["subjectaccessreviews"], &["create"]),
            ],
        ),
    ]
}

/// Stoa's namespaced resources, with their status subresources, the logs of rows, the logs and
/// sockets of tasks, and the chunks of Uploads, whose handler keeps files private.
fn viewable_resources() -> Vec<String> {
    let others = [
        "runhistories/log",
        "tasks/log",
        "tasks/sockets",
        "uploads/chunk",
        "usage",
    ];
    let mut viewed = Vec::from(others.map(str::to_owned));
    for (_, plural) in namespaced_kinds() {
        viewed.extend([format!("{plural}/status"), plural]);
    }
    viewed.sort();
    viewed
}

/// The exec, attach and port-forward subresources. They go to users who may create tasks in the
/// namespace anyway.
fn exec_subresources() -> Vec<String> {
    SESSION_SUBRESOURCES
        .iter()
        .map(|name| format!("tasks/{name}"))
        .collect()
}

/// Stoa's namespaced resources that users write.
fn editable_resources() -> Vec<String> {
    let edited = namespaced_kinds().filter(|(row, _)| row.is_editable);
    let mut edited: Vec<String> = edited.map(|(_, plural)| plural).collect();
    edited.sort();
    edited
}

/// The table rows of Stoa's namespaced kinds, each with its plural.
fn namespaced_kinds() -> impl Iterator<Item = (&'static StoaKindInfo, String)> {
    let descriptors = stoa_objects::served::stoa_kinds().iter();
    descriptors
        // A PeerSet shows which Pods of other namespaces have some labels.
        .filter(|it| it.namespaced && it.kind != "PeerSet")
        .filter_map(|it| Some((StoaKindInfo::lookup(&it.kind)?, it.plural.clone())))
}

fn view_rules() -> Vec<Value> {
    let mut rules = vec![
        rule(&[""], VIEWED_CORE, READ),
        rule(&["events.k8s.io"], &["events"], READ),
        rule(&["policy"], BUDGETS, READ),
        rule(&[""], &["persistentvolumeclaims"], READ),
        rule(&[""], &["persistentvolumeclaims/status"], READ),
        rule(
            &[""],
            &["pods", "pods/log", "pods/status", "podtemplates"],
            READ,
        ),
        rule(&[METRICS_GROUP], &["pods"], READ),
        rule(&["stoa.dev"], &viewable_resources(), READ),
    ];
    let viewed = WORKLOADS.iter().chain(&SCALES).chain(&CONTROLLER_WRITTEN);
    rules.extend(viewed.map(|(group, resources)| rule(&[group], resources, READ)));
    rules
}

fn edit_rules() -> Vec<Value> {
    let mut rules = vec![
        rule(&[""], EDITED_CORE, WRITE),
        rule(&[""], &["secrets"], READ),
        rule(&[""], &["serviceaccounts"], &["impersonate"]),
        rule(&[""], &["serviceaccounts/token"], &["create"]),
        rule(&["events.k8s.io"], &["events"], WRITE),
        rule(&["coordination.k8s.io"], &["leases"], READ),
        rule(&["coordination.k8s.io"], &["leases"], WRITE),
        rule(&["policy"], &["poddisruptionbudgets"], WRITE),
        rule(&[""], &["pods", "podtemplates"], WRITE),
        rule(&[""], &["persistentvolumeclaims"], WRITE),
        rule(&[""], &["pods/eviction"], &["create"]),
        rule(&[""], POD_ACCESS, READ),
        rule(&[""], POD_ACCESS, WRITE),
        rule(&["stoa.dev"], &editable_resources(), WRITE),
        // Whoever could write a row could claim a colleague's files.
        rule(
            &["stoa.dev"],
            &["runhistories"],
            &["delete", "deletecollection"],
        ),
        rule(
            &["stoa.dev"],
            &["offers/accept", "offers/decline"],
            &["create"],
        ),
        rule(&["stoa.dev"], &[HOST_NETWORKS], &["use"]),
        rule(&["stoa.dev"], &exec_subresources(), &["create"]),
        rule(
            &["stoa.dev"],
            &["backupreviews", "uploadrequests", "uploads/chunk"],
            &["create"],
        ),
        rule(&["stoa.dev"], &["uploads"], &["delete", "deletecollection"]),
        rule(&[""], &["services/proxy"], READ),
        rule(&[""], &["services/proxy"], WRITE),
    ];
    let edited = WORKLOADS.iter().chain(&SCALES);
    rules.extend(edited.map(|(group, resources)| rule(&[group], resources, WRITE)));
    rules
}

fn admin_rules() -> Vec<Value> {
    let roles = ["rolebindings", "roles"];
    let local = ["localsubjectaccessreviews"];
    vec![
        rule(&["authorization.k8s.io"], &local, &["create"]),
        rule(&[GROUP], &roles, READ),
        rule(&[GROUP], &roles, WRITE),
    ]
}

fn bindings() -> Vec<Value> {
    vec![
        binding("cluster-admin", "cluster-admin", &[MASTERS]),
        binding("system:basic-user", "system:basic-user", &[AUTHENTICATED]),
        binding("system:discovery", "system:discovery", &[AUTHENTICATED]),
        binding(
            "system:service-account-issuer-discovery",
            "system:service-account-issuer-discovery",
            &[SERVICE_ACCOUNTS],
        ),
        binding(
            "system:public-info-viewer",
            "system:public-info-viewer",
            &[AUTHENTICATED, UNAUTHENTICATED],
        ),
        binding(MESOS, MESOS, &[MESOS]),
        binding(MESOS_LOCAL, MESOS_LOCAL, &[MESOS]),
        binding(MESOS_STORAGE, MESOS_STORAGE, &[MESOS]),
    ]
}

fn rule(groups: &[&str], resources: &[impl Serialize], verbs: &[&str]) -> Value {
    json!({"apiGroups": groups, "resources": resources, "verbs": verbs})
}

fn path_rule(paths: &[&str]) -> Value {
    json!({"nonResourceURLs": paths, "verbs": ["get"]})
}

/// A role that is aggregated into the roles of these names.
fn role(name: &str, aggregated_by: &[&str], rules: &[Value]) -> Value {
    json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "ClusterRole",
        "metadata": metadata(name, aggregated_by), "rules": rules,
    })
}

fn aggregated_role(name: &str, selects: &[&str], aggregated_by: &[&str]) -> Value {
    let selectors: Vec<Value> = selects
        .iter()
        .map(|word| json!({"matchLabels": {aggregation_label(word): "true"}}))
        .collect();
    json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "ClusterRole",
        "metadata": metadata(name, aggregated_by),
        "aggregationRule": {"clusterRoleSelectors": selectors},
    })
}

fn binding(name: &str, role: &str, groups: &[&str]) -> Value {
    let subjects: Vec<Value> = groups
        .iter()
        .map(|group| json!({"apiGroup": GROUP, "kind": "Group", "name": group}))
        .collect();
    json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "ClusterRoleBinding",
        "metadata": metadata(name, &[]), "subjects": subjects,
        "roleRef": {"apiGroup": GROUP, "kind": "ClusterRole", "name": role},
    })
}

fn metadata(name: &str, aggregated_by: &[&str]) -> Value {
    let mut labels = json!({"kubernetes.io/bootstrapping": "rbac-defaults"});
    for word in aggregated_by {
        labels[aggregation_label(word)] = "true".into();
    }
    let annotations = json!({"rbac.authorization.kubernetes.io/autoupdate": "true"});
    json!({"name": name, "labels": labels, "annotations": annotations})
}

fn aggregation_label(word: &str) -> String {
    format!("rbac.authorization.k8s.io/aggregate-to-{word}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn view_and_edit_roles_cover_stoas_namespaced_kinds() {
        let viewed = viewable_resources().join(" ");
        let edited = editable_resources().join(" ");
        for kind in ["frameworks", "reservations", "taskgroups", "tasks"] {
            assert!(viewed.contains(&format!("{kind} {kind}/")), "{viewed}");
            assert!(edited.contains(kind), "{edited}");
        }
        assert!(viewed.contains("offers offers/status "), "{viewed}");
        assert!(
            viewed.contains("tasks tasks/log tasks/sockets tasks/status"),
            "{viewed}"
        );
        for kind in [
            "offers",
            "agents",
            "resourcepools",
            "revocations",
            "runhistories",
        ] {
            assert!(!edited.contains(kind), "{edited}");
        }
        assert!(!viewed.contains("peersets"), "{viewed}");
        assert!(!viewed.contains("revocations"), "{viewed}");
    }

    #[test]
    fn reconcile_keeps_administrators_additions() {
        let ours = binding("b", "cluster-admin", &[MASTERS]);
        let mut present = ours.clone();
        present["subjects"] = json!([{"apiGroup": GROUP, "kind": "User", "name": "jane"}]);
        let merged = reconcile(ours.clone(), Some(&present)).unwrap();
        let names: Vec<_> = merged["subjects"]
            .as_array()
            .unwrap()
            .iter()
            .map(|one| &one["name"])
            .collect();
        assert_eq!(names, ["jane", MASTERS]);
        assert_eq!(reconcile(merged.clone(), Some(&merged)), Some(merged));
        present["metadata"]["annotations"]["rbac.authorization.kubernetes.io/autoupdate"] =
            "false".into();
        assert_eq!(reconcile(ours, Some(&present)), None);
    }
}
