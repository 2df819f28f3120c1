//! The Deployment under test, with its Service and Ingress, and single Pods that act as clients.

use std::net::SocketAddrV4;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use stoa_manifests::kinds::Task;

use super::STEP_TIMEOUT;
use super::endpoint::NetworkEndpoint;
use crate::multi_host::cluster::MultiHostCluster;
use crate::{TestError, TestResult, command, error, host, wait};

/// The port named `http` of every Pod.
pub(super) const PORT: u16 = 8080;

const REPLICAS: i32 = 4;

/// Like most servers, it closes its listener as soon as it gets SIGTERM, and finishes only the
/// requests that it has accepted.
const SERVER: &str = "httpd -f -p 8080 -h /etc & server=$!
trap 'kill $server; while pidof httpd > /dev/null; do usleep 10000; done; exit 0' TERM
wait";

/// The Deployment `web` in the namespace `default`.
#[derive(Debug)]
pub(super) struct WebDeployment {
    image: String,
    /// The cluster IP and port of its Service.
    pub(super) service: SocketAddrV4,
}

fn pod_spec(image: &str) -> Value {
    let get = json!({"port": "http", "path": "/passwd"});
    let container = json!({
        "name": "web", "image": image, "command": ["sh", "-c", SERVER],
        "ports": [{"name": "http", "containerPort": PORT}],
        "readinessProbe": {"httpGet": get, "periodSeconds": 1, "timeoutSeconds": 30},
        "resources": {"requests": {"cpu": "100m", "memory": "32Mi"}},
    });
    json!({"containers": [container]})
}

fn manifests(image: &str) -> [Value; 4] {
    let (labels, mut spec) = (json!({"app": "web"}), pod_spec(image));
    let selector = json!({"matchLabels": labels});
    spec["topologySpreadConstraints"] = json!([{
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": selector, "matchLabelKeys": ["pod-template-hash"],
    }]);
    let template = json!({"metadata": {"labels": labels}, "spec": spec});
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let replicas = json!({"replicas": REPLICAS, "selector": selector, "template": template});
    let ports = json!({"selector": labels, "ports": [{"port": 80, "targetPort": "http"}]});
    let budget = json!({"selector": selector, "minAvailable": 2});
    let rules = json!({"rules": [{"http": {"paths": paths}}]});
    [
        manifest("apps/v1", "Deployment", "web", &replicas),
        manifest("v1", "Service", "web", &ports),
        manifest("policy/v1", "PodDisruptionBudget", "web", &budget),
        manifest("networking.k8s.io/v1", "Ingress", "web", &rules),
    ]
}

