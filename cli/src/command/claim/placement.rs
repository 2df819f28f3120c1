//! Binds a Pending claim as any claim is bound: with its first Pod. The scheduler, the quotas and
//! admission therefore apply. That Pod needs no image and mounts nothing.

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::ClaimTransfer;
use crate::cluster::{CliRequest, decode};
use crate::exit::CliResult;
use crate::name::TargetName;
use crate::wait::WaitTimeout;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long the Pod without an image is the only one.
const FIRST_POD_TIMEOUT: Duration = Duration::from_secs(2);

/// It is never pulled, because the Pod does not have to start.
const ABSENT_IMAGE: &str = "stoa.invalid/claim-import:none";

#[derive(Debug, clap::Args)]
pub(super) struct ClaimPlacementFlags {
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
}

/// Returns once the claim has a volume, and the Pods are gone.
pub(super) async fn bind(transfer: &ClaimTransfer, flags: &ClaimPlacementFlags) -> CliResult {
    let mut pods = Vec::new();
    let placed = Box::pin(place(transfer, flags, &mut pods)).await;
    for path in &pods {
        transfer
            .cluster
            .fetch(CliRequest::delete(path, &json!({})))
            .await?;
    }
    let agent = placed?;
    eprintln!("claim {} gets its volume on agent {agent}", transfer.name);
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

/// Returns the claim's agent, and adds the path of each Pod that it creates to `pods`. Some namespaces
/// and agents take only Pods with an image, and some agents only those without.
async fn place(
    transfer: &ClaimTransfer,
    flags: &ClaimPlacementFlags,
    pods: &mut Vec<String>,
) -> CliResult<String> {
    let deadline = flags.timeout.zero_as_unlimited().deadline();
    if let Ok(path) = create_pod(transfer, flags, None).await {
        pods.push(path);
        let placed = wait_for(
            transfer,
            deadline.min(Instant::now() + FIRST_POD_TIMEOUT),
            pods,
            agent_of,
        )
        .await;
        if placed.is_ok() || transfer.interrupted.is_cancelled() {
            return placed;
        }
    }
    match create_pod(transfer, flags, Some(ABSENT_IMAGE)).await {
        Err(error) if pods.is_empty() => return Err(error),
        created => pods.extend(created),
    }
    wait_for(transfer, deadline, pods, agent_of).await
}

/// Returns the path of the new Pod.
async fn create_pod(
    transfer: &ClaimTransfer,
    flags: &ClaimPlacementFlags,
    image: Option<&str>,
) -> CliResult<String> {
    let cluster = &transfer.cluster;
    let pods = transfer.collection("pods");
    let claim = decode(
        &cluster
            .fetch(CliRequest::get(transfer.claim_path()))
            .await?,
    )?;
    let create = |resources| {
        cluster.fetch(CliRequest::post(
            &pods,
            &manifest(&claim, flags, image, &resources),
        ))
    };
    let hint = "a Pending claim gets its volume with its first Pod; run one, then import";
    let created = match create(json!({"limits": {"cpu": "50m", "memory": "32Mi"}})).await {
        // A LimitRange may require more, and then has defaults.
        Err(error) => create(json!({})).await.map_err(|_again| error.hint(hint))?,
        Ok(created) => created,
    };
    Ok(format!("{pods}/{}", decode::<Pod>(&created)?.name_any()))
}

/// If this command is killed, the Pod ends by itself, and is deleted with the claim.
fn manifest(
    claim: &PersistentVolumeClaim,
    flags: &ClaimPlacementFlags,
    image: Option<&str>,
    resources: &Value,
) -> Value {
    let tolerations = flags
        .tolerate
        .iter()
        .map(|key| json!({"key": key, "operator": "Exists"}));
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"generateName": "claim-import-", "ownerReferences": [claim.owner_ref(&())]},
        "spec": {
            "runtimeClassName": image.is_none().then_some("process"),
            "restartPolicy": "Never", "activeDeadlineSeconds": 10,
            "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 1,
            "nodeSelector": flags.agent.as_deref().map(|agent| json!({"kubernetes.io/hostname": agent})),
            "tolerations": tolerations.collect::<Vec<_>>(),
            "volumes": [{"name": "claim", "persistentVolumeClaim": {"claimName": claim.name_any()}}],
            "containers": [{
                "name": "place", "command": ["true"], "resources": resources,
                "image": image, "imagePullPolicy": image.map(|_| "Never"),
                "securityContext": {
                    "runAsNonRoot": true, "allowPrivilegeEscalation": false,
                    "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
                },
            }],
        },
    })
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
            .find_map(|it| it.message.as_deref().filter(|_| it.type_ == "PodScheduled"));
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
