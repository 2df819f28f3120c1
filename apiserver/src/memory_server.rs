//! `MemoryApiServer`: the real verbs and admission over a store in memory, for simulations.
//!
//! A transaction is planned and committed in one step. There is no authorization. Webhooks are not
//! called: they all allow a write, or they all fail.

use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;
use stoa_manifests::accept::{LaunchReview, LaunchVerdict};
use stoa_manifests::bundle::Transaction;
use stoa_manifests::wire::AgentInventory;
use stoa_objects::body::{BodyMediaType, RawBody};
use stoa_objects::derived::Derived;
use stoa_objects::managed::field_manager::FieldManager;
use stoa_objects::params::{FieldValidation, Params};
use stoa_objects::registry::ResourceRegistry;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_registry::admission::quota::{self, QuotaUsageCache};
use stoa_registry::admission::review::AdmissionResponse;
use stoa_registry::admission::snapshot::AdmissionSnapshot;
use stoa_registry::admission::webhook_calls::{WebhookCalls, WebhookResult};
use stoa_registry::authorize::Authorizer;
use stoa_registry::rbac::RbacIndex;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::inventory::{self, restore};
use stoa_registry::verbs::transaction;
use stoa_registry::write::WriteContext;
use stoa_registry::{data_version, migrations};
use stoa_store::{KeyChange, MemoryStore, StoreView, Txn, TxnOp, TxnOutcome};

use crate::engine::commit::epoch_ended;
use crate::engine::results::{CommittedResults, committed_results};
use crate::engine::write::{WriteJob, WritePlanner, WriteRequest};
use crate::engine::{ApiEngine, decode_transaction};

pub(crate) type MemoryWriteResult = Result<(CommittedResults, Vec<KeyChange>), StatusError>;

/// The allocator of a simulation.
type MemoryReviewer<'a> = &'a mut dyn FnMut(LaunchReview) -> LaunchVerdict;

/// One API server with its store, which is empty at first. Clones share the compiled schemas, so cloning is cheap, but no
/// clone may change a definition, a role, a webhook or an admission policy.
#[derive(Clone, Debug, Default)]
pub struct MemoryApiServer {
    /// The leadership epoch that guards are compared with.
    pub epoch: u64,
    /// Whether the calls of admission webhooks fail.
    pub are_webhooks_down: bool,
    /// What a transaction does about unknown fields.
    pub field_validation: FieldValidation,
    store: MemoryStore,
    pub(crate) rbac: Arc<Derived<RbacIndex>>,
    registry: Arc<Derived<ResourceRegistry>>,
    admission: Arc<Derived<AdmissionSnapshot>>,
}

