//! Finds out, before each registration, whether another host has the agent's identity.

use stoa_manifests::kinds::{Agent, AgentPhase, AgentStatus};
use stoa_manifests::wire::{Heartbeat, HeartbeatAck};
use stoa_runtime::edge::kernel::clock;
use tracing::info;

use super::heartbeat::{self, HEARTBEAT_TIMEOUT_MAX};
use super::register::AgentRegistration;
use crate::takeover::{HolderWatch, IdentityHolder, TakeoverVerdict};

/// The attempts of one process to become the holder.
#[derive(Debug)]
pub(super) struct Candidacy {
    heartbeat_ms: u64,
    /// The `bootId` of the last Agent object, if there was any, and its observations.
    watched: Option<(Option<String>, HolderWatch)>,
}

impl Candidacy {
    pub(super) const fn new(heartbeat_ms: u64) -> Self {
        Self {
            heartbeat_ms,
            watched: None,
        }
    }

    /// Forgets the observations, because the holder may have reached no server either.
    pub(super) fn on_failure(&mut self) {
        self.watched = None;
    }

    /// Judges the current Agent object, and records the verdict on disk.
    pub(super) async fn decide(
        &mut self,
        client: &kube::Client,
        registration: &AgentRegistration,
        agent: Option<&Agent>,
    ) -> kube::Result<TakeoverVerdict> {
        let instance = &registration.instance;
        let status = agent.and_then(|agent| agent.status.as_ref());
        let holder = status.and_then(|status| status.boot_id.as_deref());
        let verdict = match status.zip(holder) {
            // The operator has deleted the Agent. A live holder creates it again first.
            None if instance.is_duplicate() && !self.watch(None).has_lasted(clock::now_ms()) => {
                TakeoverVerdict::Duplicate
            }
            None => TakeoverVerdict::TakeOver,
            Some(_) if instance.is_duplicate() => {
                self.watch(holder);
                report_duplicate(client, registration).await?;
                TakeoverVerdict::Duplicate
            }
            Some((status, holder)) => self.observe(client, registration, status, holder).await?,
        };
        match verdict {
            TakeoverVerdict::TakeOver => instance.prepare_takeover(holder).await,
            TakeoverVerdict::Duplicate => instance.become_duplicate().await,
            TakeoverVerdict::Wait => {}
        }
        Ok(verdict)
    }

    async fn observe(
        &mut self,
        client: &kube::Client,
        registration: &AgentRegistration,
        status: &AgentStatus,
        boot_id: &str,
    ) -> kube::Result<TakeoverVerdict> {
        let instance = &registration.instance;
        let mut holder = IdentityHolder {
            origin: instance.origin_of(boot_id),
            has_own_address: registration.address.is_own(status),
            is_unreachable: status.phase == AgentPhase::Unreachable,
            is_from_snapshot: false,
        };
        if holder.has_exited() || boot_id == instance.boot_id() {
            return Ok(TakeoverVerdict::TakeOver);
        }
        let ack = send(client, registration, &instance.heartbeat()).await?;
        holder.is_from_snapshot = status.cluster.as_ref().is_some_and(|it| *it != ack.cluster);
        let is_first = self.watched.is_none();
        let watch = self.watch(Some(boot_id));
        let verdict = watch.observe(holder, ack.holder, clock::now_ms());
        if is_first && verdict == TakeoverVerdict::Wait {
            info!("waiting a few heartbeats, to be sure that no other host runs as this agent");
        }
        Ok(verdict)
    }

    fn watch(&mut self, holder: Option<&str>) -> &mut HolderWatch {
        self.watched
            .take_if(|(known, _)| known.as_deref() != holder);
        let start = || {
            let watch = HolderWatch::new(self.heartbeat_ms, clock::now_ms());
            (holder.map(str::to_owned), watch)
        };
        &mut self.watched.get_or_insert_with(start).1
    }
}

/// Makes the servers set the Agent's condition.
async fn report_duplicate(
    client: &kube::Client,
    registration: &AgentRegistration,
) -> kube::Result<()> {
    if registration.address.current().is_none() {
        registration.address.refresh(None).await;
    }
    let report = Heartbeat {
        duplicate_address: Some(registration.address.host()),
        ..registration.instance.heartbeat()
    };
    send(client, registration, &report).await.map(drop)
}

async fn send(
    client: &kube::Client,
    registration: &AgentRegistration,
    body: &Heartbeat,
) -> kube::Result<HeartbeatAck> {
    let ack = heartbeat::send(client, &registration.name, body, HEARTBEAT_TIMEOUT_MAX).await?;
    registration.address.servers.set_discovered(&ack.servers);
    Ok(ack)
}
