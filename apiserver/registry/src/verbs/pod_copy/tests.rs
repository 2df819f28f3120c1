//! Copies equal what the general path makes of the same Pods.

use proptest::prelude::*;
use stoa_manifests::kinds::GROUP;
use stoa_objects::keys;
use stoa_objects::user::User;

use super::*;
use crate::testing;
use crate::verbs::admit::fixture::{AdmissionFixture, object_write};
use crate::verbs::{self, paired};

/// Each is merged into all Pods of a transaction, or into one.
fn variations() -> Vec<Value> {
    let spread = json!({
        "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {}, "matchLabelKeys": [COMPLETION_INDEX_KEY],
    });
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let specs = [
        json!({"subdomain": "s"}),
        json!({"hostname": "h"}),
        json!({"hostname": "H_"}),
        json!({"hostnameOverride": "o"}),
        json!({"hostNetwork": true}),
        json!({"nodeName": "a1"}),
        json!({"schedulerName": "other"}),
        json!({"schedulingGates": [{"name": "g"}]}),
        json!({"topologySpreadConstraints": [spread]}),
        json!({"volumes": [{"name": "v", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}}]}),
    ];
    let metadata = [
        json!({"name": "p-0"}),
        json!({"name": "Invalid"}),
        json!({"name": "task"}),
        json!({"name": format!("{}-b", "a".repeat(62))}),
        json!({"generateName": "_"}),
        json!({"finalizers": ["example.com/f"]}),
        json!({"labels": {COMPLETION_INDEX_KEY: "not valid"}}),
        json!({"labels": {"other": "x"}}),
        json!({"annotations": {"stoa.dev/pool": "other"}}),
        json!({"ownerReferences": null}),
    ];
    let specs = specs.into_iter().map(|spec| json!({"spec": spec}));
    specs
        .chain(metadata.map(|it| json!({"metadata": it})))
        .collect()
}

/// Returns a cluster with a Job, a ReplicaSet, a Task, a quota of five Pods and a policy that rejects index 7.
fn cluster() -> AdmissionFixture {
    let mut fixture = AdmissionFixture::new();
    let labels = json!({"app": "x"});
    let template = |policy| json!({"metadata": {"labels": labels}, "spec": {"containers": containers(), "restartPolicy": policy}});
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]});
    let objects = [
        ("Job", json!({"template": template("Never")})),
        (
            "ReplicaSet",
            json!({"selector": {"matchLabels": labels}, "template": template("Always")}),
        ),
        ("Task", json!({"framework": "f", "command": ["true"]})),
        ("ResourceQuota", json!({"hard": {"pods": "5"}})),
        (
            "ValidatingAdmissionPolicy",
            json!({
                "matchConstraints": {"resourceRules": [rule]},
                "validations": [{"expression": "object.metadata.name != 'p-7'"}],
            }),
        ),
        (
            "ValidatingAdmissionPolicyBinding",
            json!({"policyName": "task", "validationActions": ["Deny"]}),
        ),
    ];
    for (kind, spec) in objects {
        fixture
            .create(&json!({"kind": kind, "metadata": {"name": "task"}, "spec": spec}))
            .unwrap();
    }
    fixture.user = User::controllers();
    fixture
}

fn containers() -> Value {
    json!([{"name": "c", "image": "i", "resources": {"requests": {"cpu": "1"}}}])
}

fn pod(owner: &Value, index: u32, is_indexed: bool) -> Value {
    let reference = json!({
        "apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": "task",
        "uid": owner["metadata"]["uid"], "controller": true,
    });
    let metadata = json!({
        "name": format!("p-{index}"), "generateName": "p-", "labels": {"app": "x"}, "ownerReferences": [reference],
    });
    let mut pod =
        json!({"kind": "Pod", "metadata": metadata, "spec": {"containers": containers()}});
    if is_indexed {
        pod["metadata"]["generateName"] = format!("p-{index}-").into();
        pod["metadata"]["labels"][COMPLETION_INDEX_KEY] = index.to_string().into();
        pod["metadata"]["annotations"][COMPLETION_INDEX_KEY] = index.to_string().into();
        pod["spec"]["hostname"] = format!("p-{index}").into();
    }
    pod
}

/// Returns the bytes of all that one transaction of these writes stores, or its error.
fn outcome(
    fixture: &AdmissionFixture,
    writes: &[ObjectWrite],
    may_copy: bool,
) -> Result<Vec<String>, String> {
    let mut stored = Vec::new();
    let planned = fixture.clone().plan(|staged, context| {
        context.is_batch = may_copy;
        for write in writes {
            stored.extend(verbs::run(staged, write, context)?.warnings);
        }
        paired::complete(staged, context, Vec::new())?;
        for (group, plural) in [("", "pods"), (GROUP, "tasks"), ("", "resourcequotas")] {
            let items = staged.list(&keys::resource_prefix(group, plural));
            stored.extend(items.iter().map(|it| it.value.escape_ascii().to_string()));
        }
        Err(StatusError::internal(""))
    });
    planned.map_or_else(
        |error| {
            if error == StatusError::internal("").message() {
                Ok(stored)
            } else {
                Err(error)
            }
        },
        Ok,
    )
}

fn creation(pod: &Value) -> ObjectWrite {
    object_write(WriteAction::Create, "", pod)
}

#[test]
fn a_template_is_converted_once() {
    let fixture = cluster();
    for (kind, is_indexed) in [("ReplicaSet", false), ("Job", false), ("Job", true)] {
        let owner = &fixture.list(kind)[0];
        let writes = Vec::from_iter((0..4).map(|index| creation(&pod(owner, index, is_indexed))));
        testing::take_counted();
        outcome(&fixture, &writes, true).unwrap();
        let conversions = testing::take_counted()
            .into_iter()
            .filter(|it| *it == "TaskSpec");
        assert_eq!(conversions.count(), 1, "{kind}");
    }
}

#[test]
fn copies_have_the_bytes_and_errors_of_the_general_path() {
    let fixture = cluster();
    let variation = || prop::option::weighted(0.3, prop::sample::select(variations()));
    let pods = prop::collection::vec((variation(), prop::bool::weighted(0.1)), 2..7);
    let kind = prop::sample::select(vec!["Job", "ReplicaSet"]);
    proptest!(|(kind in kind, is_indexed: bool, first in 0..4_u32, common in variation(), pods in pods)| {
        let owner = &fixture.list(kind)[0];
        let mut writes = Vec::new();
        for (index, (own, is_patched)) in (first..).zip(&pods) {
            let mut pod = pod(owner, index, is_indexed);
            common.iter().chain(own).for_each(|patch| json_patch::merge(&mut pod, patch));
            writes.push(creation(&pod));
            let patch = json!({"kind": "Pod", "metadata": {"name": format!("p-{first}"), "labels": {"new": "x"}}});
            let merge = WriteAction::Patch(stoa_objects::body::BodyMediaType::MergePatch);
            writes.extend(is_patched.then(|| object_write(merge, "", &patch)));
        }
        prop_assert_eq!(outcome(&fixture, &writes, true), outcome(&fixture, &writes, false));
    });
}
