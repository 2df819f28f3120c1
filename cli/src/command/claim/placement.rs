//! Binds a Pending claim as any claim is bound: with its first Pod. The scheduler, the quotas and
//! admission therefore apply. Unless a workload's Pod waits for the import, this creates a Pod with the
//! workload's placement rules. That Pod needs no image and mounts nothing.

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};
use stoa_apiserver::backup::export::PREVIOUS_AGENT_ANNOTATION;
use stoa_manifests::storage;
use tokio::time::{Instant, sleep};

use super::ClaimTransfer;
use super::consumers::ClaimConsumers;
use crate::cluster::{CliRequest, decode};
use crate::exit::{CliError, CliResult};
use crate::name::TargetName;
use crate::output;
use crate::wait::WaitTimeout;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long the Pod without an image is the only one.
const FIRST_POD_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for the Pod of another replica, whose host may be down or full.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(5);

/// A Pod counts for anti-affinity while it runs. It ends by itself if this command is killed.
const POD_LIFETIME_S: u32 = 60;

const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

/// It is never pulled, because the Pod does not have to start.
const ABSENT_IMAGE: &str = "stoa.invalid/claim-import:none";

#[derive(Debug, clap::Args)]
pub(in crate::command) struct ClaimPlacementFlags {
    /// The agent for the claim's volume [default: the scheduler's choice]
    #[arg(long, value_name = "NAME")]
    pub(super) agent: Option<TargetName>,
    /// Let a Pending claim get an agent with this taint; may be repeated
    // An empty key would tolerate every taint.
    #[arg(long, value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    tolerate: Vec<String>,
    /// How long a Pending claim may wait for an agent; 0 means no limit
    #[arg(long, default_value = "30s", value_name = "DURATION")]
    timeout: WaitTimeout,
    /// No task is expected to place the claim, whatever its workload's replicas are.
    #[arg(skip)]
    is_idle: bool,
}

impl ClaimPlacementFlags {
    pub(in crate::command) const fn of_idle_claim(timeout: WaitTimeout) -> Self {
        Self {
            agent: None,
            tolerate: Vec::new(),
            timeout,
            is_idle: true,
        }
    }
}

/// Returns once the claim has a volume, and the Pods that this creates are gone.
pub(in crate::command) async fn bind(
    transfer: &ClaimTransfer,
    flags: &ClaimPlacementFlags,
) -> CliResult {
    let consumers = Box::pin(ClaimConsumers::find(&transfer.cluster)).await?;
    let claim = transfer.claim().await?;
    let has_pod = consumers.of(&transfer.name).is_some_and(|it| it.is_active);
    // With --agent, the import does not depend on a task that may wait for something else.
    let is_placed_by_task = has_pod && flags.agent.is_none() && !flags.is_idle;
    if storage::awaits_import(&claim)
        && (is_placed_by_task || storage::volume_name(&claim).is_some())
    {
        let deadline = flags.timeout.zero_as_unlimited().deadline();
        return transfer
            .unless_interrupted(wait_for_volume(transfer, deadline))
            .await;
    }
    let mut pods = Vec::new();
    let placed = Box::pin(place_claim(transfer, flags, &claim, &consumers, &mut pods)).await;
    for path in &pods {
        transfer
            .cluster
            .fetch(CliRequest::delete(path, &json!({})))
            .await?;
    }
    let agent = placed?;
    output::note(&format!(
        "claim {} gets its volume on agent {agent}",
        transfer.name
    ));
    let deadline = flags.timeout.zero_as_unlimited().deadline();
    wait_for(transfer, deadline, &pods, |left| match left.first() {
        Some(pod) => Err(format!(
            "agent {agent} has not stopped the Pod {}",
            pod.name_any()
        )),
        None => Ok(()),
    })
    .await
}

