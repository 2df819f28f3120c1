//! Tests the order in which a file's tasks are queued and its rules take effect, and the warnings
//! about placement.

use std::path::Path;

use super::{CliOutput, UpProcess, eventually, piped, run};

const POOL: &str = "\
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: p}, spec: {}}
---
{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: f}, spec: {pool: p}}
";

/// A request that no agent can satisfy, so that the task stays in the queue.
const TOO_LARGE: &str = "resources: {cpus: 5000}";

fn object(kind: &str, name: &str, spec: &str) -> String {
    format!(
        "---\n{{apiVersion: stoa.dev/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {{{spec}}}}}\n"
    )
}

fn task(name: &str, more: &str) -> String {
    object(
        "Task",
        name,
        &format!("framework: f, command: [\"true\"], {more}"),
    )
}

fn succeed(dir: &Path, line: &str, input: &str) -> CliOutput {
    let output = piped(dir, line, input);
    assert_eq!(output.code, Some(0), "{line}: {}", output.err);
    output
}

/// Returns the names of all tasks, ordered by a time in their status.
fn names_by(dir: &Path, field: &str) -> Vec<String> {
    let list = run(dir, "get tasks -o json").out;
    let list: serde_json::Value = serde_json::from_str(&list).unwrap();
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let tasks = list["items"].as_array().unwrap().iter();
    let mut tasks: Vec<_> = tasks
        .map(|task| {
            (
                text(&task["status"][field]),
                text(&task["metadata"]["name"]),
            )
        })
        .collect();
    tasks.sort();
    tasks.into_iter().map(|(_, name)| name).collect()
}

#[test]
fn tasks_are_queued_in_the_order_of_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, up) = (dir.path(), UpProcess::start(dir.path()));
    succeed(dir, "apply -f -", POOL);
    let mut expected = Vec::new();
    // The first file is larger than one batch. Names descend, so that their order cannot help.
    for (prefix, line, count) in [
        ("z", "apply", 150),
        ("y", "apply --atomic", 20),
        ("x", "apply --server-side", 20),
        ("w", "create", 20),
    ] {
        let names: Vec<_> = (0..count)
            .rev()
            .map(|n| format!("{prefix}{n:03}"))
            .collect();
        let file: String = names.iter().map(|name| task(name, TOO_LARGE)).collect();
        succeed(dir, &format!("{line} -f -"), &file);
        expected.extend(names);
    }
    let members = format!("[{{name: a, spec: {{command: [\"true\"], {TOO_LARGE}}}}}]");
    let group = object("TaskGroup", "g", &format!("framework: f, tasks: {members}"));
    let file = [task("h", TOO_LARGE), group, task("f", TOO_LARGE)].concat();
    succeed(dir, "apply -f -", &file);
    // The server rejects one task. With --continue-on-error, it creates the others in order.
    let rejected = task("d", "agent: a1");
    let file = [task("e", TOO_LARGE), rejected, task("c", TOO_LARGE)].concat();
    for (flag, created) in [("", 0), ("--continue-on-error", 2)] {
        let output = piped(dir, &format!("apply -f - {flag}"), &file);
        assert!(output.err.contains("task.stoa.dev/d: "), "{}", output.err);
        assert_eq!(output.out.lines().count(), created, "{}", output.out);
    }
    expected.extend(["h", "g-a", "f", "e", "c"].map(String::from));
    eventually(dir, "get tasks", "g-a");
    assert_eq!(names_by(dir, "queuedAt"), expected);
    eventually(dir, "why task/z148", "2nd of 215");
    // The first task of this batch is new, and the second is not.
    let file = [
        task("b", TOO_LARGE),
        task("c", TOO_LARGE),
        task("a", TOO_LARGE),
    ]
    .concat();
    let output = succeed(dir, "apply -f -", &file)
        .out
        .replace("task.stoa.dev/", "");
    assert_eq!(output, "b created\nc unchanged\na created\n");
    rules_apply_to_the_objects_after_them(dir);
    a_refused_file_starts_no_work(dir);
    create_knows_the_kinds_that_its_file_defines(dir);
    assert_eq!(up.interrupt(), Some(0));
}

