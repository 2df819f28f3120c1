//! `export` and `import` of a PersistentVolumeClaim: proxies `stoa claim` to the agent that has its
//! volume. They reach the files of any Pod with that claim, so they are authorised and admitted as
//! an exec.

use axum::extract::{Request, State};
use axum::response::Response;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde::de::DeserializeOwned;
use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::kinds::{Agent, AgentPhase, GROUP, VolumeObject};
use stoa_manifests::storage::{self, LOCAL_DRIVER, VOLUME_NAMESPACE};
use stoa_objects::status::{GroupResource, StatusError};
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::paired::claim_import;
use stoa_registry::write::WriteContext;

use super::{agent_proxy, exec};
use crate::ambient;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::response;
use crate::edge::transport::upgrade::ProtocolUpgrade;
use crate::edge::transport::websocket::{PROTOCOL, check_origin};
use crate::engine::unstored::UnstoredRequest;
use crate::engine::write::WriteRequest;

const CLAIMS: &str = "persistentvolumeclaims";

const NOT_LOCAL: &str =
    "is not a local volume; use the tools of its storage, or `stoa cp` with a Pod that mounts it";

/// Connects the client to the claim's agent.
pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    let direction = info.subresource();
    if request.method() != http::Method::GET {
        let resource = GroupResource::new("", &format!("{CLAIMS}/{direction}"));
        return Err(StatusError::method_not_allowed(
            &resource,
            request.method().as_str(),
        ));
    }
    check_params(&info, direction)?;
    let route = agent_route(&info)?;
    let namespace = info.path.namespace.as_deref().unwrap_or_default();
    let name = info.path.name.as_deref().unwrap_or_default();
    Box::pin(context.engine.admit_connect(UnstoredRequest {
        user: &info.user,
        plural: "pods",
        namespace: Some(namespace),
        name: &format!("claim:{name}"),
        subresource: "exec",
        object: json!({
            "kind": "PodExecOptions", "container": "", "command": ["stoa", "claim", direction, name],
            "stdin": direction == "import", "stdout": true, "stderr": true, "tty": false,
        }),
    }))
    .await?;
    let wanted_agent = info.params.other("agent");
    // A request that cannot carry an archive, as from a link in a browser, changes nothing.
    if direction == "import"
        && !info.params.dry_run
        && ProtocolUpgrade::from_request(PROTOCOL, &request).is_some()
    {
        check_origin(request.headers())?;
        Box::pin(prepare_import(&context, (namespace, name), wanted_agent)).await?;
    }
    let claim = read(&context, ("", CLAIMS), namespace, name).await?;
    let claim =
        claim.ok_or_else(|| StatusError::not_found(&GroupResource::new("", CLAIMS), name))?;
    let volume = Box::pin(find_volume(&context, &claim, name)).await?;
    let agent = &volume.spec.agent;
    Box::pin(check_agent(&context, &info, name, agent)).await?;
    if info.params.dry_run {
        return Ok(response::text(204, ""));
    }
    let path = format!(
        "{route}direction={direction}&uid={}&namespace={namespace}&overwrite={}&allowInconsistent={}",
        volume.metadata.uid.as_deref().unwrap_or_default(),
        info.params.flag("overwrite"),
        info.params.flag("allowInconsistent"),
    );
    let failure = |code, text: &str| match code {
        400 => StatusError::bad_request(text),
        _ => StatusError::unavailable(format!("agent \"{agent}\" failed ({code}): {text}")),
    };
    let session = exec::proxy_session(&context, info, (agent, &path), request, failure).await;
    // The agent of a host that has just died is not marked Unreachable yet.
    session.map_err(|error| match error.code() {
        503 => agent_unavailable(agent, error.message()),
        _ => error,
    })
}

async fn prepare_import(
    context: &ApiContext,
    claim: (&str, &str),
    agent: Option<&str>,
) -> Result<(), StatusError> {
    // A lagging follower would still have an Agent that was just deleted.
    context.store().barrier().await?;
    let plan = |staged: &mut StagedTxn, write: &mut WriteContext<'_>| {
        claim_import::prepare(staged, write, claim, agent).map(|()| Vec::new())
    };
    let request = WriteRequest::internal(ambient::now(), ambient::seed());
    context.engine.write(&request, &plan).await.map(drop)
}

