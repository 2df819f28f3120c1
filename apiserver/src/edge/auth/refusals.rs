//! Reports the clients that this server has refused: an agent in its condition
//! `AuthenticationFailed`, and a user's expired certificate in the list of problems.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use stoa_manifests::kinds::agent::AUTHENTICATION_FAILED;
use stoa_manifests::kinds::{Agent, AgentPhase, GROUP};
use stoa_objects::{keys, object};

use super::authenticator::Authenticator;
use crate::ambient;
use crate::edge::agent_conditions::{self, agent_key};
use crate::pki::{ClientRefusal, RefusedClient};

/// A refused agent tries again every few seconds.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs forever.
pub(crate) async fn report(authenticator: Arc<Authenticator>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let mut by_address = BTreeMap::new();
        for (client, refusal) in authenticator.refusals.take() {
            match (client, refusal) {
                (RefusedClient::Agent(name), refusal) => {
                    let item = authenticator.store().view().get(&agent_key(&name));
                    if let Some(agent) = item.and_then(|item| object::decode_as(&item.value)) {
                        report_agent(&authenticator, &agent, &refusal).await;
                    }
                }
                (RefusedClient::User(_), ClientRefusal::Expired(certificate)) => {
                    authenticator.expiries.observe_certificate(&certificate);
                }
                (RefusedClient::User(_), _) => {}
                (RefusedClient::Address(address), refusal) => {
                    by_address.insert(address, refusal);
                }
            }
        }
        if !by_address.is_empty() {
            for agent in unreachable_agents(&authenticator) {
                if let Some(refusal) = address_of(&agent).and_then(|ip| by_address.get(&ip)) {
                    report_agent(&authenticator, &agent, refusal).await;
                }
            }
        }
    }
}

async fn report_agent(authenticator: &Authenticator, agent: &Agent, refusal: &ClientRefusal) {
    // A server whose own clock is wrong would blame every agent.
    if !authenticator.is_clock_trusted() {
        return;
    }
    // While the agent sends heartbeats, the refused client is a copy of it, or another program.
    let Some(status) = agent
        .status
        .as_ref()
        .filter(|status| status.phase == AgentPhase::Unreachable)
    else {
        return;
    };
    let (reason, message) = refusal.describe();
    let mut conditions = status.conditions.iter();
    let known = conditions.find(|condition| condition.kind == AUTHENTICATION_FAILED);
    let since = known.and_then(|known| known.last_transition_time.as_ref());
    let name = agent.metadata.name.as_deref().unwrap_or_default();
    if since.is_some_and(|since| stoa_health::is_from_the_future(since.0, ambient::now())) {
        // `why` ignores it, as it is from a clock that was ahead. The next refusal sets it again.
        agent_conditions::write(&authenticator.engine, name, AUTHENTICATION_FAILED, None).await;
    } else if known.and_then(|known| known.reason.as_deref()) != Some(reason) {
        // A message may contain the time, so comparing it would cause a write for each refusal.
        agent_conditions::write(
            &authenticator.engine,
            name,
            AUTHENTICATION_FAILED,
            Some((reason, message)),
        )
        .await;
    }
}

fn unreachable_agents(authenticator: &Authenticator) -> Vec<Agent> {
    let view = authenticator.store().view();
    let prefix = keys::resource_prefix(GROUP, "agents");
    // Anybody can cause this scan, so it decodes only the few that can match.
    let is_unreachable = |json: &str| json.contains(r#""phase":"Unreachable""#);
    let unreachable = view
        .prefix(&prefix)
        .filter(|item| str::from_utf8(&item.value).is_ok_and(is_unreachable));
    unreachable
        .filter_map(|item| object::decode_as(&item.value))
        .collect()
}

fn address_of(agent: &Agent) -> Option<IpAddr> {
    let status = agent.status.as_ref()?;
    match &status.ip {
        Some(resolved) => resolved.parse().ok(),
        None => Some(status.address.as_ref()?.parse::<SocketAddr>().ok()?.ip()),
    }
}
