//! `MemoryApiServer`: the real verbs and admission over a store in memory, for simulations.
//!
//! A transaction is planned and committed in one step. There is no authorization. Webhooks are not
//! called: they all allow a write, or they all fail.

use std::sync::Arc;

use jiff::Timestamp;
use manifests::bundle::Transaction;
use objects::derived::Derived;
use objects::managed::field_manager::FieldManager;
use objects::params::Params;
use objects::registry::ResourceRegistry;
use objects::status::StatusError;
use objects::user::User;
use registry::admission::review::AdmissionResponse;
use registry::admission::snapshot::AdmissionSnapshot;
use registry::admission::webhook_calls::{WebhookCalls, WebhookResult};
use registry::authorize::Authorizer;
use registry::rbac::RbacIndex;
use registry::staged_txn::StagedTxn;
use registry::verbs::transaction;
use registry::write::WriteContext;
use serde_json::Value;
use store::{KeyChange, MemoryStore, StoreView, TxnOutcome};

use crate::engine::ApiEngine;
use crate::engine::commit::epoch_ended;
use crate::engine::results::{CommittedResults, committed_results};
use crate::engine::write::{WriteJob, WritePlanner, WriteRequest};

pub(crate) type MemoryWriteResult = Result<(CommittedResults, Vec<KeyChange>), StatusError>;

/// One API server with its store, which is empty at first. Clones share the compiled schemas, so cloning is cheap, but no
/// clone may change a definition, a role, a webhook or an admission policy.
#[derive(Clone, Debug, Default)]
pub struct MemoryApiServer {
    /// The leadership epoch that guards are compared with.
    pub epoch: u64,
    /// Whether the calls of admission webhooks fail.
    pub are_webhooks_down: bool,
    store: MemoryStore,
    pub(crate) rbac: Arc<Derived<RbacIndex>>,
    registry: Arc<Derived<ResourceRegistry>>,
    admission: Arc<Derived<AdmissionSnapshot>>,
}

impl MemoryApiServer {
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
        let params = Params::default();
        let request = WriteRequest {
            user,
            field_manager: FieldManager::for_request(user, &params),
            runs_admission: true,
            ..WriteRequest::internal(now, seed)
        };
        let (committed, changes) = self.transact(&request, bundle)?;
        let objects = committed.results.iter().map(|it| it.object().to_value());
        Ok((objects.collect(), changes))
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
    ) -> MemoryWriteResult {
        let validation = Params::default().field_validation;
        let parsed = transaction::plan(
            bundle,
            &self.registry(),
            validation,
            request.user,
            &Authorizer::open(),
        )?;
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            transaction::run(staged, &parsed, context)
        };
        self.write(request, &plan)
    }

    pub(crate) fn write(
        &mut self,
        request: &WriteRequest<'_>,
        plan: &WritePlanner<'_>,
    ) -> MemoryWriteResult {
        let view = self.view();
        let (registry, admission) = (self.registry(), self.admission.at(view));
        let (job, vault) = (WriteJob::new(request, plan), Arc::default());
        let (staged, results) = loop {
            let derived = (Arc::clone(&registry), Arc::clone(&admission));
            match ApiEngine::plan_with(&job, view.clone(), derived, Authorizer::open(), &vault) {
                (_, Err(failure)) if failure.is_webhook_pending() => {
                    self.complete_calls(&job.webhook_calls);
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
            let result = match self.are_webhooks_down {
                true => WebhookResult::Failed("connection refused".to_owned()),
                false => WebhookResult::Responded(AdmissionResponse {
                    allowed: true,
                    ..AdmissionResponse::default()
                }),
            };
            calls.record(call.key, result);
        }
    }
}
