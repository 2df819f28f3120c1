//! Decodes the body of a call into a write or a transaction.

use std::sync::Arc;

use stoa_manifests::bundle::Transaction;
use stoa_manifests::value_budget::{SCHEDULER_CALL_VALUES_MAX, TRANSACTION_VALUES_MAX, VALUES_MAX};
use stoa_objects::body::{self, ParsedBody, RawBody};
use stoa_objects::params::{FieldValidation, Params};
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_registry::ids;
use stoa_registry::verbs::{self, apply, patch, transaction};
use stoa_registry::write::{ObjectWrite, Options, WriteAction};

use crate::call::{RequestVerb, ResourceCall};

/// Largest body of one object.
pub(crate) const BODY_BYTES_MAX: usize = 3 << 20;

/// Largest body of a transaction.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 16 << 20;

/// Returns the transaction of a request, and the seed that its request id gives it.
pub(crate) fn decode_transaction(
    user: &User,
    body: &RawBody,
    is_in_process: bool,
) -> Result<(Transaction, Option<u128>), StatusError> {
    // The controllers' batches consist of objects that have been admitted, and must not get stuck.
    let values_max = if user.is_system() {
        usize::MAX
    } else if is_in_process {
        // The tasks of a Mesos ACCEPT are launched in one transaction.
        SCHEDULER_CALL_VALUES_MAX
    } else {
        TRANSACTION_VALUES_MAX
    };
    let input = parse_within(body, TRANSACTION_BYTES_MAX, values_max)?;
    let has_id = input.value["requestId"].is_string();
    let seed = has_id.then(|| ids::transaction_seed(&user.name, &input.value));
    Ok((transaction::decode(input.value)?, seed))
}

pub(super) fn is_dry_run(write: &ObjectWrite) -> bool {
    match &write.action {
        WriteAction::Create if write.subresource == "eviction" => {
            verbs::eviction::options(&write.input.value).is_ok_and(|options| options.is_dry_run())
        }
        WriteAction::Delete(options) => options.is_dry_run(),
        WriteAction::Create
        | WriteAction::Update
        | WriteAction::RewriteMember
        | WriteAction::Patch(_)
        | WriteAction::Apply => false,
    }
}

pub(super) fn parse_body(body: &RawBody, bytes_max: usize) -> Result<ParsedBody, StatusError> {
    parse_within(body, bytes_max, VALUES_MAX)
}

fn parse_within(
    body: &RawBody,
    bytes_max: usize,
    values_max: usize,
) -> Result<ParsedBody, StatusError> {
    if body.bytes.len() > bytes_max {
        let text = format!("Request entity too large: limit is {bytes_max}");
        return Err(StatusError::too_large(text));
    }
    body::parse_within(body, values_max)
}

pub(crate) fn parse(call: &ResourceCall) -> Result<ObjectWrite, StatusError> {
    let mut write = ObjectWrite {
        action: WriteAction::Create,
        resource: Arc::clone(&call.resource),
        namespace: call.resource.effective_namespace(call.namespace.clone()),
        name: call.name.clone().unwrap_or_default(),
        subresource: call.subresource.clone().unwrap_or_default(),
        input: ParsedBody::default(),
        validation: call.params.field_validation,
    };
    if call.verb == RequestVerb::Patch {
        patch::check_media(&write, call.body.media)?;
        apply::check_options(&call.params, call.body.media)?;
    }
    write.input = parse_body(&call.body, BODY_BYTES_MAX)?;
    write.action = action(call.verb, &call.body, &write.input, &call.params)?;
    if matches!(write.action, WriteAction::Delete(_)) {
        write.validation = FieldValidation::Ignore;
    }
    Ok(write)
}

fn action(
    verb: RequestVerb,
    body: &RawBody,
    input: &ParsedBody,
    params: &Params,
) -> Result<WriteAction, StatusError> {
    Ok(match verb {
        RequestVerb::Update => WriteAction::Update,
        RequestVerb::Patch => WriteAction::Patch(body.media),
        RequestVerb::Delete => WriteAction::Delete(Options::parse(&input.value, params)?),
        RequestVerb::Create
        | RequestVerb::Get
        | RequestVerb::List
        | RequestVerb::DeleteCollection => WriteAction::Create,
    })
}
