//! `POST …/agents/NAME/heartbeat` and `GET …/heartbeats`. A heartbeat counts only if it comes from the
//! process that holds the Agent's identity (decision 065).

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use manifests::codec;
use manifests::condition::{self, Condition};
use manifests::kinds::GROUP;
use manifests::kinds::agent::DUPLICATE_HOST;
use manifests::wire::{Heartbeat, HeartbeatAck, HeartbeatAges};
use objects::status::{GroupResource, StatusError};
use objects::{keys, object};
use registry::staged_txn::StagedTxn;
use registry::write::WriteContext;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{join, node_lease, stoa_routes};
use crate::ambient;
use crate::edge::context::ApiContext;
use crate::edge::transport::response;
use crate::engine::write::WriteRequest;
use crate::heartbeats::LeaderRequest;

/// The part of an Agent that a heartbeat needs.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredAgent {
    status: StoredIdentity,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct StoredIdentity {
    boot_id: Option<String>,
    conditions: Vec<Condition>,
    provisioning: Option<serde::de::IgnoredAny>,
}

impl StoredIdentity {
    /// Returns `None` if the agent must register. After a restore, a group's Agent may exist without that.
    fn read(context: &ApiContext, agent: &str) -> Option<Self> {
        let item = context.store().view().get(&agent_key(agent))?;
        let stored = object::decode_as::<StoredAgent>(&item.value);
        Some(stored.unwrap_or_default().status)
            .filter(|it| it.boot_id.is_some() || it.provisioning.is_none())
    }

    /// Returns the process that holds the identity in place of the sender. An agent of release
    /// 0.2.0 could not react to a refusal, so it gets none.
    fn other_holder(&self, heartbeat: &Heartbeat) -> Option<&String> {
        let is_other =
            |holder: &&String| heartbeat.serial.is_some() && **holder != heartbeat.boot_id;
        self.boot_id.as_ref().filter(is_other)
    }

    fn has_duplicate(&self) -> bool {
        let mut all = self.conditions.iter();
        all.any(|one| one.kind == DUPLICATE_HOST && one.status == "True")
    }
}

pub(super) async fn handle(
    context: &Arc<ApiContext>,
    agent: &str,
    request: Request,
) -> Result<Response, StatusError> {
    let heartbeat: Heartbeat = stoa_routes::read_json(context, request).await?;
    let mut stored = StoredIdentity::read(context, agent);
    if (stored.as_ref()).is_none_or(|stored| stored.other_holder(&heartbeat).is_some()) {
        // This replica may lag behind the one where the agent has just registered.
        context.store().barrier().await?;
        stored = StoredIdentity::read(context, agent);
    }
    let holder = stored.as_ref().and_then(|it| it.other_holder(&heartbeat));
    let from_leader = send_to_leader(context, agent, &heartbeat, holder).await?;
    // The agent then registers again.
    let deleted = || StatusError::not_found(&GroupResource::new(GROUP, "agents"), agent);
    let stored = stored.ok_or_else(deleted)?;
    let ack = HeartbeatAck {
        servers: context.servers().await,
        cluster: context.store().cluster_id().to_string(),
        ca_set_id: join::ca_version(context),
        routing: codec::from_slice(&from_leader).ok(),
        holder: codec::from_slice(&from_leader).ok(),
    };
    if ack.holder.is_none() {
        node_lease::renew_if_due(context, agent);
    }
    let duplicate = heartbeat.duplicate_address.as_deref();
    match (stored.has_duplicate(), duplicate) {
        (false, Some(_)) => write_condition(context, agent, duplicate).await,
        (true, None) if is_duplicate_gone(context, agent).await => {
            write_condition(context, agent, None).await;
        }
        (true, _) | (false, None) => {}
    }
    response::object(200, &ack)
}

pub(super) async fn ages(context: &ApiContext) -> Result<Response, StatusError> {
    let response = call_leader(context, &LeaderRequest::Ages).await?;
    let ages: HeartbeatAges = codec::from_slice(&response).map_err(StatusError::internal)?;
    response::object(200, &ages)
}

/// Has the leader record the heartbeat, or describe the `holder` if there is another.
async fn send_to_leader(
    context: &ApiContext,
    agent: &str,
    heartbeat: &Heartbeat,
    holder: Option<&String>,
) -> Result<Bytes, StatusError> {
    if let Some(holder) = holder {
        let is_duplicate = heartbeat.duplicate_address.is_some();
        let request = LeaderRequest::Holder {
            agent: agent.to_owned(),
            boot_id: holder.clone(),
            is_duplicate,
        };
        let response = call_leader(context, &request).await?;
        // A leader of release 0.2.0 does not know this request, and counts every heartbeat.
        if is_duplicate || !response.is_empty() {
            return Ok(response);
        }
    }
    let request = LeaderRequest::Beat {
        agent: agent.to_owned(),
        boot_id: heartbeat.boot_id.clone(),
        routing_revision: heartbeat.routing_revision,
        serial: heartbeat.serial,
    };
    call_leader(context, &request).await
}

async fn is_duplicate_gone(context: &ApiContext, agent: &str) -> bool {
    let response = call_leader(context, &LeaderRequest::IsDuplicateGone(agent.to_owned())).await;
    response.is_ok_and(|response| codec::from_slice(&response).unwrap_or(false))
}

/// Sets `DuplicateHost`, given the address of the duplicate if there is one. After a failure, the
/// next heartbeat tries again.
async fn write_condition(context: &ApiContext, agent: &str, duplicate: Option<&str>) {
    let (status, reason) = match duplicate {
        Some(_) => ("True", "CopiedDataDirectory"),
        None => ("False", "Resolved"),
    };
    let wanted = Condition {
        kind: DUPLICATE_HOST.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: duplicate.map(duplicate_message),
        last_transition_time: Some(Time(ambient::now())),
    };
    let key = agent_key(agent);
    let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
        if let Some(stored) = staged.read(&key) {
            let typed: StoredAgent = codec::from_value(&stored).map_err(StatusError::internal)?;
            let mut conditions = typed.status.conditions;
            condition::set(&mut conditions, wanted.clone());
            let mut stored = Value::clone(&stored);
            stored["status"]["conditions"] = json!(conditions);
            staged.put(&key, stored);
        }
        Ok(Vec::new())
    };
    let request = WriteRequest::internal(ambient::now(), ambient::seed());
    let _is_repeated = Box::pin(context.engine.write(&request, &plan)).await;
}

fn duplicate_message(address: &str) -> String {
    let address: String = address.chars().take(join::ADDRESS_CHARS_MAX).collect();
    format!(
        "a second host, {address}, uses a copy of this agent's data directory, and gets no work. \
         Stop it, or join it under another name with an empty data directory"
    )
}

fn agent_key(agent: &str) -> Bytes {
    keys::object(GROUP, "agents", None, agent)
}

async fn call_leader(context: &ApiContext, request: &LeaderRequest) -> Result<Bytes, StatusError> {
    let payload = serde_json::to_vec(request).map_err(StatusError::internal)?;
    Ok(context.store().call_leader(payload.into()).await?)
}
