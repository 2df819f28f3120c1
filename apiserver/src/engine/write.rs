//! The optimistic-concurrency loop that every write goes through: plan on the latest view, call the
//! webhooks whose responses the plan needs, have the allocator check what it launches, commit with a
//! guard on everything the plan read, and plan again if a guard failed.
//!
//! Single writes, transactions, deletecollection, dry runs and the cluster's own writes all use it.
//! Any replica plans; the leader orders the commits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join;
use jiff::Timestamp;
use stoa_client::transaction::AVOID_SLOW_WEBHOOKS;
use stoa_manifests::kinds::RunTerms;
use stoa_objects::conversion::PendingConversion;
use stoa_objects::keys;
use stoa_objects::managed::field_manager::FieldManager;
use stoa_objects::registry::ResourceRegistry;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_registry::admission::quota::displacement_plan::DisplacementPlan;
use stoa_registry::admission::snapshot::{AdmissionContext, AdmissionSnapshot};
use stoa_registry::admission::webhook_calls::{WebhookCall, WebhookCalls};
use stoa_registry::authorize::Authorizer;
use stoa_registry::ids::IdSequence;
use stoa_registry::read::LabelLookup;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::vault::Vault;
use stoa_registry::verbs::{PlannedResult, paired};
use stoa_registry::write::{ObjectWrite, WriteContext};
use stoa_store::StoreView;
use tokio::time::Instant;

use super::ApiEngine;
use super::results::{CommittedResults, dry_run_results};
use super::turns::WriteTurns;
use super::webhook_load::SLOW_AFTER;
use crate::call::{Annotations, ResourceCall, TransactionCall};

/// How long a write is planned again after its first conflict. A client's request ends before that, at
/// its own deadline.
pub(super) const CONFLICT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a write waits for the first leader of a cluster, which usually needs less than a second.
const SYSTEM_OBJECTS_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a write that avoids slow webhooks waits for one that is not known to be slow. By then it
/// is known, so the next writes do not wait at all.
const WEBHOOK_WAIT_MAX: Duration = SLOW_AFTER.saturating_mul(2);

/// Plans a write. It is a pure function of the state, so the loop may call it many times.
pub(crate) type WritePlanner<'a> = dyn Fn(&mut StagedTxn, &mut WriteContext<'_>) -> Result<Vec<PlannedResult>, StatusError>
    + Send
    + Sync
    + 'a;

/// The user and the options of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteRequest<'a> {
    /// The user who writes.
    pub(crate) user: &'a User,
    /// The field manager.
    pub(crate) field_manager: FieldManager<'a>,
    /// The wall clock when the request arrived.
    pub(crate) now: Timestamp,
    /// Source of uids, generated names and the store's request ids.
    pub(crate) seed: u128,
    /// True if the seed comes from the client's request id, so this may be a retry of a write that
    /// succeeded.
    pub(crate) has_request_id: bool,
    /// Plan and respond, but write nothing.
    pub(crate) dry_run: bool,
    /// False for objects that the server maintains itself, such as default roles: admission is
    /// skipped.
    pub(crate) runs_admission: bool,
    /// Fail instead of waiting for a slow webhook. A controller has few writes in flight, and sends
    /// such a write again apart from the others.
    pub(crate) avoids_slow_webhooks: bool,
    /// The writes that may change quotas.
    pub(crate) writes: &'a [ObjectWrite],
    /// Receives the audit annotations.
    pub(crate) annotations: Option<&'a Annotations>,
}

/// Why a write is planned again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplanReason {
    /// The plan needs a response from a webhook that has not been called yet.
    WebhookPending,
    /// The plan failed, but its view may lack writes that other replicas have acknowledged.
    Unconfirmed,
    /// The definition of a kind changed after the request arrived.
    Redefined,
    /// The plan stores a Secret, and the cluster has no data key yet.
    NoDataKey,
    /// Another write changed an object that the plan had read.
    Conflict,
    /// The allocator that has allowed the launches no longer leads.
    NewAllocator,
    /// The allocator cannot check the plan's launches yet.
    NoVerdict,
    /// The allocator has allowed the launches on other terms than the plan has stored.
    NewTerms,
    /// A `maxRunning` has refused tasks of a Mesos framework, which the next plan lets wait.
    CapReached,
}

/// A write in progress.
pub(crate) struct WriteJob<'a> {
    pub(super) request: &'a WriteRequest<'a>,
    pub(super) plan: &'a WritePlanner<'a>,
    pub(crate) webhook_calls: WebhookCalls,
    /// The terms of the allocator's last verdict.
    pub(super) launch_terms: BTreeMap<String, RunTerms>,
    /// The uids of the tasks of [`ReplanReason::CapReached`].
    pub(super) capped_launches: BTreeSet<String>,
    /// The reasons for which it has been planned again so far.
    replans: Vec<ReplanReason>,
    /// The number of commits that the store has refused.
    pub(super) attempt: u32,
}