/// Checks that the agent of a claim's volume can transfer it, and is the one that the client wants.
async fn check_agent(
    context: &ApiContext,
    info: &RequestInfo,
    claim: &str,
    agent: &str,
) -> Result<(), StatusError> {
    let wanted = info.params.other("agent");
    let found: Option<Agent> = read(context, (GROUP, "agents"), "", agent).await?;
    let place = format!("has its volume on agent \"{agent}\"");
    let problem = match found.map(|it| it.status.unwrap_or_default().phase) {
        // A real import would make it Pending.
        None if info.params.dry_run => {
            return Err(StatusError::conflict_text(format!(
                "claim \"{claim}\" {place}, which was deleted"
            )));
        }
        None => format!(
            "{place}, which was deleted; an import gives it a new volume if its StorageClass is local"
        ),
        Some(AgentPhase::Unreachable) => {
            let problem = format!("claim \"{claim}\" {place}, which is unreachable");
            return Err(agent_unavailable(agent, &problem));
        }
        Some(_) if wanted.is_some_and(|wanted| wanted != agent) => format!(
            "already {place}; to move it, import into a new claim; {}",
            lost_host_advice(agent)
        ),
        Some(_) => return Ok(()),
    };
    Err(refusal(claim, &problem))
}

fn agent_unavailable(agent: &str, problem: &str) -> StatusError {
    StatusError::unavailable(format!("{problem}; {}", lost_host_advice(agent)))
}

fn lost_host_advice(agent: &str) -> String {
    format!(
        "if that host is permanently gone, run `stoa delete agent {agent}`, and then import a backup"
    )
}

/// Returns the start of the agent's URL.
fn agent_route(info: &RequestInfo) -> Result<String, StatusError> {
    match info.params.other("maxPauseMs").map(str::parse::<u64>) {
        None => Ok("/v1/volumes/transfer?".to_owned()),
        Some(Ok(ms)) => Ok(format!("/v1/volumes/transfer?maxPauseMs={ms}&")),
        Some(Err(error)) => Err(StatusError::bad_request(format!(
            "maxPauseMs must be a whole number of milliseconds: {error}"
        ))),
    }
}

fn check_params(info: &RequestInfo, direction: &str) -> Result<(), StatusError> {
    let keys = info.params.others.iter().map(|(key, _)| key.as_str());
    let unknown = keys
        .chain(info.params.dry_run.then_some("dryRun"))
        .find(|key| {
            !matches!(
                (direction, *key),
                ("export", "allowInconsistent" | "maxPauseMs")
                    | ("import", "agent" | "overwrite" | "dryRun")
            )
        });
    unknown.map_or(Ok(()), |key| {
        Err(StatusError::bad_request(format!(
            "{direction} has no parameter {key:?}"
        )))
    })
}

/// Returns the Volume of a local claim.
///
/// # Errors
/// 409 only if the claim's first task would create that Volume.
async fn find_volume(
    context: &ApiContext,
    claim: &PersistentVolumeClaim,
    name: &str,
) -> Result<VolumeObject, StatusError> {
    let Some(bound) = storage::volume_name(claim) else {
        let class: Option<StorageClass> = read(
            context,
            ("storage.k8s.io", "storageclasses"),
            "",
            storage::class_name(claim),
        )
        .await?;
        class
            .filter(|it| it.provisioner == LOCAL_DRIVER)
            .ok_or_else(|| refusal(name, NOT_LOCAL))?;
        storage::local_size(claim).map_err(|problem| refusal(name, problem))?;
        return Err(StatusError::conflict_text(format!(
            "claim \"{name}\" is Pending: it has no volume until a task uses it"
        )));
    };
    let missing = || {
        refusal(
            name,
            &format!(
                "is not bound to an existing volume; see `stoa why pvc/{name}`, or import into a new claim"
            ),
        )
    };
    // A tenant can write any `volumeName`, so the volume must name the claim too.
    let volume: Option<PersistentVolume> =
        read(context, ("", "persistentvolumes"), "", bound).await?;
    let volume = volume
        .filter(|it| storage::are_bound(claim, it))
        .ok_or_else(missing)?;
    let local = storage::local_volume_name(&volume).ok_or_else(|| refusal(name, NOT_LOCAL))?;
    read(context, (GROUP, "volumes"), VOLUME_NAMESPACE, local)
        .await?
        .ok_or_else(missing)
}

fn refusal(claim: &str, problem: &str) -> StatusError {
    StatusError::bad_request(format!("claim \"{claim}\" {problem}"))
}

async fn read<T: DeserializeOwned>(
    context: &ApiContext,
    resource: (&str, &str),
    namespace: &str,
    name: &str,
) -> Result<Option<T>, StatusError> {
    if name.is_empty() {
        return Ok(None);
    }
    match agent_proxy::get_in(context, Some(namespace), resource, Some(name)).await {
        Err(failure) if failure.code() == 404 => Ok(None),
        found => codec::from_value(&found?)
            .map(Some)
            .map_err(StatusError::internal),
    }
}
