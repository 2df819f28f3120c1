//! Each of Stoa's own features against each guard that Pods and claims must pass. Every entry of
//! the table is run through the real verbs.

use serde_json::{Value, json};
use stoa_manifests::kinds::{GROUP, KINDS};

use self::GuardOutcome::{Bridged, NeedsRule, Rejected, Unaffected};
use super::fixture::{AdmissionFixture, object};
use super::{CHAIN, CLAIMS, PODS};
use crate::testing;

/// What a guard does about a feature.
#[derive(Clone, Copy, Debug, PartialEq)]
enum GuardOutcome {
    Rejected,
    /// The task gets an address on the bridge, where NetworkPolicies apply.
    Bridged,
    /// It is rejected until the guard has a rule for its resource, which then judges it.
    NeedsRule,
    /// The feature runs no process, and takes nothing of what the guard limits.
    Unaffected,
}

/// The columns of the table.
#[derive(Clone, Copy, Debug, PartialEq)]
enum PodGuard {
    SecurityLevel,
    NetworkPolicy,
    Quota,
    LimitRange,
    Policy,
    Webhook,
}

const GUARDS: [PodGuard; 6] = [
    PodGuard::SecurityLevel,
    PodGuard::NetworkPolicy,
    PodGuard::Quota,
    PodGuard::LimitRange,
    PodGuard::Policy,
    PodGuard::Webhook,
];

/// The steps of the chain that see Pods or claims, and that belong to a column.
const GUARD_STEPS: [&str; 8] = [
    "mutate_dynamically",
    "workload::admit",
    "pod::validate",
    "storage::check_request",
    "dynamic::validate",
    "resource_quota::charge",
    "resource_quota::charge_pod_task",
    "run_steps(REINVOKED, request)",
];

/// The other such steps, which restrict no user, or have a counterpart for Tasks.
const OTHER_STEPS: [&str; 13] = [
    "uploads::check_pod",
    "variables::check_pod",
    "submitter::check_ephemeral_containers",
    "annotations::warn",
    "run_time::warn_of_maximum",
    "run_time::check_pod",
    "agent::check_owner",
    "storage::default_class",
    "storage::drop_late_import",
    "prepare::settle_generation",
    "validate",
    "dangling::warn",
    "byte_amounts::warn",
];

/// The namespaced kinds that only the controllers create.
const SERVER_KINDS: [&str; 4] = ["Offer", "PeerSet", "RunHistory", "Upload"];

const OF_POD: [GuardOutcome; 6] = [Rejected, Bridged, Rejected, Rejected, Rejected, Rejected];
const OF_TASK: [GuardOutcome; 6] = [Rejected, Bridged, Rejected, Rejected, NeedsRule, NeedsRule];

/// Returns the rows. Each object requests 2 CPUs or 2Gi of storage, and each task has `volumes`.
fn table(volumes: &Value) -> Vec<(&'static str, Value, [GuardOutcome; 6])> {
    let with = |mut spec: Value, more: Value| {
        json_patch::merge(&mut spec, &more);
        spec
    };
    let size = json!({"limits": {"cpu": "2"}});
    let containers = json!([{"name": "c", "image": "app", "command": ["id"], "resources": size}]);
    let pod = json!({"containers": containers, "volumes": volumes});
    let process = with(pod.clone(), json!({"runtimeClassName": "process"}));
    let command = json!({"command": ["id"], "resources": {"cpus": "2"}, "volumes": volumes});
    let entry = json!({"name": "a", "spec": command});
    let group = json!({"framework": "f", "tasks": [entry]});
    let task = |more| {
        object(
            "Task",
            with(with(command.clone(), json!({"framework": "f"})), more),
        )
    };
    let several = json!({"command": null, "resources": null, "containers": containers});
    let url = "https://files.example.com/a";
    let annotations = json!({"metadata": {"annotations": {"stoa.dev/uris": url}}});
    let volume = json!({"agent": "a", "pool": "default", "size": "2Gi"});
    let reservation = json!({"pool": "default", "count": 2, "resources": {"cpus": "1"}});
    let no = Unaffected;
    vec![
        ("Pod", object("Pod", pod.clone()), OF_POD),
        ("process Pod", object("Pod", process), OF_POD),
        (
            "uris of a Pod",
            with(object("Pod", pod), annotations),
            [Rejected; 6],
        ),
        ("command", task(json!({})), OF_TASK),
        ("image", task(json!({"image": "app"})), OF_TASK),
        ("containers", task(several), OF_TASK),
        (
            "Mesos task",
            task(json!({"mesos": {"user": "jane"}})),
            OF_TASK,
        ),
        ("group", object("TaskGroup", group), OF_TASK),
        (
            "uris of a Task",
            task(json!({"uris": [{"value": url}]})),
            [Rejected, Rejected, Rejected, Rejected, NeedsRule, NeedsRule],
        ),
        (
            "Volume",
            object("Volume", volume),
            [no, no, Rejected, Rejected, NeedsRule, NeedsRule],
        ),
        (
            "Reservation",
            object("Reservation", reservation),
            [no, no, Rejected, no, no, no],
        ),
        (
            "Framework",
            object("Framework", json!({"pool": "default"})),
            [no; 6],
        ),
    ]
}

