//! The list of problems and the explanation of each object agree, against a fake API server.

use std::convert::Infallible;

use http::{Request, Response};
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};

use crate::workload::fixtures::{read, rows};
use crate::{explain_object, list_problems};

const UNSCHEDULABLE_POD: &str = "{
    metadata: {name: p, namespace: ns, ownerReferences: [{apiVersion: batch/v1, kind: Job, name: x, uid: u, controller: true}]},
    status: {conditions: [{type: PodScheduled, status: 'False', reason: Unschedulable}]}}";

/// Serves one object named `x`, and the discovery of its kind. A Job has one Pod that cannot be
/// scheduled. All other lists are empty.
fn client_with(object: Value, api_version: &'static str, plural: &'static str) -> Client {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let kind = json!({"resource": plural, "scope": "Namespaced", "verbs": ["list", "delete"]});
    let versions = json!([{"version": version, "resources": [kind]}]);
    let service = tower::service_fn(move |request: Request<Body>| {
        let body = match request.uri().path().rsplit('/').next().unwrap() {
            "apis" => json!({"items": [{"metadata": {"name": group}, "versions": versions}]}),
            "x" => object.clone(),
            list if list == plural => json!({"items": [object]}),
            "pods" if plural == "jobs" => json!({"items": [read::<Value>(UNSCHEDULABLE_POD)]}),
            _ => json!({"items": []}),
        };
        let response = Response::new(Body::from(body.to_string().into_bytes()));
        std::future::ready(Ok::<_, Infallible>(response))
    });
    Client::new(service, "ns")
}

#[tokio::test]
async fn an_object_has_the_problems_that_the_list_has_for_it() {
    let table = "
        v1 | Service | services | spec: {selector: {a: b}} | NoEndpoints
        v1 | Service | services | spec: {externalName: a.test} |
        v1 | PersistentVolumeClaim | persistentvolumeclaims | status: {phase: Pending} | Pending
        v1 | Pod | pods | status: {phase: Failed, reason: Evicted} | Evicted
        v1 | ResourceQuota | resourcequotas | status: {hard: {count/stored-bytes.stoa.dev: 1Mi}, used: {count/stored-bytes.stoa.dev: 1Mi}} | StoreQuotaFull
        networking.k8s.io/v1 | Ingress | ingresses | spec: {} | Pending
        batch/v1 | CronJob | cronjobs | spec: {schedule: '0 * * * *'} | RunMissed
        batch/v1 | CronJob | cronjobs | spec: {schedule: '0 * * * *', suspend: true} |
        batch/v1 | Job | jobs | status: {active: 1} | Unschedulable
        apps/v1 | Deployment | deployments | status: {conditions: [{type: ReplicaFailure, status: 'True', reason: FailedCreate}]} | FailedCreate
        stoa.dev/v1 | Task | tasks | spec: {}, status: {state: Failed} | Failed
        example.com/v1 | Backup | backups | status: {conditions: [{type: Ready, status: 'False'}]} | NotReady";
    let metadata = "{name: x, namespace: ns, uid: u, creationTimestamp: '2030-01-01T00:00:00Z'}";
    let now = "2030-01-01T05:30:00Z".parse().unwrap();

    for [version, kind, plural, rest, expected] in rows(table) {
        let yaml = format!("{{apiVersion: {version}, kind: {kind}, metadata: {metadata}, {rest}}}");
        let client = client_with(read(&yaml), version, plural);

        let list = Box::pin(list_problems(&client, Some("ns"), None, now))
            .await
            .unwrap();
        let why = Box::pin(explain_object(&client, "/x", None, now))
            .await
            .unwrap();

        let listed = Vec::from_iter(
            list.items
                .iter()
                .map(|problem| (problem.level, &*problem.reason)),
        );
        let explained = Vec::from_iter(
            why.problems
                .iter()
                .map(|problem| (problem.level, &*problem.reason)),
        );
        assert_eq!(listed, explained, "{yaml}");
        assert_eq!(
            String::from_iter(listed.iter().map(|(_, reason)| *reason)),
            expected,
            "{yaml}"
        );
    }
}
