//! A short notation for the Pods and plans in the table tests.

use serde_json::{Value, json};
use stoa_manifests::bundle::TransactionVerb;

use crate::controller::{WorkloadController, WriteFailure};
use crate::fixture::ControllerFixture;
use crate::plan::WritePlan;

/// Returns a template whose image is `version`.
pub(crate) fn template(version: &str) -> Value {
    let containers = json!([{"name": "main", "image": version}]);
    json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": containers}})
}

/// Returns the owner `web` of this kind, as a list of owner references.
pub(crate) fn owned_by(kind: &str) -> Value {
    json!([{"apiVersion": "apps/v1", "kind": kind, "name": "web", "uid": "uid-web", "controller": true}])
}

/// Returns the owner `web`, with the template `new` and these further fields in its spec.
pub(crate) fn owner(fields: &Value) -> Value {
    let mut spec =
        json!({"selector": {"matchLabels": {"app": "web"}}, "template": template("new")});
    for (name, value) in fields.as_object().unwrap() {
        spec[name] = value.clone();
    }
    json!({"metadata": {"name": "web", "generation": 1}, "spec": spec})
}

/// Builds a Pod of `web` from its name and words such as `a:old:unready`. By default it has the
/// revision `new`, and has been ready on the node `n1` for a minute.
pub(crate) fn pod(kind: &str, text: &str) -> Value {
    let mut words = text.split(':');
    let revision = |version: &str| {
        if kind == "StatefulSet" {
            format!("web-{version}")
        } else {
            version.to_owned()
        }
    };
    let mut metadata = json!({
        "name": words.next(), "creationTimestamp": "2029-12-31T23:59:00Z", "ownerReferences": owned_by(kind),
        "labels": {"app": "web", "controller-revision-hash": revision("new")},
    });
    metadata["labels"]["statefulset.kubernetes.io/pod-name"] = metadata["name"].clone();
    let mut ready =
        json!({"type": "Ready", "status": "True", "lastTransitionTime": "2029-12-31T23:59:00Z"});
    let mut phase = "Running";
    let mut node = Some("n1");
    for word in words {
        match word {
            "old" => metadata["labels"]["controller-revision-hash"] = revision(word).into(),
            "unready" => ready["status"] = "False".into(),
            "unbound" => (node, phase, ready["status"]) = (None, "Pending", "False".into()),
            "failed" => phase = "Failed",
            "terminating" => metadata["deletionTimestamp"] = "2030-01-01T00:00:30Z".into(),
            "young" => {
                metadata["creationTimestamp"] = "2029-12-31T23:59:58Z".into();
                ready["lastTransitionTime"] = "2029-12-31T23:59:58Z".into();
            }
            "cheap" => {
                metadata["annotations"] =
                    json!({"controller.kubernetes.io/pod-deletion-cost": "-1"})
            }
            "orphan" => metadata["ownerReferences"] = Value::Null,
            "foreign" => metadata["ownerReferences"][0]["uid"] = "other".into(),
            "relabelled" => metadata["labels"]["app"] = "other".into(),
            name => node = Some(name),
        }
    }
    let status = json!({"phase": phase, "conditions": [ready]});
    json!({"metadata": metadata, "spec": {"nodeName": node, "containers": []}, "status": status})
}

/// Adds Pods, separated by spaces, in the notation of [`pod`].
pub(crate) fn put_pods(
    fixture: &mut ControllerFixture<impl WorkloadController>,
    kind: &str,
    pods: &str,
) {
    pods.split_whitespace()
        .for_each(|text| fixture.put("pods", pod(kind, text)));
}

/// Adds the revision `web-VERSION`.
pub(crate) fn put_revision(
    fixture: &mut ControllerFixture<impl WorkloadController>,
    kind: &str,
    version: &str,
    number: i64,
) {
    let mut data = json!({"spec": {"template": template(version)}});
    data["spec"]["template"]["$patch"] = "replace".into();
    let labels = json!({"app": "web", "controller-revision-hash": version});
    let metadata = json!({"name": format!("web-{version}"), "labels": labels, "ownerReferences": owned_by(kind)});
    fixture.put(
        "controllerrevisions",
        json!({"metadata": metadata, "data": data, "revision": number}),
    );
}

pub(crate) fn rejected(verb: TransactionVerb) -> Option<WriteFailure> {
    Some(WriteFailure {
        verb,
        message: "exceeded quota".to_owned(),
    })
}

/// Lists the writes to one resource: `+NAME` creates, `-NAME` deletes and `~NAME` patches. `name`
/// gives the name of a created object from its body.
pub(crate) fn writes(plan: &WritePlan, resource: &str, name: fn(&Value) -> &Value) -> String {
    let own = plan
        .operations
        .iter()
        .filter(|it| it.target.resource == resource);
    let words = own.map(|it| match it.verb {
        TransactionVerb::Create => format!("+{}", name(&it.body).as_str().unwrap_or_default()),
        TransactionVerb::Delete => format!("-{}", it.target.name),
        TransactionVerb::Patch
        | TransactionVerb::Update
        | TransactionVerb::Apply
        | TransactionVerb::ThreeWayMerge
        | TransactionVerb::ServerSideApply => {
            format!("~{}", it.target.name)
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the patch of the owner's status.
pub(crate) fn status(plan: &WritePlan) -> Value {
    let write = plan.operations.iter().find(|it| it.subresource.is_some());
    write
        .map(|it| it.body["status"].clone())
        .unwrap_or_default()
}