async fn wait_for_volume(transfer: &ClaimTransfer, deadline: Instant) -> CliResult {
    while storage::volume_name(&transfer.claim().await?).is_none() {
        if Instant::now() >= deadline {
            return Err(unplaced(transfer));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the error for a claim that has waited too long for its workload's Pod.
pub(in crate::command) fn unplaced(transfer: &ClaimTransfer) -> CliError {
    let namespace = transfer.cluster.namespace_flag(&transfer.cluster.namespace);
    transfer
        .failure("no Pod or Task that mounts it got an agent")
        .hint(format!(
            "see `stoa why{namespace}`, and then repeat this command; or choose its host with `stoa claim import --agent`"
        ))
}

/// Returns the claim's agent, and adds the path of each Pod that it creates to `pods`.
async fn place_claim(
    transfer: &ClaimTransfer,
    flags: &ClaimPlacementFlags,
    claim: &PersistentVolumeClaim,
    consumers: &ClaimConsumers,
    pods: &mut Vec<String>,
) -> CliResult<String> {
    // The user's choice of an agent overrides the workload's rules.
    let model = if flags.agent.is_none()
        && let Some(consumer) = consumers.of(&transfer.name)
    {
        consumer.pod.as_ref()
    } else {
        None
    };
    if model.is_some() {
        // Anti-affinity and spreading count Pods, so the replicas that do not run need one each.
        for replica in consumers.idle_replicas(&transfer.name) {
            let pod = manifest(claim, flags, Some(replica));
            let _unavailable = place(transfer, pod, Instant::now() + REPLICA_TIMEOUT, pods).await;
        }
    }
    let deadline = flags.timeout.zero_as_unlimited().deadline();
    place(transfer, manifest(claim, flags, model), deadline, pods).await
}

/// Returns the Pod's agent. Some namespaces and agents take only Pods with an image, and some agents
/// only those without.
async fn place(
    transfer: &ClaimTransfer,
    mut pod: Value,
    deadline: Instant,
    pods: &mut Vec<String>,
) -> CliResult<String> {
    let first = pods.len();
    if let Ok(path) = create_pod(transfer, pod.clone()).await {
        pods.push(path);
        let soon = deadline.min(Instant::now() + FIRST_POD_TIMEOUT);
        let placed = wait_for(transfer, soon, &pods[first..], agent_of).await;
        if placed.is_ok() || transfer.interrupted.is_cancelled() {
            return placed;
        }
    }
    pod["spec"]["runtimeClassName"] = Value::Null;
    pod["spec"]["containers"][0]["image"] = ABSENT_IMAGE.into();
    pod["spec"]["containers"][0]["imagePullPolicy"] = "Never".into();
    match create_pod(transfer, pod).await {
        Err(error) if pods.len() == first => return Err(error),
        created => pods.extend(created),
    }
    wait_for(transfer, deadline, &pods[first..], agent_of).await
}

/// Returns the path of the new Pod.
async fn create_pod(transfer: &ClaimTransfer, mut pod: Value) -> CliResult<String> {
    let pods = transfer.collection("pods");
    let mut create = |resources| {
        pod["spec"]["containers"][0]["resources"] = resources;
        transfer.cluster.fetch(CliRequest::post(&pods, &pod))
    };
    let hint =
        "a Pending claim gets its volume with its first Pod, so the namespace must admit one";
    let created = match create(json!({"limits": {"cpu": "50m", "memory": "32Mi"}})).await {
        // A LimitRange may require more, and then has defaults.
        Err(error) => create(json!({})).await.map_err(|_again| error.hint(hint))?,
        Ok(created) => created,
    };
    Ok(format!("{pods}/{}", decode::<Pod>(&created)?.name_any()))
}

/// Returns a Pod with the labels, claims and placement rules of `model`. Its controller is the claim,
/// so no workload adopts it. It is never ready, so no Service sends to it.
fn manifest(
    claim: &PersistentVolumeClaim,
    flags: &ClaimPlacementFlags,
    model: Option<&Pod>,
) -> Value {
    let rules = model.and_then(|pod| pod.spec.clone()).unwrap_or_default();
    let tolerated = flags
        .tolerate
        .iter()
        .map(|key| json!({"key": key, "operator": "Exists"}));
    let tolerations = rules.tolerations.iter().flatten().map(|one| json!(one));
    let mut spec = json!({
        "runtimeClassName": "process", "restartPolicy": "Never", "activeDeadlineSeconds": POD_LIFETIME_S,
        "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 1,
        "readinessGates": [{"conditionType": "stoa.dev/never"}],
        "nodeSelector": rules.node_selector, "affinity": rules.affinity,
        "topologySpreadConstraints": rules.topology_spread_constraints,
        "tolerations": Vec::from_iter(tolerations.chain(tolerated)),
        "volumes": rules.volumes,
        "containers": [{
            "name": "place", "command": ["sleep", POD_LIFETIME_S.to_string()],
            "securityContext": {
                "runAsNonRoot": true, "allowPrivilegeEscalation": false,
                "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
            },
        }],
    });
    if let Some(agent) = flags.agent.as_deref().or(rules.node_name.as_deref()) {
        spec["nodeSelector"] = json!({HOSTNAME_LABEL: agent});
    }
    if model.is_none() {
        spec["volumes"] =
            json!([{"name": "claim", "persistentVolumeClaim": {"claimName": claim.name_any()}}]);
        // That agent has suited the workload, whose rules are not known here.
        if let Some(agent) = claim.annotations().get(PREVIOUS_AGENT_ANNOTATION) {
            let term = json!({"matchExpressions": [{"key": HOSTNAME_LABEL, "operator": "In", "values": [agent]}]});
            spec["affinity"]["nodeAffinity"] = json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": term}]});
        }
    }
    let metadata = json!({
        "generateName": "claim-import-", "labels": model.map(ResourceExt::labels),
        "ownerReferences": [claim.controller_owner_ref(&())],
    });
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
}

/// Returns the agent of one of the Pods, or why they have none.
fn agent_of(pods: &[Pod]) -> Result<String, String> {
    let agent = pods
        .iter()
        .find_map(|pod| pod.spec.as_ref()?.node_name.clone());
    agent.ok_or_else(|| {
        let conditions = pods
            .iter()
            .filter_map(|pod| pod.status.as_ref()?.conditions.as_ref());
        let reason = conditions
            .flatten()
            .filter(|condition| condition.type_ == "PodScheduled")
            .find_map(|condition| condition.message.as_deref());
        format!(
            "it got no agent: {}",
            reason.unwrap_or("the timeout has expired")
        )
    })
}

/// Polls the Pods until `check` accepts those that exist. At the deadline, its reason is the error.
async fn wait_for<T>(
    transfer: &ClaimTransfer,
    deadline: Instant,
    paths: &[String],
    check: impl Fn(&[Pod]) -> Result<T, String>,
) -> CliResult<T> {
    let poll = async {
        loop {
            let mut pods = Vec::new();
            for path in paths {
                let found = transfer.cluster.find(path).await?;
                pods.extend(found.as_ref().map(decode::<Pod>).transpose()?);
            }
            match check(&pods) {
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                done => return done.map_err(|reason| transfer.failure(&reason)),
            }
        }
    };
    transfer.unless_interrupted(Box::pin(poll)).await
}
