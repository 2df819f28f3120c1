//! Turns a call that writes one object, or a transaction, into a plan for `write.rs`.

use stoa_manifests::bundle::Transaction;
use stoa_objects::registry::ResourceRegistry;
use stoa_objects::status::StatusError;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::{self, transaction};
use stoa_registry::write::WriteContext;

use super::ApiEngine;
use super::parse::{decode_transaction, is_dry_run, parse};
use super::results::CommittedResult;
use super::write::WriteRequest;
use crate::call::{EngineReply, ResourceCall, TransactionCall};

impl ApiEngine {
    pub(super) async fn write_one(&self, call: &ResourceCall) -> Result<EngineReply, StatusError> {
        let write = parse(call)?;
        let request = WriteRequest {
            dry_run: call.params.dry_run || is_dry_run(&write),
            writes: std::slice::from_ref(&write),
            ..WriteRequest::from_call(call)
        };
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            verbs::run(staged, &write, context).map(|result| vec![result])
        };
        let committed = self.write(&request, &plan).await?;
        let one = committed.results.into_iter().next();
        one.map(CommittedResult::reply)
            .ok_or_else(|| StatusError::internal("a write has no result"))
    }

    /// Handles a transaction.
    ///
    /// # Errors
    /// As for `call`; `details.causes[].field` names the operation or guard.
    pub(crate) async fn transaction(
        &self,
        call: TransactionCall,
    ) -> Result<EngineReply, StatusError> {
        self.audited_transaction(call, |_, _| {}).await
    }

    /// Like [`Self::transaction`], but shows the decoded transaction to `audit` before any check.
    pub(crate) async fn audited_transaction(
        &self,
        call: TransactionCall,
        audit: impl FnOnce(&Transaction, &ResourceRegistry),
    ) -> Result<EngineReply, StatusError> {
        let (bundle, named) = decode_transaction(&call.user, &call.body, call.is_in_process)?;
        let registry = self.registry();
        audit(&bundle, &registry);
        let validation = call.params.field_validation;
        let parsed = transaction::plan(
            bundle,
            &registry,
            validation,
            &call.user,
            &self.authorizer(),
        )?;
        let request = WriteRequest {
            seed: named.unwrap_or(call.seed),
            has_request_id: named.is_some(),
            writes: &parsed.writes,
            ..WriteRequest::from_transaction(&call)
        };
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            staged.may_omit_managed_fields = call
                .params
                .flag(stoa_client::transaction::OMIT_MANAGED_FIELDS);
            transaction::run(staged, &parsed, context)
        };
        let committed = self.write(&request, &plan).await?;
        Ok(committed.transaction_result())
    }
}
