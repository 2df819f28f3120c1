//! Admission of requests that store nothing: exec, attach, port forwarding, proxying and tokens.

use std::sync::Arc;

use serde_json::Value;
use stoa_objects::body::ParsedBody;
use stoa_objects::managed::field_manager::FieldManager;
use stoa_objects::params::{FieldValidation, Params};
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::{PlannedResult, ResultBody, admit};
use stoa_registry::write::{ObjectWrite, WriteAction, WriteContext};

use super::ApiEngine;
use super::results::CommittedResult;
use super::write::WriteRequest;
use crate::ambient;
use crate::call::EngineReply;

/// The final object of a request, and warnings.
type AdmittedObject = Result<(Value, Vec<String>), StatusError>;

/// A request to a subresource of the core group.
#[derive(Debug)]
pub(crate) struct UnstoredRequest<'a> {
    pub(crate) user: &'a User,
    pub(crate) plural: &'a str,
    pub(crate) namespace: Option<&'a str>,
    pub(crate) name: &'a str,
    pub(crate) subresource: &'a str,
    /// The object that admission sees, with a `kind` such as `PodExecOptions`.
    pub(crate) object: Value,
}

impl ApiEngine {
    /// Runs the webhooks and policies that match the connection.
    ///
    /// # Errors
    /// One of them rejects it.
    pub(crate) async fn admit_connect(
        &self,
        mut call: UnstoredRequest<'_>,
    ) -> Result<(), StatusError> {
        call.object["apiVersion"] = "v1".into();
        let params = Params::default();
        let admitted = self.admit_unstored(call, &params, |staged, write, context| {
            admit::connect(staged, write, context).map(|()| Default::default())
        });
        admitted.await.map(drop)
    }

    /// Runs the webhooks and policies that match a TokenRequest. Returns the final one, and warnings.
    ///
    /// # Errors
    /// One of them rejects it.
    pub(crate) async fn admit_token_request(
        &self,
        call: UnstoredRequest<'_>,
        params: &Params,
    ) -> AdmittedObject {
        let admitted = self.admit_unstored(call, params, |staged, write, context| {
            let kind = ("authentication.k8s.io/v1", "TokenRequest");
            admit::subresource(
                staged,
                write,
                context,
                kind,
                write.input.value.clone(),
                None,
            )
        });
        admitted.await
    }

    async fn admit_unstored(
        &self,
        call: UnstoredRequest<'_>,
        params: &Params,
        admit: fn(&mut StagedTxn, &ObjectWrite, &WriteContext<'_>) -> AdmittedObject,
    ) -> AdmittedObject {
        let resource = self.registry().by_plural("", call.plural);
        let resource = resource.ok_or_else(StatusError::no_such_resource)?;
        if !self.admission.at(&self.store.view()).applies_to(&resource) {
            return Ok((call.object, Vec::new()));
        }
        let write = ObjectWrite {
            action: WriteAction::Create,
            resource,
            namespace: call.namespace.map(str::to_owned),
            name: call.name.to_owned(),
            subresource: call.subresource.to_owned(),
            input: ParsedBody::from_value(call.object),
            validation: FieldValidation::Ignore,
        };
        let request = WriteRequest {
            user: call.user,
            field_manager: FieldManager::for_request(call.user, params),
            dry_run: params.dry_run,
            runs_admission: true,
            ..WriteRequest::internal(ambient::now(), ambient::seed())
        };
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            let (object, warnings) = admit(staged, &write, context)?;
            Ok(vec![PlannedResult {
                code: 200,
                body: ResultBody::Value(object),
                resource: Arc::clone(&write.resource),
                warnings,
            }])
        };
        let result = self.write(&request, &plan).await?.results.pop();
        let Some(EngineReply::Object {
            object, warnings, ..
        }) = result.map(CommittedResult::reply)
        else {
            return Err(StatusError::internal("admission has no result"));
        };
        Ok((object.to_value(), warnings))
    }
}