impl PodGuard {
    /// Sets up the guard as Kubernetes' documentation would, and with rules for these resources of
    /// Stoa. Returns a part of the guard's rejections.
    fn install(self, fixture: &mut AdmissionFixture, own: &[&str]) -> &'static str {
        let rule = |group: &str, resources: &[&str]| json!({"apiGroups": [group], "apiVersions": ["v1"], "resources": resources, "operations": ["CREATE"]});
        let mut rules = vec![rule("", &[PODS.1, CLAIMS.1])];
        if !own.is_empty() {
            rules.push(rule(GROUP, own));
        }
        let (objects, rejection) = match self {
            Self::SecurityLevel | Self::NetworkPolicy => {
                fixture.enforce_baseline("");
                (vec![], "violates PodSecurity")
            }
            Self::Quota => {
                let hard = json!({"hard": {"requests.cpu": "1", "requests.storage": "1Gi"}});
                (vec![object("ResourceQuota", hard)], "exceeded quota")
            }
            Self::LimitRange => {
                let limits = json!({"limits": [
                    {"type": "Container", "max": {"cpu": "1"}},
                    {"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}},
                ]});
                (vec![object("LimitRange", limits)], "maximum")
            }
            Self::Policy => {
                let policy = json!({
                    "matchConstraints": {"resourceRules": rules}, "validations": [{"expression": "false"}],
                });
                let binding = json!({"policyName": "x", "validationActions": ["Deny"]});
                let both = vec![
                    object("ValidatingAdmissionPolicy", policy),
                    object("ValidatingAdmissionPolicyBinding", binding),
                ];
                (both, "denied request")
            }
            Self::Webhook => {
                let hooks = json!({
                    "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "x"},
                    "webhooks": [{
                        "name": "a.example.com", "clientConfig": {"url": "https://a.example.com"},
                        "rules": rules, "admissionReviewVersions": ["v1"], "sideEffects": "None",
                    }],
                });
                (vec![hooks], AdmissionFixture::WEBHOOK_CALLED)
            }
        };
        for object in &objects {
            assert_eq!(fixture.create(object), Ok(Vec::new()));
        }
        rejection
    }

    fn outcome(self, feature: &Value) -> GuardOutcome {
        let mut fixture = AdmissionFixture::new();
        let mut with_rule = fixture.clone();
        let rejection = self.install(&mut fixture, &[]);
        let Err(text) = fixture.create_with_members(feature) else {
            let tasks = fixture.list("Task");
            let is_bridged = |task: &Value| task["spec"]["network"]["mode"] == "Bridge";
            if self == Self::NetworkPolicy && tasks.iter().any(is_bridged) {
                return Bridged;
            }
            assert!(tasks.is_empty(), "a task passes {self:?}: {feature}");
            return Unaffected;
        };
        if !text.contains("has no rule for CREATE") {
            assert!(text.contains(rejection), "{self:?}: {text}");
            return Rejected;
        }

        self.install(&mut with_rule, &["tasks", "volumes"]);
        let text = with_rule.create_with_members(feature).unwrap_err();
        assert!(text.contains(rejection), "{self:?}: {text}");
        NeedsRule
    }
}

#[test]
fn each_feature_meets_each_guard() {
    let host_path = json!([{"name": "v", "hostPath": {"path": "/"}}]);
    let rows = table(&json!([])).into_iter().zip(table(&host_path));
    for ((name, plain, expected), (_, mounting, _)) in rows {
        for unguarded in [&plain, &mounting] {
            let created = AdmissionFixture::new().create_with_members(unguarded);
            assert_eq!(created, Ok(()), "{name}");
        }
        let found = GUARDS.map(|guard| {
            if guard == PodGuard::SecurityLevel {
                guard.outcome(&mounting)
            } else {
                guard.outcome(&plain)
            }
        });
        assert_eq!(found, expected, "{name}: {GUARDS:?}");
    }
}

#[test]
fn a_namespace_for_pods_rejects_every_other_feature_that_runs() {
    for (name, feature, _) in table(&json!([])) {
        let mut open = AdmissionFixture::new();
        let mut closed = open.clone();
        open.create_with_members(&feature).unwrap();
        closed.set_pods_only("", Some("true")).unwrap();
        let created = closed.create_with_members(&feature);
        if open.list("Task").len() > open.list("Pod").len() {
            assert!(created.unwrap_err().contains("runs only Pods"), "{name}")
        } else {
            assert_eq!(created, Ok(()), "{name}")
        }
    }
}

#[test]
fn each_namespaced_kind_has_a_row() {
    let rows = table(&json!([]));
    let kinds = KINDS.iter().map(|info| info.kind);
    for kind in kinds.filter(|kind| testing::resource(kind).namespaced) {
        let has_row = rows.iter().any(|(_, feature, _)| feature["kind"] == kind);
        assert!(
            has_row || SERVER_KINDS.contains(&kind),
            "add {kind} to the table"
        );
    }
}

#[test]
fn each_step_that_sees_pods_has_a_column() {
    let (_, chain) = include_str!("../admit.rs")
        .split_once("const CHAIN")
        .unwrap();
    let (chain, _) = chain.split_once("\n];").unwrap();
    // Functions have no name at run time. Each step starts a line of the source.
    let sources: Vec<&str> = chain.split("\n    step(").skip(1).collect();
    assert_eq!(sources.len(), CHAIN.len());
    for (step, source) in CHAIN.iter().zip(sources) {
        let applies = step.admits(PODS) || step.admits(CLAIMS);
        let is_named = |name: &&str| {
            let ends = [')', ','].map(|end| format!(" {name}{end}"));
            ends.iter().any(|text| source.contains(text))
        };
        let is_known = GUARD_STEPS.iter().chain(&OTHER_STEPS).any(is_named);
        assert!(
            !applies || is_known,
            "add this step to the table: ({source}"
        );
    }
}