impl ApiEngine {
    /// Plans and commits. Returns once the write is durable.
    ///
    /// # Errors
    /// The plan's own failure, 503 without a leader, 504 if conflicts do not end.
    pub(crate) async fn write(
        &self,
        request: &WriteRequest<'_>,
        plan: &WritePlanner<'_>,
    ) -> Result<CommittedResults, StatusError> {
        let committed = self.write_within(request, plan, CONFLICT_TIMEOUT).await?;
        // The write holds no turn by now, so no other waits for the webhooks that convert its results.
        self.convert_results(committed).await
    }

    /// Like [`Self::write`], with this much time after the first conflict. It does not convert the results.
    pub(super) async fn write_within(
        &self,
        request: &WriteRequest<'_>,
        plan: &WritePlanner<'_>,
        conflict_timeout: Duration,
    ) -> Result<CommittedResults, StatusError> {
        let mut job = WriteJob::new(request, plan);
        if request.dry_run {
            // A dry run has no guards that would fail on a stale view.
            Box::pin(self.catch_up(request)).await?;
        }
        let mut turns = WriteTurns::new(self, request);
        let mut first_conflict = None;
        loop {
            turns.acquire().await;
            let (mut staged, planned) = self.plan(&job, self.store.view());
            let reviewed = match planned {
                Ok(results) if !staged.launches.is_empty() => {
                    let verdict = Box::pin(self.review_launches(&job, &mut staged)).await?;
                    job.apply_verdict(&mut staged, verdict)
                        .map(|replan| (results, replan))
                }
                other => other.map(|results| (results, None)),
            };
            let outcome = match reviewed {
                Ok((_, Some(reason))) => Err(reason),
                Ok((results, None)) if request.dry_run => Ok(dry_run_results(&staged, results)),
                Ok(_) if staged.needs_data_key() => Err(ReplanReason::NoDataKey),
                Ok((results, None)) => self.commit(&job, staged, &results, &mut turns).await?,
                Err(failure) => match job.replan_reason(&failure) {
                    Some(reason) => Err(reason),
                    None => Ok(self.recover_earlier_result(&job, failure).await?),
                },
            };
            let reason = match outcome {
                Ok(committed) => return Ok(committed),
                Err(reason) => reason,
            };
            job.record_replan(reason)?;
            if reason != ReplanReason::Conflict {
                let preparation = Box::pin(self.prepare_replan(&job, reason));
                let prepared = turns.wait_for(preparation).await;
                match prepared {
                    // The client takes this rejection as final, but an earlier attempt may have succeeded.
                    Err(failure) if reason == ReplanReason::WebhookPending => {
                        return self.recover_earlier_result(&job, failure).await;
                    }
                    other => other?,
                }
            } else if first_conflict.get_or_insert_with(Instant::now).elapsed() > conflict_timeout {
                return Err(reason.exhausted_error());
            }
        }
    }

    /// Obtains what the last plan lacked.
    async fn prepare_replan(
        &self,
        job: &WriteJob<'_>,
        reason: ReplanReason,
    ) -> Result<(), StatusError> {
        match reason {
            ReplanReason::WebhookPending => self.call_webhooks(job).await?,
            ReplanReason::Unconfirmed => self.catch_up(job.request).await?,
            ReplanReason::NoDataKey => self.ensure_data_key(job.request).await?,
            ReplanReason::NoVerdict => {
                tokio::time::sleep(Duration::from_millis(1 << job.count(reason))).await;
            }
            // The next view includes the conflicting change.
            ReplanReason::Redefined
            | ReplanReason::Conflict
            | ReplanReason::NewAllocator
            | ReplanReason::NewTerms
            | ReplanReason::CapReached => {}
        }
        Ok(())
    }

    /// Waits until this replica has all acknowledged writes. A new cluster serves requests before its first
    /// leader has created the system objects, and a client's write must not fail for lack of them.
    async fn catch_up(&self, request: &WriteRequest<'_>) -> Result<(), StatusError> {
        self.store.barrier().await?;
        if !request.runs_admission {
            return Ok(());
        }

        let deadline = Instant::now() + SYSTEM_OBJECTS_TIMEOUT;
        let default = keys::object("", "namespaces", None, "default");
        let mut view = self.store.view();
        while view.revision_of(&default).is_none() {
            let left = deadline.saturating_duration_since(Instant::now());
            let next = self.store.wait_revision(view.revision() + 1, left).await;
            view = next.map_err(|_timeout| {
                let text = "the first leader has not created the system objects yet: try again";
                StatusError::unavailable(text).retry_after(1)
            })?;
        }
        Ok(())
    }

