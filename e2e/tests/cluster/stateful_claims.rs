//! The claims of StatefulSets and of ephemeral volumes keep their data until a policy deletes them,
//! and `stoa why` follows a workload down to its claim.

use std::time::Duration;

use kube::Client;
use serde_json::{Value, json};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, connect, error, host, wait};

const TIMEOUT: Duration = Duration::from_secs(90);

/// One test's namespace on the shared cluster.
struct ClaimNamespace<'a> {
    cluster: &'a TestCluster,
    client: &'a Client,
    name: &'static str,
}

#[test]
fn claims_keep_their_data_until_a_policy_deletes_them() {
    host::run_test(async || {
        let config = ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi;disk=1Gi");
        let cluster = TestCluster::start(config).await?;
        let client = cluster.client("s1").await?;
        let namespace = |name| ClaimNamespace {
            cluster: &cluster,
            client: &client,
            name,
        };
        futures::try_join!(
            Box::pin(retention(namespace("retention"))),
            Box::pin(ephemeral(namespace("ephemeral"))),
            Box::pin(missing_class(namespace("missing-class"))),
        )?;
        for path in ["/api/v1/persistentvolumes", "/apis/stoa.dev/v1/volumes"] {
            wait_for_names(&client, path, &[]).await?;
        }
        cluster.finish();
        Ok(())
    });
}

async fn retention(own: ClaimNamespace<'_>) -> TestResult<()> {
    own.apply(&stateful_set("local")).await?;
    own.wait_for_log("db-0", "starts: a").await?;
    own.wait_for_log("db-1", "starts: a").await?;
    own.stoa("delete pod/db-0").await?;
    own.wait_for_log("db-0", "starts: aa").await?;
    own.patch(json!({"template": {"spec": pod_spec("b")}}))
        .await?;
    own.wait_for_log("db-1", "starts: ab").await?;
    own.wait_for_log("db-0", "starts: aab").await?;
    own.patch(json!({"replicas": 1})).await?;
    own.wait_for("pods", &["db-0"]).await?;
    own.patch(json!({"replicas": 2})).await?;
    own.wait_for_log("db-1", "starts: abb").await?;
    own.wait_for_why("pvc/data-db-1", "used by: pod/db-1 is running")
        .await?;

    let policy = json!({"whenScaled": "Delete", "whenDeleted": "Delete"});
    own.patch(json!({"replicas": 1, "persistentVolumeClaimRetentionPolicy": policy}))
        .await?;
    own.wait_for("persistentvolumeclaims", &["data-db-0"])
        .await?;
    own.stoa("delete pod/db-0").await?;
    own.wait_for_log("db-0", "starts: aabb").await?;
    own.stoa("delete statefulset/db --cascade foreground")
        .await?;
    own.wait_for("persistentvolumeclaims", &[]).await
}

async fn ephemeral(own: ClaimNamespace<'_>) -> TestResult<()> {
    for name in ["deleted", "purged"] {
        let mut spec = pod_spec("a");
        let source = json!({"volumeClaimTemplate": {"spec": claim_spec("local")}});
        spec["volumes"] = json!([{"name": "data", "ephemeral": source}]);
        let metadata = json!({"name": name});
        own.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))
            .await?;
        own.wait_for_log(name, "starts: a").await?;
    }
    own.stoa("delete pod/deleted --cascade foreground").await?;
    own.wait_for("persistentvolumeclaims", &["purged-data"])
        .await?;
    own.stoa("delete pvc/purged-data --wait=false").await?;
    own.wait_for_why("pvc/purged-data", "used by: pod/purged is running")
        .await?;
    own.stoa("delete namespace/ephemeral").await.map(drop)
}

async fn missing_class(own: ClaimNamespace<'_>) -> TestResult<()> {
    own.apply(&stateful_set("absent")).await?;
    own.wait_for_why("statefulset/db", "storageclass/absent does not exist")
        .await?;
    // The claim is created again, so the deletion must wait for the one that it has deleted.
    own.stoa("delete pvc/data-db-0").await?;
    own.wait_for("persistentvolumeclaims", &["data-db-0"]).await
}

/// Each start appends `version` to a file on the volume, and prints that file.
fn pod_spec(version: &str) -> Value {
    let script =
        format!("printf {version} >> data/starts; echo starts: $(cat data/starts); exec sleep 600");
    let container = json!({
        "name": "c", "command": ["sh", "-c", script],
        "volumeMounts": [{"name": "data", "mountPath": "data"}],
    });
    json!({"runtimeClassName": "process", "terminationGracePeriodSeconds": 1, "containers": [container]})
}

fn claim_spec(class: &str) -> Value {
    let resources = json!({"requests": {"storage": "8Mi"}});
    json!({"accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": resources})
}

fn stateful_set(class: &str) -> Value {
    let labels = json!({"app": "db"});
    let spec = json!({
        "replicas": 2, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod_spec("a")},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim_spec(class)}],
    });
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": spec})
}

async fn wait_for_names(client: &Client, path: &str, expected: &[&str]) -> TestResult<()> {
    wait::until(&format!("{path} to be {expected:?}"), TIMEOUT, async || {
        let list = connect::get_json(client, path).await?;
        let items = list["items"].as_array().into_iter().flatten();
        let names: Vec<_> = items
            .filter_map(|it| it["metadata"]["name"].as_str())
            .collect();
        error::ensure(names == expected, || list.to_string())
    })
    .await
}

impl ClaimNamespace<'_> {
    async fn stoa(&self, command: &str) -> TestResult<String> {
        let args: Vec<_> = command.split(' ').chain(["-n", self.name]).collect();
        self.cluster.stoa(&args).await?.ok()
    }

    async fn apply(&self, object: &Value) -> TestResult<()> {
        let namespace =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.name}});
        let (args, input) = (
            ["apply", "-n", self.name, "-f", "-"],
            format!("{namespace}\n---\n{object}"),
        );
        self.cluster
            .stoa_with_stdin(&args, &input)
            .await?
            .ok()
            .map(drop)
    }

    async fn patch(&self, spec: Value) -> TestResult<()> {
        let path = format!("/apis/apps/v1/namespaces/{}/statefulsets/db", self.name);
        let patch = Value::from_iter([("spec", spec)]);
        connect::write_json(self.client, "PATCH", &path, &patch)
            .await
            .map(drop)
    }

    async fn wait_for(&self, plural: &str, names: &[&str]) -> TestResult<()> {
        let path = format!("/api/v1/namespaces/{}/{plural}", self.name);
        wait_for_names(self.client, &path, names).await
    }

    async fn wait_for_log(&self, pod: &str, line: &str) -> TestResult<()> {
        let path = format!("/api/v1/namespaces/{}/pods/{pod}/log", self.name);
        wait::until(&format!("{pod} to print {line}"), TIMEOUT, async || {
            let log = connect::get_text(self.client, &path).await?;
            error::ensure(log.trim() == line, || log.clone())
        })
        .await
    }

    async fn wait_for_why(&self, object: &str, text: &str) -> TestResult<()> {
        wait::until(
            &format!("why {object} to say {text}"),
            TIMEOUT,
            async || {
                let why = self.stoa(&format!("why {object}")).await?;
                error::ensure(why.contains(text), || why.clone())
            },
        )
        .await
    }
}