#[test]
fn tasks_run_in_the_order_of_the_file_and_keep_their_time() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let names: Vec<_> = (10..22).rev().map(|n| format!("t{n}")).collect();
    let file: String = names
        .iter()
        .map(|name| task(name, "resources: {cpus: 1}"))
        .collect();
    let up = UpProcess::spawn(&mut super::stoa(dir, "up --agent-resources cpus=1;mem=1Gi"));
    succeed(dir, "apply -f - --wait", &format!("{POOL}{file}"));
    assert_eq!(names_by(dir, "startedAt"), names);
    assert_eq!(names_by(dir, "queuedAt"), names);
    assert_eq!(up.interrupt(), Some(0));
}

#[test]
fn an_unknown_topology_key_or_pool_gets_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, up) = (dir.path(), UpProcess::start(dir.path()));
    succeed(dir, "apply -f -", POOL);
    let attribute = r#"patch agent/a1 -p {"spec":{"attributes":{"rack":"r1"}}}"#;
    assert_eq!(run(dir, attribute).code, Some(0));
    let file = |n: usize, key: &str, pool: &str| {
        let spread = format!(
            "topologySpreadConstraints: [{{topologyKey: {key}, maxSkew: 1, whenUnsatisfiable: DoNotSchedule}}]"
        );
        let held = format!("pool: {pool}, count: 1, resources: {{cpus: 0.1}}");
        let reservation = object("Reservation", &format!("r{n}"), &held);
        [
            reservation,
            task(&format!("a{n}"), &spread),
            task(&format!("b{n}"), &spread),
        ]
        .concat()
    };
    for (n, line) in ["apply", "apply --atomic", "create"]
        .into_iter()
        .enumerate()
    {
        let output = succeed(dir, &format!("{line} -f -"), &file(n, "rak", "gone"));
        for warning in [
            "warning: spec.topologySpreadConstraints[0].topologyKey: no agent has the attribute \"rak\"",
            "warning: spec.pool: pool gone does not exist",
        ] {
            assert!(output.err.contains(warning), "{line}: {}", output.err);
        }
    }
    for (n, key) in [(3, "rack"), (4, "agent")] {
        assert_eq!(succeed(dir, "apply -f -", &file(n, key, "p")).err, "");
    }
    assert_eq!(up.interrupt(), Some(0));
}

/// A policy whose parameters follow it, and a LimitRange. The Namespace comes last.
const RULES: &str = "
{apiVersion: v1, kind: LimitRange, metadata: {name: l}, spec: {limits: [{type: Container, default: {memory: 64Mi}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {schedulingGates: [{name: a}], containers: [{name: c, image: localhost/none}]}}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, metadata: {name: NS}, spec: {
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [secrets]}]},
  paramKind: {apiVersion: v1, kind: ConfigMap}, validations: [{expression: object.metadata.name != params.data.denied}]}}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, metadata: {name: NS}, spec: {
  policyName: NS, validationActions: [Deny], paramRef: {name: NS, parameterNotFoundAction: Allow}}}
---
{apiVersion: v1, kind: Secret, metadata: {name: s}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: NS}, data: {denied: s}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: NS}}
";

fn rules_apply_to_the_objects_after_them(dir: &Path) {
    for (namespace, flag) in [("a", ""), ("b", "--atomic"), ("c", "--server-side")] {
        let line = format!("apply -n {namespace} -f - {flag}");
        let file = RULES.replace("NS", namespace);
        let denied = piped(dir, &line, &file).err;
        assert!(denied.contains("denied request"), "{line}: {denied}");
        succeed(dir, &line, &file.replace("denied: s", "denied: other"));
        let pod = run(dir, &format!("get pod p -n {namespace} -o json")).out;
        assert!(pod.contains("64Mi"), "{line}: {pod}");
    }
}