    /// Plans on a view. Only the annotations of the last plan reach the audit log.
    pub(super) fn plan(
        &self,
        job: &WriteJob<'_>,
        view: StoreView,
    ) -> (StagedTxn, Result<Vec<PlannedResult>, StatusError>) {
        let derived = (self.registry.at(&view), self.admission.at(&view));
        let authorizer = self.authorizer_at(&view);
        Self::plan_with(job, view, derived, authorizer, &self.vault, Some(self))
    }

    /// Plans with what has been derived from the view. It needs no store, but uses the indexes of an engine.
    pub(crate) fn plan_with(
        job: &WriteJob<'_>,
        view: StoreView,
        (registry, snapshot): (Arc<ResourceRegistry>, Arc<AdmissionSnapshot>),
        authorizer: Authorizer,
        vault: &Arc<Vault>,
        engine: Option<&Self>,
    ) -> (StagedTxn, Result<Vec<PlannedResult>, StatusError>) {
        let request = job.request;
        let full_namespaces = engine.map(|engine| engine.full_namespaces.clone());
        let mut context = WriteContext {
            is_redefined: job.replans.contains(&ReplanReason::Redefined),
            field_manager: request.field_manager,
            label_lookup: engine.map(|engine| engine as &dyn LabelLookup),
            displacement: DisplacementPlan::new(full_namespaces.unwrap_or_default()),
            launch_terms: job.launch_terms.clone(),
            capped_launches: job.capped_launches.clone(),
            admission: AdmissionContext {
                snapshot: request.runs_admission.then_some(&*snapshot),
                webhook_calls: Some(&job.webhook_calls),
                dry_run: request.dry_run,
            },
            ..WriteContext::new(
                request.user,
                authorizer,
                &registry,
                request.now,
                request.seed,
            )
        };
        let mut staged = StagedTxn::new(view).with_vault(vault);
        job.webhook_calls.start_run();
        let planned = (job.plan)(&mut staged, &mut context);
        let planned =
            planned.and_then(|results| paired::complete(&mut staged, &mut context, results));
        if let Some(annotations) = request.annotations {
            annotations.set(
                job.webhook_calls
                    .with_annotations(|notes| notes.annotations()),
            );
        }
        (staged, planned)
    }

    /// Makes all webhook calls that the last plan queued, concurrently.
    ///
    /// # Errors
    /// 424 if the write avoids slow webhooks, and needs one.
    async fn call_webhooks(&self, job: &WriteJob<'_>) -> Result<(), StatusError> {
        let webhook_calls = &job.webhook_calls;
        let admissions = webhook_calls.take_pending();
        let conversions = webhook_calls.take_conversions();
        let avoids_slow = job.request.avoids_slow_webhooks;
        if avoids_slow && self.needs_slow_webhook(&admissions, &conversions) {
            return Err(StatusError::slow_webhook());
        }

        let calls = join(
            self.webhooks.call_all(admissions),
            self.convert_pending(conversions),
        );
        let (results, converted) = if avoids_slow {
            let responded = tokio::time::timeout(WEBHOOK_WAIT_MAX, calls).await;
            responded.map_err(|_elapsed| StatusError::slow_webhook())?
        } else {
            calls.await
        };
        for (key, result) in results {
            webhook_calls.record(key, result);
        }
        for (key, outcome) in converted {
            webhook_calls.record_conversion(key, outcome);
        }
        Ok(())
    }

    fn needs_slow_webhook(
        &self,
        admissions: &[WebhookCall],
        conversions: &[PendingConversion],
    ) -> bool {
        let admitting = admissions.iter().map(|call| &call.hook.client);
        let converting = conversions
            .iter()
            .filter_map(|conversion| conversion.resource.webhook());
        admitting
            .chain(converting.map(Arc::as_ref))
            .any(|webhook| self.webhooks.is_slow(webhook))
    }
}

impl<'a> WriteJob<'a> {
    pub(crate) fn new(request: &'a WriteRequest<'a>, plan: &'a WritePlanner<'a>) -> Self {
        Self {
            request,
            plan,
            webhook_calls: WebhookCalls::default(),
            launch_terms: BTreeMap::new(),
            capped_launches: BTreeSet::new(),
            replans: Vec::new(),
            attempt: 0,
        }
    }

    /// Returns the store's request id for the next commit. The store remembers the outcome of each
    /// id, including failed guards, so each commit needs its own. The sequence is deterministic, so
    /// that a retry can find them again.
    pub(super) fn id(&self) -> u128 {
        IdSequence::new(self.request.seed).request_id(self.attempt)
    }

