//! `SchedulerLease`: lets one instance of a scheduler act at a time.
//!
//! Clocks are never compared: a standby takes over when it has seen no change for [`DURATION`], and the
//! holder has given up before that. The task that calls the scheduler also renews the Lease, so that of a
//! scheduler that hangs expires.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::PostParams;
use kube::core::ObjectMeta;
use kube::{Client, Resource, ResourceExt};
use stoa_client::{Api, ApiRequestError, ObjectWatcher, error_chain};
use stoa_manifests::kinds::Framework;
use stoa_manifests::kinds::framework::{RELEASE_ANNOTATION, ReleaseReason};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// These three are client-go's defaults.
const DURATION: Duration = Duration::from_secs(15);
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
const RETRY_PERIOD: Duration = Duration::from_secs(2);

/// A scheduler that blocks for longer may miss the renewal.
pub(super) const BLOCKING_MAX: Duration = RENEW_DEADLINE.saturating_sub(RETRY_PERIOD);

/// Leaves the client the time to fail over past two frozen servers.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(40);

pub(super) struct SchedulerLease {
    client: Client,
    api: Api<Lease>,
    holder: String,
    /// The Lease as it is created.
    initial: Lease,
    /// The last state that was read, and when it was first seen.
    seen: Option<(Lease, Instant)>,
    held_until: Instant,
}

impl SchedulerLease {
    pub(super) fn new(client: &Client, framework: &Framework) -> Self {
        let host = std::env::var("HOSTNAME").unwrap_or_else(|_| "scheduler".to_owned());
        let metadata = ObjectMeta {
            name: Some(format!("scheduler-{}", framework.name_any())),
            namespace: framework.namespace(),
            owner_references: Some(Vec::from_iter(framework.owner_ref(&()))),
            ..ObjectMeta::default()
        };
        Self {
            client: client.clone(),
            api: Api::namespaced(client.clone(), &framework.namespace().unwrap_or_default()),
            holder: format!(
                "{host}-{}-{:x}",
                std::process::id(),
                stoa_client::random_u64()
            ),
            initial: Lease {
                metadata,
                spec: None,
            },
            seen: None,
            held_until: Instant::now(),
        }
    }

    /// Starts again under the same name. After an outage the Lease still has that, and need not expire first.
    pub(super) fn restart(&mut self, framework: &Framework) {
        *self = Self {
            holder: std::mem::take(&mut self.holder),
            ..Self::new(&self.client, framework)
        };
    }

    /// Waits until this instance holds the lease.
    pub(super) async fn acquire(&mut self) -> Result<(), ApiRequestError> {
        let own = format!("metadata.name={}", self.initial.name_any());
        let namespace = self.initial.namespace();
        let mut changes = ObjectWatcher::<Lease>::selected(
            &self.client,
            namespace.as_deref(),
            &own,
            super::BACKOFF,
        );
        loop {
            match timeout(ATTEMPT_TIMEOUT, self.try_acquire()).await {
                Ok(Ok(true)) if self.is_held() => return Ok(()),
                Ok(Err(error)) if error.is_transient() => {
                    tracing::debug!(error = error_chain(&error), "cannot acquire the lease")
                }
                Ok(Err(error)) if error.code() != Some(409) => return Err(error),
                Ok(_) | Err(_) => {}
            }
            // The watch shows a release at once. If it fails, polling still does.
            let _may_fail = timeout(RETRY_PERIOD, changes.next()).await;
        }
    }

    pub(super) fn is_held(&self) -> bool {
        Instant::now() < self.held_until
    }

    /// Renews the lease. Returns once it is lost, or was deleted with its Framework.
    pub(super) async fn hold(&mut self) {
        loop {
            let deadline = self.held_until;
            let renewal = async {
                sleep(RETRY_PERIOD).await;
                self.write_if_held(None).await
            };
            if matches!(timeout_at(deadline, renewal).await, Ok(Ok(false)) | Err(_)) {
                return;
            }
        }
    }

    /// Lets another instance take over at once. After a failure, it waits for the lease's end.
    pub(super) async fn release(&mut self, reason: ReleaseReason) {
        let release = async {
            // A renewal that was cancelled may still commit.
            while let Err(error) = self.write_if_held(Some(reason)).await
                && error.code() == Some(409)
            {}
        };
        let _may_fail = timeout(RETRY_PERIOD, release).await;
    }

    async fn try_acquire(&mut self) -> Result<bool, ApiRequestError> {
        let lease = self.read().await?.unwrap_or_else(|| self.initial.clone());
        self.seen.take_if(|(before, _)| *before != lease);
        let (_, since) = self
            .seen
            .get_or_insert_with(|| (lease.clone(), Instant::now()));
        if since.elapsed() < DURATION && holder(&lease).is_some_and(|it| *it != self.holder) {
            return Ok(false);
        }
        self.write(lease, None).await.map(|()| true)
    }

    async fn write_if_held(
        &mut self,
        release: Option<ReleaseReason>,
    ) -> Result<bool, ApiRequestError> {
        match self.read().await? {
            Some(lease) if holder(&lease) == Some(&self.holder) => {
                self.write(lease, release).await.map(|()| true)
            }
            Some(_) | None => Ok(false),
        }
    }

    async fn read(&self) -> Result<Option<Lease>, ApiRequestError> {
        Ok(self.api.get_opt(&self.initial.name_any()).await?)
    }

    /// Acquires or renews the lease, or releases it for a reason.
    async fn write(
        &mut self,
        mut lease: Lease,
        release: Option<ReleaseReason>,
    ) -> Result<(), ApiRequestError> {
        let sent = Instant::now();
        let renewed = MicroTime(Timestamp::now());
        let annotations = lease.annotations_mut();
        match release {
            Some(reason) => {
                annotations.insert(RELEASE_ANNOTATION.to_owned(), reason.annotation(&renewed))
            }
            None => annotations.remove(RELEASE_ANNOTATION),
        };
        lease.spec = Some(LeaseSpec {
            holder_identity: release.is_none().then(|| self.holder.clone()),
            lease_duration_seconds: DURATION.as_secs().try_into().ok(),
            renew_time: Some(renewed),
            ..LeaseSpec::default()
        });
        let params = PostParams::default();
        match lease.metadata.uid {
            Some(_) => self.api.replace(&lease.name_any(), &params, &lease).await?,
            None => self.api.create(&params, &lease).await?,
        };
        self.held_until = match release {
            Some(_) => sent,
            None => sent + RENEW_DEADLINE,
        };
        Ok(())
    }
}

fn holder(lease: &Lease) -> Option<&String> {
    lease.spec.as_ref()?.holder_identity.as_ref()
}
