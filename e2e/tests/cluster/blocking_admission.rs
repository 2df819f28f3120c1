//! Whatever users have configured, a new leader starts, detects dead agents and removes their endpoints.

use std::net::TcpListener;
use std::time::Duration;

use k8s_openapi::api::core::v1::Endpoints;
use kube::Api;
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, wait};

const TIMEOUT: Duration = Duration::from_secs(60);

const WEB: &str = "
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      runtimeClassName: process
      containers: [{name: main, image: none, command: [sleep, '600']}]
";

/// The server cannot restore this system object, because `roleRef` is immutable.
const REPLACED_BINDING: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: 'system:basic-user'}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: 'system:discovery'}
";

/// A quota, an aggregated server that is gone, and a webhook for all but the labelled objects.
const RULES: &str = "
apiVersion: v1
kind: ResourceQuota
metadata: {name: none, namespace: kube-system}
spec: {hard: {count/leases.coordination.k8s.io: '0', configmaps: '0'}}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.gone.example.com}
spec:
  {group: gone.example.com, version: v1, groupPriorityMinimum: 1, versionPriority: 1,
   insecureSkipTLSVerify: true, service: {namespace: default, name: gone}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: hangs}
webhooks:
  - name: hangs.example.com
    clientConfig: {url: 'https://ADDRESS/'}
    rules: [{apiGroups: ['*'], apiVersions: ['*'], operations: ['*'], resources: ['*/*']}]
    objectSelector: {matchExpressions: [{key: exempt, operator: DoesNotExist}]}
    admissionReviewVersions: [v1]
    sideEffects: None
    timeoutSeconds: 30
";

/// What the controllers create for these waits for the webhook.
const BLOCKED: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: NAME, labels: {exempt: 'true'}}
spec:
  selector: {matchLabels: {app: NAME}}
  template: {metadata: {labels: {app: NAME}}, spec: {containers: [{name: main, image: none}]}}
---
apiVersion: stoa.dev/v1
kind: TaskGroup
metadata: {name: NAME, labels: {exempt: 'true'}}
spec: {framework: batch, tasks: [{name: one, spec: {command: ['true'], resources: {cpus: 1m, mem: 8Mi}}}]}
---";

#[test]
fn a_hanging_webhook_does_not_stop_a_new_leader() {
    host::run_test(async || {
        let plan = ClusterConfig::new(1, 2)
            .server_flags(&["--agent-timeout", "3s"])
            .agent_flags(&["--heartbeat", "500ms"]);
        let mut cluster = TestCluster::start(plan).await?;
        let endpoints = Api::default_namespaced(cluster.client("s1").await?);
        apply(&cluster, WEB).await?;
        wait_for_hosts(&endpoints, &["a1", "a2"]).await?;

        let deletion = ["delete", "clusterrolebinding", "system:basic-user"];
        cluster.stoa(&deletion).await?.ok()?;
        apply(&cluster, REPLACED_BINDING).await?;
        let webhook = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = webhook.local_addr().unwrap().to_string();
        apply(&cluster, &RULES.replace("ADDRESS", &address)).await?;
        let list = cluster.stoa(&["why", "-A"]).await?.ok()?;
        let note = "Not checked: the webhook URLs of validatingwebhookconfiguration/hangs.";
        assert!(list.contains(note), "{list}");
        // More than the controllers write at once, even in several rounds.
        let blocked = (0..64).map(|index| BLOCKED.replace("NAME", &format!("w{index}")));
        apply(&cluster, &blocked.collect::<String>()).await?;

        for name in ["s1", "a1", "a2"] {
            cluster.kill(name).await?;
        }
        cluster.restart("s1")?;
        cluster.restart("a2")?;
        wait_for_hosts(&endpoints, &["a2"]).await?;
        cluster.restart("a1")?;
        wait_for_hosts(&endpoints, &["a1", "a2"]).await?;
        cluster.finish();
        Ok(())
    });
}

async fn apply(cluster: &TestCluster, manifests: &str) -> TestResult<()> {
    let output = cluster.stoa_with_stdin(&["apply", "-f", "-"], manifests);
    output.await?.ok().map(drop)
}

async fn wait_for_hosts(endpoints: &Api<Endpoints>, expected: &[&str]) -> TestResult<()> {
    wait::until("the ready endpoints", TIMEOUT, async || {
        let subsets = endpoints.get("web").await?.subsets.into_iter().flatten();
        let addresses = subsets.flat_map(|it| it.addresses.unwrap_or_default());
        let mut hosts: Vec<String> = addresses.filter_map(|it| it.node_name).collect();
        hosts.sort();
        error::ensure(hosts == expected, || format!("they are on {hosts:?}"))
    })
    .await
}