    /// Returns the reason why another plan may succeed where this one failed, or `None` if the
    /// failure is final.
    fn replan_reason(&self, failure: &StatusError) -> Option<ReplanReason> {
        let is_confirmed = self.request.dry_run
            || self.replans.contains(&ReplanReason::Unconfirmed)
            || self.attempt > 0;
        match failure.code() {
            _ if failure.is_webhook_pending() => Some(ReplanReason::WebhookPending),
            _ if failure.is_crd_changed() => Some(ReplanReason::Redefined),
            // On a newer view the object may exist, the name may be free, or the permission may
            // have been granted.
            403 | 404 | 409 | 422 if !is_confirmed => Some(ReplanReason::Unconfirmed),
            _ => None,
        }
    }

    /// Records a reason to plan again. Fails once that reason has occurred too often.
    pub(crate) fn record_replan(&mut self, reason: ReplanReason) -> Result<(), StatusError> {
        use ReplanReason::{Conflict, NewAllocator, NewTerms, WebhookPending};
        if matches!(reason, Conflict | NewAllocator) {
            self.attempt += 1;
            // Each attempt calls the webhooks and the allocator again, with the new state.
            self.replans
                .retain(|earlier| !matches!(earlier, Conflict | WebhookPending | NewTerms));
        }
        self.replans.push(reason);
        if self.count(reason) < reason.attempts_max() {
            return Ok(());
        }
        Err(reason.exhausted_error())
    }

    fn count(&self, reason: ReplanReason) -> u32 {
        let same = self.replans.iter().filter(|earlier| **earlier == reason);
        u32::try_from(same.count()).unwrap_or(u32::MAX)
    }
}

impl ReplanReason {
    /// Returns how many occurrences of this reason make a write fail.
    const fn attempts_max(self) -> u32 {
        match self {
            // Mutating webhooks are called one after the other, some of them twice.
            Self::WebhookPending => 100,
            // Only time limits conflicts, as in Kubernetes.
            Self::Conflict => u32::MAX,
            Self::NewAllocator | Self::NoDataKey | Self::Unconfirmed => 6,
            Self::Redefined | Self::NewTerms => 4,
            // Once is enough, unless concurrent accepts take the rest of the cap.
            Self::CapReached => 16,
            // The delay doubles each time, so this waits 4 s for a new leader's allocator.
            Self::NoVerdict => 12,
        }
    }

    fn exhausted_error(self) -> StatusError {
        match self {
            Self::WebhookPending => {
                StatusError::internal("too many rounds of webhook calls for one request")
            }
            Self::Redefined => StatusError::crd_changed(),
            Self::NoVerdict | Self::NewAllocator => StatusError::unavailable(
                "the leader's allocator is not ready, so nothing was launched: try again",
            )
            .retry_after(1),
            Self::Conflict => StatusError::timeout(
                "other writers kept changing the same objects, so nothing was written: try again",
            ),
            Self::NoDataKey | Self::Unconfirmed | Self::NewTerms | Self::CapReached => {
                StatusError::unavailable("the cluster changed during the write: try again")
                    .retry_after(1)
            }
        }
    }
}

impl<'a> WriteRequest<'a> {
    /// Builds the request for a call on one resource.
    pub(crate) fn from_call(call: &'a ResourceCall) -> Self {
        Self {
            user: &call.user,
            field_manager: FieldManager::for_request(&call.user, &call.params),
            now: call.now,
            seed: call.seed,
            has_request_id: false,
            dry_run: call.params.dry_run,
            runs_admission: call.runs_admission,
            avoids_slow_webhooks: false,
            writes: &[],
            annotations: Some(&call.annotations),
        }
    }

    /// Builds the request for a transaction.
    pub(crate) fn from_transaction(call: &'a TransactionCall) -> Self {
        Self {
            user: &call.user,
            field_manager: FieldManager::for_request(&call.user, &call.params),
            now: call.now,
            seed: call.seed,
            has_request_id: false,
            dry_run: call.params.dry_run,
            runs_admission: call.runs_admission,
            avoids_slow_webhooks: call.params.flag(AVOID_SLOW_WEBHOOKS) && call.user.is_system(),
            writes: &[],
            annotations: Some(&call.annotations),
        }
    }

    /// The wall clock in milliseconds, as the store expects it.
    pub(super) fn stamp_ms(&self) -> u64 {
        u64::try_from(self.now.as_millisecond()).unwrap_or(0)
    }

    /// Builds the request for the cluster's own writes.
    pub(crate) fn internal(now: Timestamp, seed: u128) -> Self {
        static CLUSTER: OnceLock<User> = OnceLock::new();
        Self {
            user: CLUSTER.get_or_init(User::controllers),
            field_manager: FieldManager::untracked(),
            now,
            seed,
            has_request_id: false,
            dry_run: false,
            runs_admission: false,
            avoids_slow_webhooks: false,
            writes: &[],
            annotations: None,
        }
    }
}
