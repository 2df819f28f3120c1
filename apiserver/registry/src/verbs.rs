//! The write verbs, one file each. A verb plans its changes on a [`StagedTxn`] and returns its
//! result. It never waits, reads a clock or calls the store.

pub mod validation;

mod size;

pub mod admit;

pub(crate) mod readmit;

pub(crate) mod create;

pub(crate) mod update;

mod prepare;

pub mod patch;

pub mod patch_formats;

mod pilot;

mod pod_copy;

mod pod_binding;

mod task_status;

mod member;

pub mod apply;

pub mod fields;

pub mod delete;

pub mod eviction;

pub mod paired;

pub mod upload_collection;

mod upload_deletion;

pub mod collection;

pub mod sweep;

pub(crate) mod accept;

pub mod inventory;

pub mod scale;

pub mod transaction;

pub(crate) mod versions;

pub(crate) mod redact;

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use stoa_objects::body::BodyMediaType;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use stoa_store::KvItem;

use crate::plugins::{author, workload};
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// The planned result of a write.
#[derive(Clone, Debug)]
pub struct PlannedResult {
    /// HTTP status.
    pub code: u16,
    /// What the response will contain.
    pub body: ResultBody,
    /// The resource of the object in it.
    pub resource: Arc<ResourceDescriptor>,
    /// Warnings for the client.
    pub warnings: Vec<String>,
}

/// The source of a response's body after the commit.
#[derive(Clone, Debug)]
pub enum ResultBody {
    /// The object stored under a key.
    Stored(Bytes),
    /// This value, with the revision that wrote or removed the key.
    Versioned(Bytes, Value),
    /// Likewise, for an object in its stored form.
    Removed(KvItem),
    /// This value.
    Value(Value),
}

impl PlannedResult {
    fn stored(write: &ObjectWrite, code: u16, key: Bytes, warnings: Vec<String>) -> Self {
        Self {
            code,
            body: ResultBody::Stored(key),
            resource: Arc::clone(&write.resource),
            warnings,
        }
    }
}

/// Plans one write.
///
/// # Errors
/// The request is not valid in the current state.
pub fn run(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let result = authorize_and_plan(staged, write, context);
    redact::redact(staged, write, result)
}

fn authorize_and_plan(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let refreshed;
    let write = if context.is_redefined {
        refreshed = write.with_current_resource(context.registry)?;
        &refreshed
    } else {
        write
    };
    // The author is still that of the template.
    let template = context.pod_template.take();
    if let Some(template) = template
        && pod_copy::is_candidate(write, context)
        && let Some(result) = pod_copy::try_create(staged, write, context, template)
    {
        return result;
    }
    context.on_behalf_of = author::member_author(staged, write, context.user);
    workload::act_for_author(staged, write, context)?;
    let result = dispatch(staged, write, context)?;
    if result.code == 201 && write.action != WriteAction::Create {
        context.may_create(&write.resource, write.namespace.as_deref(), &write.name)?;
    }
    Ok(result)
}

fn dispatch(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let subresource = write.subresource.as_str();
    if !subresource.is_empty() && !write.resource.has_subresource(subresource) {
        return Err(StatusError::no_such_resource());
    }
    match (&write.action, subresource) {
        (WriteAction::Create, "") => create::run(staged, write, context),
        (WriteAction::Create, "accept") => accept::accept(staged, write, context),
        (WriteAction::Create, "eviction") => eviction::evict(staged, write, context),
        (WriteAction::Create, "binding") if write.is_pod() => {
            pod_binding::bind(staged, write, context)
        }
        (WriteAction::Create, "binding") => accept::binding::bind(staged, write, context),
        (WriteAction::Create, "choice") => accept::choice::choose(staged, write, context),
        (WriteAction::Create, "decline") => accept::decline(staged, write, context),
        (WriteAction::Update | WriteAction::Patch(_), "scale") => {
            scale::write(staged, write, context)
        }
        (
            WriteAction::Update,
            "" | "status" | "finalize" | "approval" | "resize" | "ephemeralcontainers",
        ) => update::run(staged, write, context),
        (
            WriteAction::Patch(BodyMediaType::Apply),
            "" | "status" | "approval" | "resize" | "ephemeralcontainers",
        ) => apply::run(staged, write, context),
        (
            WriteAction::Patch(media),
            "" | "status" | "approval" | "resize" | "ephemeralcontainers",
        ) => patch::run(staged, write, *media, context),
        (WriteAction::Apply, "" | "status") => patch::apply(staged, write, context),
        (WriteAction::RewriteMember, _) => member::rewrite(staged, write, context),
        (WriteAction::Delete(options), "") => delete::run(staged, write, options, context),
        (WriteAction::Create, _) => Err(write.not_allowed("create")),
        (WriteAction::Update, _) => Err(write.not_allowed("update")),
        (WriteAction::Patch(_) | WriteAction::Apply, _) => Err(write.not_allowed("patch")),
        (WriteAction::Delete(_), _) => Err(write.not_allowed("delete")),
    }
}