pub(super) fn manifest(api_version: &str, kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

pub(super) async fn apply(cluster: &MultiHostCluster, objects: &[Value]) -> TestResult<()> {
    let documents: Vec<_> = objects.iter().map(Value::to_string).collect();
    apply_text(cluster, &documents.join("\n---\n")).await
}

pub(super) async fn apply_text(cluster: &MultiHostCluster, manifests: &str) -> TestResult<()> {
    let path = cluster.shared_path("manifests.yaml");
    std::fs::write(&path, manifests)?;
    let args = ["apply", "-f", &path.display().to_string()];
    cluster.stoa(&args).await.map(drop)
}

/// Builds an image with busybox, and returns the path of its OCI layout.
pub(super) async fn build_image(cluster: &MultiHostCluster) -> TestResult<String> {
    let (root, layout) = (host::repository_root(), cluster.shared_path("image"));
    let (script, layout) = (
        root.join("e2e/images/image.sh"),
        layout.display().to_string(),
    );
    command::run(&script, &[&layout], &[], &root, "")
        .await?
        .ok()?;
    Ok(layout)
}

async fn api<K>(cluster: &MultiHostCluster) -> TestResult<Api<K>>
where
    K: kube::Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>,
{
    let (_, client) = cluster.any_ready_server().await?;
    Ok(Api::namespaced(client, "default"))
}

impl WebDeployment {
    pub(super) async fn create(cluster: &MultiHostCluster) -> TestResult<Self> {
        let image = format!("oci:{}", build_image(cluster).await?);
        apply(cluster, &manifests(&image)).await?;
        let get = async || Ok(api::<Service>(cluster).await?.get("web").await?);
        let service = wait::until("the Service", STEP_TIMEOUT, get).await?;
        let address = service.spec.and_then(|spec| spec.cluster_ip);
        let service = SocketAddrV4::new(address.unwrap_or_default().parse()?, 80);
        let web = Self { image, service };
        web.wait_available(cluster).await?;
        Ok(web)
    }

    /// Starts a Pod that has its name as the label `role`, and waits until it listens.
    pub(super) async fn start_client(
        &self,
        cluster: &MultiHostCluster,
        name: &str,
        agent: &str,
    ) -> TestResult<NetworkEndpoint> {
        self.start_client_in(cluster, "default", name, agent).await
    }

    /// Like [`Self::start_client`], in any namespace.
    pub(super) async fn start_client_in(
        &self,
        cluster: &MultiHostCluster,
        namespace: &str,
        name: &str,
        agent: &str,
    ) -> TestResult<NetworkEndpoint> {
        let mut pod = manifest("v1", "Pod", name, &pod_spec(&self.image));
        pod["metadata"]["labels"] = json!({"role": name});
        pod["metadata"]["namespace"] = namespace.into();
        pod["spec"]["nodeName"] = agent.into();
        apply(cluster, &[pod]).await?;
        wait::until(&format!("Pod {name}"), STEP_TIMEOUT, async || {
            let (_, client) = cluster.any_ready_server().await?;
            let task = Api::<Task>::namespaced(client, namespace).get(name).await?;
            let (uid, status) = (task.uid(), task.status.unwrap_or_default());
            let run = format!("networks/{}.{}", uid.unwrap_or_default(), status.attempt);
            let dir = cluster.data_dir(agent).join(run);
            let address = status.address.as_ref();
            let address = address.ok_or_else(|| TestError::new(format!("{status:?}")))?;
            let resolv_conf = std::fs::read_to_string(dir.join("resolv.conf"))?;
            let mut lines = resolv_conf.lines();
            let server = lines.find_map(|line| line.strip_prefix("nameserver "));
            let pod = NetworkEndpoint {
                namespace: dir.join("namespace"),
                address: address.parse()?,
                name_server: Some(server.unwrap_or_default().parse()?),
            };
            pod.connect_to(&pod, PORT)?;
            Ok(pod)
        })
        .await
    }

    pub(super) async fn set_version(
        &self,
        cluster: &MultiHostCluster,
        version: u32,
    ) -> TestResult<()> {
        let metadata = json!({"annotations": {"version": version.to_string()}});
        let patch = Patch::Merge(json!({"spec": {"template": {"metadata": metadata}}}));
        let params = PatchParams::default();
        wait::until("a leader to accept the update", STEP_TIMEOUT, async || {
            let deployments = api::<Deployment>(cluster).await?;
            Ok(deployments.patch("web", &params, &patch).await.map(drop)?)
        })
        .await
    }

    pub(super) async fn roll_out(
        &self,
        cluster: &MultiHostCluster,
        version: u32,
    ) -> TestResult<()> {
        self.set_version(cluster, version).await?;
        self.wait_available(cluster).await
    }

    /// Waits until all replicas are current and available, and the replaced ones have stopped.
    pub(super) async fn wait_available(&self, cluster: &MultiHostCluster) -> TestResult<()> {
        wait::until("the Deployment", STEP_TIMEOUT, async || {
            let web = api::<Deployment>(cluster).await?.get("web").await?;
            let status = web.status.unwrap_or_default();
            let counts = [status.updated_replicas, status.available_replicas];
            let is_current = status.observed_generation == web.metadata.generation;
            error::ensure(is_current && counts == [Some(REPLICAS); 2], || {
                format!("{status:?}")
            })?;
            let pods = Self::agents(cluster).await?.len();
            error::ensure(i32::try_from(pods) == Ok(REPLICAS), || {
                format!("{pods} Pods")
            })
        })
        .await
    }

    pub(super) async fn drain(&self, cluster: &MultiHostCluster, agent: &str) -> TestResult<()> {
        Self::ensure_replica_on(cluster, agent).await?;
        cluster.stoa(&["drain", agent]).await?;
        self.wait_available(cluster).await?;
        let after = Self::agents(cluster).await?.iter().any(|own| own == agent);
        error::ensure(!after, || format!("{agent} still has a replica"))
    }

    pub(super) async fn ensure_replica_on(
        cluster: &MultiHostCluster,
        agent: &str,
    ) -> TestResult<()> {
        let has_replica = Self::agents(cluster).await?.iter().any(|own| own == agent);
        error::ensure(has_replica, || format!("{agent} has no replica"))
    }

    /// Returns the agent of each replica that has not ended.
    async fn agents(cluster: &MultiHostCluster) -> TestResult<Vec<String>> {
        let params = ListParams::default().labels("app=web");
        let params = params.fields("status.phase!=Failed,status.phase!=Succeeded");
        let list = async || Ok(api::<Pod>(cluster).await?.list(&params).await?);
        let pods = Box::pin(wait::until("the Pods", STEP_TIMEOUT, list)).await?;
        let agent = |pod: Pod| pod.spec.and_then(|spec| spec.node_name).unwrap_or_default();
        Ok(pods.into_iter().map(agent).collect())
    }
}