/// A write of the server's own that a restored cluster needs.
#[derive(Clone, Copy, Debug)]
pub enum MemoryRestoreWrite<'a> {
    /// A leader starts in the cluster with this id.
    RecordCluster(&'a str),
    /// This host of an AgentGroup sends its first request.
    ReadmitHost(&'a str),
    /// This agent sends a batch of its inventory.
    Inventory(&'a str, &'a AgentInventory),
}

impl MemoryApiServer {
    /// Records the current data version, as a new cluster does. Without it, the server behaves as
    /// during an upgrade.
    ///
    /// # Errors
    /// The failure of the write.
    pub fn record_data_version(&mut self, now: Timestamp) -> Result<(), StatusError> {
        let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
            data_version::initialize(staged, migrations::current_record());
            Ok(Vec::new())
        };
        self.write(&WriteRequest::internal(now, 0), &plan)?;
        Ok(())
    }

    /// Returns the store's revision.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.store.view().revision()
    }

    /// Applies a transaction. Returns the result of each operation, and what has changed. `seed`
    /// decides the generated uids and names.
    ///
    /// # Errors
    /// The failure that a client would get.
    pub fn commit(
        &mut self,
        user: &User,
        bundle: Transaction,
        now: Timestamp,
        seed: u128,
    ) -> Result<(Vec<Value>, Vec<KeyChange>), StatusError> {
        self.commit_reviewed(user, bundle, now, seed, &mut |_| LaunchVerdict::Unavailable)
    }

    /// Like [`Self::commit`], with an allocator that checks accepts.
    ///
    /// # Errors
    /// The failure that a client would get.
    pub fn commit_reviewed(
        &mut self,
        user: &User,
        bundle: Transaction,
        now: Timestamp,
        seed: u128,
        reviewer: MemoryReviewer<'_>,
    ) -> Result<(Vec<Value>, Vec<KeyChange>), StatusError> {
        let (committed, changes) = self.transact_as(user, bundle, now, seed, reviewer)?;
        let objects = committed.results.iter().map(|it| it.object().to_value());
        Ok((objects.collect(), changes))
    }

    /// Like [`Self::commit_reviewed`], with the bodies of the request and the response. The request id is the seed.
    ///
    /// # Errors
    /// The failure that a client would get.
    pub fn serve_reviewed(
        &mut self,
        user: &User,
        bytes: Bytes,
        now: Timestamp,
        reviewer: MemoryReviewer<'_>,
    ) -> Result<(Bytes, Vec<KeyChange>), StatusError> {
        let media = BodyMediaType::Json;
        let (bundle, seed) = decode_transaction(user, &RawBody { bytes, media }, false)?;
        let (committed, changes) =
            self.transact_as(user, bundle, now, seed.unwrap_or_default(), reviewer)?;
        Ok((committed.encode_transaction_result().0, changes))
    }

    fn transact_as(
        &mut self,
        user: &User,
        bundle: Transaction,
        now: Timestamp,
        seed: u128,
        reviewer: MemoryReviewer<'_>,
    ) -> MemoryWriteResult {
        let params = Params::default();
        let request = WriteRequest {
            user,
            field_manager: FieldManager::for_request(user, &params),
            runs_admission: true,
            ..WriteRequest::internal(now, seed)
        };
        self.transact(&request, bundle, reviewer)
    }

    /// Returns to the objects of an earlier clone. All further revisions are above those so far.
    pub fn restore(&mut self, snapshot: &Self) {
        let key = Bytes::from_static(b"restore");
        let put = TxnOp::Put {
            key: key.clone(),
            value: key.clone(),
        };
        // Each pair takes two revisions, and leaves nothing.
        let pair = [put, TxnOp::Delete { key }];
        let revisions = (snapshot.revision()..=self.revision()).step_by(2);
        let ops = revisions.flat_map(|_| pair.clone()).collect();
        let txn = Txn {
            request_id: 0,
            stamp_ms: 0,
            guards: Vec::new(),
            ops,
        };
        self.store = snapshot.store.clone();
        self.store.apply(self.epoch, &txn);
    }

    /// Like [`Self::commit`], for a write that is no client's transaction.
    ///
    /// # Errors
    /// 404 for the inventory of an agent that is not registered.
    pub fn commit_own(
        &mut self,
        write: MemoryRestoreWrite<'_>,
        now: Timestamp,
        seed: u128,
    ) -> Result<Vec<KeyChange>, StatusError> {
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            match write {
                MemoryRestoreWrite::RecordCluster(id) => {
                    _ = restore::ensure_recorded(staged, context, id)
                }
                MemoryRestoreWrite::ReadmitHost(name) => {
                    restore::readmit_host(staged, context, name)
                }
                MemoryRestoreWrite::Inventory(name, batch) => {
                    return inventory::apply(staged, context, name, batch);
                }
            }
            Ok(Vec::new())
        };
        Ok(self.write(&WriteRequest::internal(now, seed), &plan)?.1)
    }

    /// Recounts the quotas of a namespace, as the leader does after its tasks have changed.
    ///
    /// # Errors
    /// The failure of the write.
    pub fn recount_quotas(
        &mut self,
        namespace: &str,
        now: Timestamp,
        seed: u128,
    ) -> Result<Vec<KeyChange>, StatusError> {
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            quota::recount(staged, namespace, None, &mut QuotaUsageCache::default());
            quota::stored_bytes::mark_full(staged, namespace, &context.displacement);
            Ok(Vec::new())
        };
        Ok(self.write(&WriteRequest::internal(now, seed), &plan)?.1)
    }

    pub(crate) fn view(&self) -> &StoreView {
        self.store.view()
    }

    pub(crate) fn registry(&self) -> Arc<ResourceRegistry> {
        self.registry.at(self.view())
    }

    pub(crate) fn transact(
        &mut self,
        request: &WriteRequest<'_>,
        bundle: Transaction,
        reviewer: MemoryReviewer<'_>,
    ) -> MemoryWriteResult {
        let parsed = transaction::plan(
            bundle,
            &self.registry(),
            self.field_validation,
            request.user,
            &Authorizer::open(),
        )?;
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            transaction::run(staged, &parsed, context)
        };
        self.write_reviewed(request, &plan, reviewer)
    }

    pub(crate) fn write(
        &mut self,
        request: &WriteRequest<'_>,
        plan: &WritePlanner<'_>,
    ) -> MemoryWriteResult {
        self.write_reviewed(request, plan, &mut |_| LaunchVerdict::Unavailable)
    }

    fn write_reviewed(
        &mut self,
        request: &WriteRequest<'_>,
        plan: &WritePlanner<'_>,
        reviewer: MemoryReviewer<'_>,
    ) -> MemoryWriteResult {
        let view = self.view();
        let registry = self.registry();
        let admission = self.admission.at(view);
        let mut job = WriteJob::new(request, plan);
        let vault = Arc::default();
        let (staged, results) = loop {
            let derived = (Arc::clone(&registry), Arc::clone(&admission));
            match ApiEngine::plan_with(
                &job,
                view.clone(),
                derived,
                Authorizer::open(),
                &vault,
                None,
            ) {
                (_, Err(failure)) if failure.is_webhook_pending() => {
                    self.complete_calls(&job.webhook_calls);
                }
                (mut staged, Ok(results)) if !staged.launches.is_empty() => {
                    let verdict = reviewer(std::mem::take(&mut staged.launches.review));
                    match job.apply_verdict(&mut staged, verdict)? {
                        Some(reason) => job.record_replan(reason)?,
                        None => break (staged, results),
                    }
                }
                (staged, results) => break (staged, results?),
            }
        };
        let commit = staged.commit(0, request.now.as_millisecond().unsigned_abs())?;
        match self.store.apply(self.epoch, &commit.txn) {
            (
                TxnOutcome::Applied {
                    revision,
                    revisions,
                },
                changes,
            ) => {
                let ops = &commit.txn.ops;
                let committed = committed_results(&commit, ops, &results, &revisions, revision);
                Ok((committed, changes))
            }
            // Nothing that the plan has read can have changed.
            (TxnOutcome::Refused { guard, .. }, _) => Err(epoch_ended(guard)),
        }
    }

    fn complete_calls(&self, calls: &WebhookCalls) {
        for call in calls.take_pending() {
            let result = if self.are_webhooks_down {
                WebhookResult::Failed("connection refused".to_owned())
            } else {
                WebhookResult::Responded(AdmissionResponse {
                    allowed: true,
                    ..AdmissionResponse::default()
                })
            };
            calls.record(call.key, result);
        }
    }
}
