//! Admission of CONNECT: exec, attach, port forwarding and proxying, which store nothing.

use std::sync::Arc;

use objects::body::ParsedBody;
use objects::params::FieldValidation;
use objects::registry::ResourceDescriptor;
use objects::status::StatusError;
use objects::user::User;
use registry::staged_txn::StagedTxn;
use registry::verbs::admit;
use registry::write::{ObjectWrite, WriteAction, WriteContext};
use serde_json::Value;

use super::ApiEngine;
use super::write::WriteRequest;
use crate::ambient;

/// A connection to a Pod or a Service.
#[derive(Debug)]
pub(crate) struct ConnectRequest<'a> {
    pub(crate) user: &'a User,
    /// `pods` or `services`.
    pub(crate) plural: &'a str,
    pub(crate) namespace: Option<&'a str>,
    pub(crate) name: &'a str,
    pub(crate) subresource: &'a str,
    /// The object that admission sees, with a `kind` such as `PodExecOptions`.
    pub(crate) options: Value,
}

impl ApiEngine {
    /// Runs the webhooks and policies that match the connection.
    ///
    /// # Errors
    /// One of them rejects it.
    pub(crate) async fn admit_connect(&self, call: ConnectRequest<'_>) -> Result<(), StatusError> {
        let resource = self.registry().by_plural("", call.plural);
        let resource = resource.ok_or_else(StatusError::no_such_resource)?;
        if !self.admission.at(&self.store.view()).applies_to(&resource) {
            return Ok(());
        }
        let write = ObjectWrite {
            action: WriteAction::Create,
            // A review names the resource of the URL, but the kind of its object.
            resource: Arc::new(ResourceDescriptor {
                kind: call.options["kind"].as_str().unwrap_or_default().to_owned(),
                ..ResourceDescriptor::clone(&resource)
            }),
            namespace: call.namespace.map(str::to_owned),
            name: call.name.to_owned(),
            subresource: call.subresource.to_owned(),
            input: ParsedBody::from_value(call.options),
            validation: FieldValidation::Ignore,
        };
        let request = WriteRequest {
            user: call.user,
            runs_admission: true,
            ..WriteRequest::internal(ambient::now(), ambient::seed())
        };
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            admit::connect(staged, &write, context).map(|()| Vec::new())
        };
        self.write(&request, &plan).await.map(|_committed| ())
    }
}
