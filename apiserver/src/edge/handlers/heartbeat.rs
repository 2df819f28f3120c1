//! `POST …/agents/NAME/heartbeat` and `GET …/heartbeats`. A heartbeat counts only if it comes from the
//! process that holds the Agent's identity (decision 065).

use axum::extract::{Path, State};
use axum::response::Response;
use bytes::Bytes;
use serde::Deserialize;
use stoa_manifests::codec;
use stoa_manifests::condition::Condition;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::agent::{AUTHENTICATION_FAILED, CLOCK_SKEWED, DUPLICATE_HOST};
use stoa_manifests::wire::{Heartbeat, HeartbeatAck, HeartbeatAges};
use stoa_objects::object;
use stoa_objects::status::{GroupResource, StatusError};

use super::{join, node_lease};
use crate::ambient;
use crate::edge::agent_conditions::{self, agent_key};
use crate::edge::archive_files;
use crate::edge::auth::restored;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, JsonBody};
use crate::edge::transport::response;
use crate::heartbeats::LeaderRequest;

/// The largest difference between an agent's clock and this server's that is no problem. A heartbeat
/// may have been under way for several seconds.
const CLOCK_OFFSET_MAX_S: u64 = 30;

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

    /// Returns the process that holds the identity in place of the sender.
    fn other_holder(&self, heartbeat: &Heartbeat) -> Option<&String> {
        let holder = self.boot_id.as_ref();
        holder.filter(|holder| **holder != heartbeat.boot_id)
    }

    fn has(&self, kind: &str) -> bool {
        let mut conditions = self.conditions.iter();
        conditions.any(|condition| condition.kind == kind && condition.status == "True")
    }
}

pub(crate) async fn handle(
    State(context): ApiState,
    Path(agent): Path<String>,
    JsonBody(heartbeat): JsonBody<Heartbeat>,
) -> Result<Response, StatusError> {
    let mut stored = StoredIdentity::read(&context, &agent);
    if (stored.as_ref()).is_none_or(|stored| stored.other_holder(&heartbeat).is_some()) {
        // This replica may lag behind the one where the agent has just registered.
        context.store().barrier().await?;
        stored = StoredIdentity::read(&context, &agent);
    }
    let holder = stored.as_ref().and_then(|it| it.other_holder(&heartbeat));
    let from_leader = send_to_leader(&context, &agent, &heartbeat, holder).await?;
    // The agent then registers again.
    let deleted = || StatusError::not_found(&GroupResource::new(GROUP, "agents"), &agent);
    let stored = stored.ok_or_else(deleted)?;
    if let Some(copy) = &heartbeat.former_revocations {
        Box::pin(restored::restore_revocations(&context.authenticator, copy)).await?;
    }
    let ack = HeartbeatAck {
        servers: context.servers().await,
        cluster: context.store().cluster_id().to_string(),
        ca_set_id: join::ca_version(&context),
        routing: codec::from_slice(&from_leader).ok(),
        holder: codec::from_slice(&from_leader).ok(),
        archives_version: archive_files::images::version(&context),
        revocations: (heartbeat.revocations_version)
            .and_then(|known| restored::copy_revocations(&context.authenticator, known)),
    };
    if ack.holder.is_none() {
        node_lease::renew_if_due(&context, &agent);
        update_conditions(&context, &agent, &stored, &heartbeat).await;
    }
    let duplicate = heartbeat.duplicate_address.as_deref();
    match (stored.has(DUPLICATE_HOST), duplicate) {
        (false, Some(address)) => {
            let problem = ("CopiedDataDirectory", duplicate_message(address));
            agent_conditions::write(&context.engine, &agent, DUPLICATE_HOST, Some(problem)).await;
        }
        (true, None) if is_duplicate_gone(&context, &agent).await => {
            agent_conditions::write(&context.engine, &agent, DUPLICATE_HOST, None).await;
        }
        (true, _) | (false, None) => {}
    }
    response::object(200, &ack)
}

pub(crate) async fn ages(State(context): ApiState) -> Result<Response, StatusError> {
    let response = call_leader(&context, &LeaderRequest::Ages).await?;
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
    let request = match holder {
        Some(holder) => LeaderRequest::Holder {
            agent: agent.to_owned(),
            boot_id: holder.clone(),
            is_duplicate: heartbeat.duplicate_address.is_some(),
        },
        None => LeaderRequest::Beat {
            agent: agent.to_owned(),
            boot_id: heartbeat.boot_id.clone(),
            routing_revision: heartbeat.routing_revision,
            serial: heartbeat.serial,
        },
    };
    call_leader(context, &request).await
}

async fn is_duplicate_gone(context: &ApiContext, agent: &str) -> bool {
    let response = call_leader(context, &LeaderRequest::IsDuplicateGone(agent.to_owned())).await;
    response.is_ok_and(|response| codec::from_slice(&response).unwrap_or(false))
}

/// Updates the conditions that follow from a heartbeat of the agent's own process.
async fn update_conditions(
    context: &ApiContext,
    agent: &str,
    stored: &StoredIdentity,
    heartbeat: &Heartbeat,
) {
    if stored.has(AUTHENTICATION_FAILED) {
        agent_conditions::write(&context.engine, agent, AUTHENTICATION_FAILED, None).await;
    }

    let now_s = ambient::now().as_second();
    let offset_s = heartbeat.clock_s.unwrap_or(now_s).saturating_sub(now_s);
    let was_skewed = stored.has(CLOCK_SKEWED);
    // The lower limit for its end keeps the condition from changing with every heartbeat.
    let offset_max_s = if was_skewed {
        CLOCK_OFFSET_MAX_S / 2
    } else {
        CLOCK_OFFSET_MAX_S
    };
    let is_skewed = offset_s.unsigned_abs() > offset_max_s;
    if is_skewed != was_skewed && context.authenticator.is_clock_trusted() {
        let problem = is_skewed.then(|| skew_problem(&context.store().status().name, offset_s));
        agent_conditions::write(&context.engine, agent, CLOCK_SKEWED, problem).await;
    }
}

fn skew_problem(server: &str, offset_s: i64) -> (&'static str, String) {
    let (reason, direction) = if offset_s > 0 {
        ("ClockAhead", "ahead of")
    } else {
        ("ClockBehind", "behind")
    };
    let offset = match offset_s.unsigned_abs() {
        seconds @ ..7_000 => format!("{seconds} s"),
        seconds @ ..170_000 => format!("{} hours", (seconds + 1_800) / 3_600),
        seconds => format!("{} days", (seconds + 43_200) / 86_400),
    };
    let message = format!(
        "its clock is {offset} {direction} that of server {server}; set the wrong one, as with \
         `timedatectl set-ntp true`"
    );
    (reason, message)
}

fn duplicate_message(address: &str) -> String {
    let address: String = address.chars().take(join::ADDRESS_CHARS_MAX).collect();
    format!(
        "a second host, {address}, uses a copy of this agent's data directory, and gets no work. \
         Stop it, or join it under another name with an empty data directory"
    )
}

async fn call_leader(context: &ApiContext, request: &LeaderRequest) -> Result<Bytes, StatusError> {
    let payload = serde_json::to_vec(request).map_err(StatusError::internal)?;
    Ok(context.store().call_leader(payload.into()).await?)
}
