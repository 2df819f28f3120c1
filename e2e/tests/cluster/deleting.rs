//! A deletion always completes, or reports what it is waiting for.

use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use serde_json::json;
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, objects, wait};
use stoa_manifests::lifecycle::TaskState::{Running, Unreachable};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn a_task_deleted_on_a_lost_agent_keeps_its_name_until_it_has_stopped() {
    host::run_test(async || {
        let plan = ClusterConfig::new(1, 1)
            .resources("cpus=4;mem=4Gi")
            .server_flags(&["--agent-timeout", "3s"])
            .agent_flags(&["--heartbeat", "500ms"]);
        let mut cluster = TestCluster::start(plan).await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, "tenants", 1.0).await?;
        let note = cluster.root().join("pid");
        let script = format!("echo $$ > {}; exec sleep 600", note.display());
        let task = objects::task("deleted", "tenants", &script, "1");
        objects::create(&client, &task).await?;
        let forced = objects::task("forced", "tenants", "sleep 600", "1");
        objects::create(&client, &forced).await?;
        for name in ["deleted", "forced"] {
            objects::wait_for_state(&client, name, Running, TIMEOUT).await?;
        }
        let process = wait::until("the number of the process", TIMEOUT, async || {
            let pid: u32 = std::fs::read_to_string(&note)?.trim().parse()?;
            Ok(Path::new("/proc").join(pid.to_string()))
        })
        .await?;

        cluster.kill("a1").await?;
        objects::wait_for_state(&client, "deleted", Unreachable, TIMEOUT).await?;
        let tasks = objects::tasks(&client);
        let delete = ["delete", "task/deleted", "--timeout=1s"];
        let said = cluster.stoa(&delete).await?.expect_failure()?;
        assert!(said.contains("until a1 returns"), "{said}");
        let why = cluster.stoa(&["why", "task/deleted"]).await?.stdout;
        assert!(why.contains("--force"), "{why}");
        let shown = cluster.stoa(&["get", "task/deleted"]).await?.ok()?;
        assert!(shown.contains("Terminating"), "{shown}");
        assert!(objects::create(&client, &task).await.is_err());
        let force = ["delete", "task/forced", "--force", "--grace-period=0"];
        cluster.stoa(&force).await?.ok()?;
        assert!(tasks.get_opt("forced").await?.is_none());
        assert!(process.exists(), "nobody was there to stop it");

        cluster.restart("a1")?;
        wait::until("the task to be gone", TIMEOUT, async || {
            let left = tasks.get_opt("deleted").await?;
            error::ensure(left.is_none(), || format!("{left:?}"))
        })
        .await?;
        assert!(!process.exists(), "it has outlived its task");
        cluster.finish();
        Ok(())
    });
}

#[test]
fn terminating_namespace_reports_remaining_finalizers() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        let client = cluster.client("s1").await?;
        let namespaces: Api<Namespace> = Api::all(client.clone());
        let maps: Api<ConfigMap> = Api::namespaced(client.clone(), "doomed");
        let doomed = serde_json::from_value(json!({ "metadata": { "name": "doomed" } }))?;
        namespaces.create(&PostParams::default(), &doomed).await?;
        for (name, finalizers) in [("free", json!([])), ("held", json!(["example.com/hold"]))] {
            let metadata = json!({ "name": name, "finalizers": finalizers });
            let map = serde_json::from_value(json!({ "metadata": metadata }))?;
            maps.create(&PostParams::default(), &map).await?;
        }
        namespaces
            .delete("doomed", &DeleteParams::default())
            .await?;
        wait::until("the conditions to name it", TIMEOUT, async || {
            let message = finalizers_remaining(&namespaces).await?;
            let named = message.contains("example.com/hold") && message.contains("configmaps held");
            error::ensure(named, || format!("the condition says: {message}"))
        })
        .await?;
        assert!(maps.get_opt("free").await?.is_none(), "it was not held");

        let free = Patch::Merge(json!({ "metadata": { "finalizers": null } }));
        maps.patch("held", &PatchParams::default(), &free).await?;
        wait::until("the namespace to be gone", TIMEOUT, async || {
            let left = namespaces.get_opt("doomed").await?;
            error::ensure(left.is_none(), || format!("{left:?}"))
        })
        .await?;
        cluster.finish();
        Ok(())
    });
}

/// Returns the message of the condition about remaining finalizers.
async fn finalizers_remaining(namespaces: &Api<Namespace>) -> TestResult<String> {
    let status = namespaces.get("doomed").await?.status.unwrap_or_default();
    let mut conditions = status.conditions.into_iter().flatten();
    let found = conditions.find(|condition| condition.type_ == "NamespaceFinalizersRemaining");
    Ok(found.and_then(|found| found.message).unwrap_or_default())
}

/// Nothing listens on port 0, so no Gate can be converted. A Widget lacks the highest version of its group.
const PROTECTED: &str = r"
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: gates.example.com}, spec: {
  group: example.com, scope: Namespaced, names: {kind: Gate, plural: gates},
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}},
             {name: v2, served: true, storage: false, schema: {openAPIV3Schema: {type: object}}}],
  conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {url: 'https://127.0.0.1:0/'}}}}}
---
{apiVersion: example.com/v1, kind: Gate, metadata: {name: gate}}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, metadata: {name: keep}, spec: {
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [DELETE], resources: [secrets]}]},
  validations: [{expression: 'false', message: protected}]}}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, metadata: {name: keep},
  spec: {policyName: keep, validationActions: [Deny]}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Secret, metadata: {name: orders, namespace: shop}}
---
{apiVersion: v1, kind: Secret, metadata: {name: owned, ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: gone, uid: u}]}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: owner}}
---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: widgets.example.com}, spec: {
  group: example.com, scope: Namespaced, names: {kind: Widget, plural: widgets},
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}
---
{apiVersion: example.com/v1, kind: Widget, metadata: {name: owner}}
---
{apiVersion: example.com/v1, kind: Widget, metadata: {name: front, namespace: shop}}
";

#[test]
fn a_policy_stops_cascading_deletions_and_a_dead_conversion_webhook_does_not() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        cluster
            .stoa_with_stdin(&["apply", "-f", "-"], PROTECTED)
            .await?
            .ok()?;
        // A new leader lists every kind.
        cluster.kill("s1").await?;
        cluster.restart("s1")?;
        cluster.wait_servers_ready().await?;
        let stoa = async |line: &str| cluster.stoa(&Vec::from_iter(line.split(' '))).await?.ok();
        stoa("delete configmap/owner widget/owner --cascade=foreground").await?;
        stoa("delete namespace/shop --wait=false").await?;
        for line in ["get events", "get namespace/shop -o yaml"] {
            wait::until(line, TIMEOUT, async || {
                let text = stoa(line).await?;
                error::ensure(text.contains("protected"), || text.clone())
            })
            .await?;
        }
        stoa("get secret/owned").await?;
        stoa("get secret/orders -n shop").await?;
        stoa("delete validatingadmissionpolicybinding/keep").await?;
        stoa("wait --for=delete secret/owned namespace/shop --timeout=60s").await?;
        assert_eq!(stoa("get widgets -A -o name").await?, "");
        cluster.finish();
        Ok(())
    });
}
