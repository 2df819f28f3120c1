//! Publishes the current leadership. A new leader first creates the system objects and migrates. Its
//! controllers and reconcilers start after that.

use std::sync::Arc;
use std::time::Duration;

use stoa_log_throttle::LogThrottle;
use stoa_manifests::kinds::pod_network::PodNetworkSpec;
use stoa_objects::status::StatusError;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::inventory::restore;
use stoa_registry::write::WriteContext;
use stoa_store::ClockAgreement;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::ambient;
use crate::bootstrap::ensure_system_objects;
use crate::edge::context::ApiContext;
use crate::edge::controller_health::{ControllerHealth, ControllerMonitor};
use crate::engine::ApiEngine;
use crate::engine::write::WriteRequest;
use crate::migrations;
use crate::pki::TrustState;
use crate::reconcilers::StoreReconcilers;

/// Backoff after a failed attempt; usually the leadership ends first.
const BACKOFF: Duration = Duration::from_millis(200);

/// The current leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerLeadership {
    /// The Raft term. It only grows, and has at most one leader.
    pub epoch: u64,
    /// True if this replica is the leader and the system objects exist.
    pub local: bool,
    /// The leader's name, when known.
    pub leader: Option<String>,
}

/// Runs the reconcilers whenever this replica leads.
pub(super) async fn reconcile(
    reconcilers: StoreReconcilers,
    mut leadership: watch::Receiver<ServerLeadership>,
    mut cas: watch::Receiver<Arc<TrustState>>,
) {
    while leadership.wait_for(|now| now.local).await.is_ok() {
        tokio::select! {
            () = reconcilers.run() => {}
            _ended = leadership.wait_for(|now| !now.local) => {}
            // The reconcilers write the CA bundle into objects, so they resync when it changes.
            _changed = cas.changed() => {}
        }
    }
}

/// Watches the store's leadership and publishes the server's.
#[derive(Debug)]
pub(super) struct LeadershipPublisher {
    engine: ApiEngine,
    controllers: ControllerHealth,
    name: String,
    pod_network: PodNetworkSpec,
    published: watch::Sender<ServerLeadership>,
}

impl LeadershipPublisher {
    pub(super) fn new(
        context: &ApiContext,
        options: &super::Options,
    ) -> (Self, watch::Receiver<ServerLeadership>) {
        let (published, receiver) = watch::channel(ServerLeadership::default());
        (
            Self {
                engine: context.engine.clone(),
                controllers: context.controllers.clone(),
                name: options.name.clone(),
                pod_network: options.pod_network.clone(),
                published,
            },
            receiver,
        )
    }

    /// Runs forever.
    pub(super) async fn run(self) {
        let mut store = self.engine.store().leadership();
        loop {
            let now = *store.borrow_and_update();
            if !now.is_local {
                // Publish first that this replica is not the leader; finding the leader's name may
                // take a round trip.
                self.publish(now.epoch, false, None);
                self.controllers.end_term();
            }
            tokio::select! {
                biased;
                changed = store.changed() => if changed.is_err() { return },
                () = self.publish_term(now) => if store.changed().await.is_err() { return },
            }
        }
    }

    async fn publish_term(&self, now: stoa_store::RaftLeadership) {
        if now.is_local {
            let monitor = self.controllers.start_term(now.epoch, "the system objects");
            self.prepare_to_lead(&monitor).await;
            monitor.finish();
            self.publish(now.epoch, true, Some(self.name.clone()));
            return migrations::finish(&self.engine).await;
        }
        let Some(id) = now.leader else { return };
        // A replica that has just joined does not know the members yet.
        loop {
            let members = self.engine.store().members().await.unwrap_or_default();
            if let Some(leader) = members.into_iter().find(|member| member.id == id) {
                self.publish(now.epoch, false, Some(leader.name));
                return;
            }
            tokio::time::sleep(BACKOFF).await;
        }
    }

    async fn prepare_to_lead(&self, monitor: &ControllerMonitor) {
        // With a wrong clock, deadlines would expire. The store transfers the leadership instead.
        while self.engine.store().clock_agreement() != ClockAgreement::Agrees {
            let error = "this server's clock is not known to agree with the others'";
            monitor.record_failure(error.to_owned());
            tokio::time::sleep(BACKOFF).await;
        }
        let mut failure_log = LogThrottle::new();
        loop {
            match self.ensure_objects(monitor).await {
                Ok(()) => break,
                Err(failure) => {
                    if failure_log.observe((), Instant::now().into_std()).is_some() {
                        tracing::warn!(%failure, "the system objects are not in place yet");
                    }
                    monitor.record_failure(failure.to_string());
                }
            }
            tokio::time::sleep(BACKOFF).await;
        }
        // Finish an interrupted data key rotation, or encrypt a kind that `--seal` has added.
        let resealed = self.engine.reencrypt(ambient::now(), ambient::seed()).await;
        if let Err(failure) = resealed {
            tracing::warn!(%failure, "not all Secrets are encrypted with the newest key");
        }
    }

    async fn ensure_objects(&self, monitor: &ControllerMonitor) -> Result<(), StatusError> {
        ensure_system_objects(&self.engine, ambient::now(), ambient::seed()).await?;
        migrations::migrate(&self.engine, &|| monitor.record_step()).await?;
        super::pod_network::ensure(&self.engine, &self.pod_network).await?;
        let cluster = self.engine.store().cluster_id().to_string();
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            restore::ensure_recorded(staged, context, &cluster);
            Ok(Vec::new())
        };
        let request = WriteRequest::internal(ambient::now(), ambient::seed());
        self.engine.write(&request, &plan).await.map(drop)
    }

    fn publish(&self, epoch: u64, local: bool, leader: Option<String>) {
        let next = ServerLeadership {
            epoch,
            local,
            leader,
        };
        self.published.send_if_modified(|present| {
            let changed = *present != next;
            *present = next;
            changed
        });
    }
}
