//! Files and their batches, as text.

use serde_json::{Value, json};

use super::{ApplyObject, ApplyResource, batches};
use crate::testing::REGISTRY;

/// Builds an object from `Kind[:name][>reference][@namespace]`. The name `main` makes a default class.
fn manifest(word: &str) -> Value {
    let (word, namespace) = word.split_once('@').unwrap_or((word, ""));
    let (word, target) = word.split_once('>').unwrap_or((word, "none"));
    let (kind, name) = word.split_once(':').unwrap_or((word, "x"));
    let mut object = match kind {
        "Claim" => json!({"kind": "PersistentVolumeClaim"}),
        "Quota" => json!({"kind": "ResourceQuota"}),
        "CRD" => json!({"kind": "CustomResourceDefinition", "spec": {"names": {"kind": "Lamp"}}}),
        "Policy" => {
            json!({"kind": "ValidatingAdmissionPolicy", "spec": {"paramKind": {"kind": target}}})
        }
        "Binding" => json!({
            "kind": "ValidatingAdmissionPolicyBinding",
            "spec": {"policyName": "x", "paramRef": {"name": target}},
        }),
        "Webhook" => json!({
            "kind": "ValidatingWebhookConfiguration",
            "webhooks": [{"clientConfig": {"service": {"name": target, "namespace": "n"}}}],
        }),
        _ => json!({"kind": kind, "spec": {"reference": target}}),
    };
    let annotations =
        json!({"storageclass.kubernetes.io/is-default-class": (name == "main").to_string()});
    object["metadata"] = json!({"name": name, "namespace": namespace, "annotations": annotations});
    object
}

fn order(file: &str) -> String {
    let words = Vec::from_iter(file.split_whitespace().filter(|word| *word != "|"));
    let manifests = Vec::from_iter(words.iter().map(|word| manifest(word)));
    let objects = manifests.iter().map(|manifest| {
        let found = REGISTRY.iter().find(|it| manifest["kind"] == it.kind);
        let resource = found.map(|it| ApplyResource {
            id: it.id(),
            namespaced: it.namespaced,
        });
        ApplyObject { manifest, resource }
    });
    let all = batches(&Vec::from_iter(objects), Some("n")).into_iter();
    let all = all.map(|batch| Vec::from_iter(batch.into_iter().map(|n| words[n])).join(" "));
    Vec::from_iter(all).join(" | ")
}

/// Checks lines of `file => batches`. A line without an arrow keeps its order.
fn check(table: &str) {
    for line in table.trim().lines().map(str::trim) {
        let (file, expected) = line.split_once(" => ").unwrap_or((line, line));
        assert_eq!(order(file), expected, "{file}");
    }
}

#[test]
fn a_rule_applies_to_the_objects_after_it() {
    check(
        "
        LimitRange | Pod Pod
        LimitRange | Task TaskGroup Task
        Claim | LimitRange | Claim Volume
        Pod>data | LimitRange | Claim:data
        Pod | Quota | ConfigMap | Pod
        Ingress | IngressClass | Ingress
        StorageClass:main | StorageClass:main | Claim
        RoleBinding | Secret
        ClusterRoleBinding | Namespace
        Service | Policy Binding | Namespace:n2 ConfigMap
        Webhook>elsewhere | Service
        Lamp | Secret
        ConfigMap | Secret
        Pod | Endpoints
    ",
    );
}

#[test]
fn an_object_follows_what_it_needs() {
    check("
        Lamp CRD Namespace:n => Namespace:n | CRD | Lamp
        Lamp Binding CRD Namespace:n => Namespace:n | CRD | Lamp | Binding
        Pod>a Quota ServiceAccount:a ServiceAccount:b => ServiceAccount:a | Pod>a | Quota | ServiceAccount:b
        Pod>a Binding RuntimeClass:a PriorityClass:main => RuntimeClass:a PriorityClass:main | Pod>a | Binding
        Claim Binding PersistentVolume StorageClass:main => StorageClass:main | PersistentVolume | Claim | Binding
        Framework>a.b Binding ResourcePool:a => ResourcePool:a | Framework>a.b | Binding
        RoleBinding>r Role:r => Role:r | RoleBinding>r
        Policy>ConfigMap Binding>p ConfigMap ConfigMap:p => ConfigMap:p | Policy>ConfigMap Binding>p | ConfigMap
        Policy>Lamp Binding>p Lamp:p@a CRD Namespace:a => Namespace:a | CRD | Lamp:p@a | Policy>Lamp Binding>p
        Webhook>s RoleBinding Service:s Deployment => RoleBinding | Service:s | Webhook>s | Deployment
    ");
}

#[test]
fn stages_order_the_rest() {
    check("
        Task Service Framework Reservation ResourcePool => ResourcePool | Framework | Service Reservation | Task
        HorizontalPodAutoscaler Job Quota Secret => Quota | Secret | Job | HorizontalPodAutoscaler
        Quota Pod NetworkPolicy ConfigMap => Quota | ConfigMap | NetworkPolicy | Pod
        Quota@a Secret@b => Secret@b | Quota@a
        Quota@a | Task@a Task@b
    ");
}

#[test]
fn more_objects_need_no_more_batches() {
    for unit in [
        "Namespace:t# Quota@t# LimitRange@t# RoleBinding@t# Secret@t# Pod@t#",
        "ConfigMap:a# Secret:a# ServiceAccount:a# Service:a# Deployment:a# Ingress:a# Task:a#",
    ] {
        let count = |units: usize| {
            let file = (0..units).map(|n| unit.replace('#', &n.to_string()));
            order(&Vec::from_iter(file).join(" ")).matches('|').count()
        };
        assert_eq!(count(200), count(2), "{unit}");
    }
}