/// Two claims that exceed the quota only together.
const OVER_QUOTA: &str = "
{apiVersion: v1, kind: ResourceQuota, metadata: {name: q}, spec: {hard: {requests.storage: 100Gi}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: one}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 60Gi}}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: two}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 60Gi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: work}, spec: {schedulingGates: [{name: a}], containers: [{name: c, image: localhost/none}]}}
";

/// A definition and its object, which need two steps.
const OWN_KIND: &str = "---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: lamps.example.com}, spec: {group: example.com,
  scope: Namespaced, names: {kind: Lamp, plural: lamps}, versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}
---
{apiVersion: example.com/v1, kind: Lamp, metadata: {name: l}}
";

fn create_knows_the_kinds_that_its_file_defines(dir: &Path) {
    let file = OWN_KIND.replace("lamp", "fan").replace("Lamp", "Fan");
    let output = succeed(dir, "create -f -", &file).out;
    assert!(output.ends_with("fan.example.com/l created\n"), "{output}");
}

fn a_refused_file_starts_no_work(dir: &Path) {
    succeed(dir, "create namespace full", "");
    let stored = || {
        run(
            dir,
            "get cm/settings pod/work -n full --ignore-not-found -o name",
        )
        .out
    };
    for flag in ["", "--dry-run=server", "--server-side"] {
        let output = piped(dir, &format!("apply -n full -f - {flag}"), OVER_QUOTA);
        let expected = "document 4 (line 8): persistentvolumeclaim/two: persistentvolumeclaims";
        assert!(output.err.contains(expected), "{flag}: {}", output.err);
        assert!(
            output.err.contains("nothing was applied"),
            "{flag}: {}",
            output.err
        );
        assert_eq!(
            (output.code, output.out, stored()),
            (Some(1), String::new(), String::new())
        );
    }

    let file = format!("{OVER_QUOTA}{OWN_KIND}");
    let output = piped(dir, "apply -n full -f -", &file);
    assert!(output.err.contains("stopped after"), "{}", output.err);
    assert_eq!(stored(), "configmap/settings\n");

    let file = file
        .replace("60Gi", "40Gi")
        .replace("{name: settings}", "{name: settings}, data: {a: b}");
    let output = succeed(dir, "apply -n full -f -", &file).out;
    assert!(output.contains("configmap/settings configured"), "{output}");
    let line = "get cm/settings pod/work -n full -o jsonpath={.items[*].metadata.managedFields[0].manager}";
    assert_eq!(run(dir, line).out.trim(), "stoa-apply stoa-apply");
}

#[test]
fn a_client_dry_run_warns_of_a_probable_mistake() {
    let dir = tempfile::tempdir().unwrap();
    let file = task("t", "maxRunTime: 90");
    let text = succeed(dir.path(), "apply -f - --dry-run=client", &file).err;
    assert!(text.starts_with("warning: "), "{text}");
    assert!(text.contains("spec.maxRunTime: 90 means seconds"), "{text}");
}

#[test]
fn placement_values_that_cannot_be_honoured_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let rules = "\
        topologySpreadConstraints: [{topologyKey: rack, maxSkew: 0, whenUnsatisfiable: ScheduleAnyway, \
            minDomains: 2, nodeTaintsPolicy: Honour, matchLabelKeys: [app]}], \
        tolerations: [{operator: Gt}], \
        affinity: {podAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: -1, \
            podAffinityTerm: {topologyKey: rack, namespaceSelector: {matchExpressions: [{key: a, operator: Is}]}}}]}}";
    let output = piped(dir.path(), "apply -f - --dry-run=client", &task("t", rules));
    for field in [
        "maxSkew",
        "minDomains",
        "nodeTaintsPolicy",
        "matchLabelKeys",
        "tolerations[0].operator",
        "weight",
        "namespaceSelector.matchExpressions[0].operator",
    ] {
        assert!(output.err.contains(field), "{field}: {}", output.err);
    }
}
