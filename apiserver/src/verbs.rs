//! The verbs that write, one file each. A verb plans its changes on a [`World`] and returns its
//! answer. It never waits, reads a clock or calls the store.

pub mod judge;

pub mod hooks;

pub mod readmit;

pub mod create;

pub mod update;

pub mod patch;

pub mod apply;

pub mod fields;

pub mod delete;

pub mod collection;

pub mod sweep;

pub mod accept;

pub mod inventory;

pub mod scale;

pub mod transaction;

pub mod versions;

pub mod escalation;

pub mod redact;

use std::sync::Arc;

use bytes::Bytes;
use objects::body::Media;
use objects::registry::{Descriptor, Special};
use objects::status::Failure;
use serde_json::Value;

use crate::special::author;
use crate::world::World;
use crate::write::{Action, Context, Write};

/// The planned answer to a write.
#[derive(Clone, Debug)]
pub struct Answer {
    /// HTTP status.
    pub code: u16,
    /// Its content.
    pub shown: Shown,
    /// The resource of the object in it.
    pub resource: Arc<Descriptor>,
    /// Warnings for the client.
    pub warnings: Vec<String>,
}

/// The content of an answer after the commit.
#[derive(Clone, Debug)]
pub enum Shown {
    /// The object stored under a key.
    Stored(Bytes),
    /// The last state of an object that was removed.
    Removed(Bytes, Value),
    /// This value.
    Value(Value),
}

impl Answer {
    fn stored(write: &Write, code: u16, key: Bytes, warnings: Vec<String>) -> Self {
        Self {
            code,
            shown: Shown::Stored(key),
            resource: Arc::clone(&write.resource),
            warnings,
        }
    }
}

/// Computes one write.
///
/// # Errors
/// The request is not valid in the present state.
pub fn run(world: &mut World, write: &Write, context: &mut Context<'_>) -> Result<Answer, Failure> {
    let result = decide(world, write, context);
    redact::redact(world, write, result)
}

fn decide(world: &mut World, write: &Write, context: &mut Context<'_>) -> Result<Answer, Failure> {
    let anew;
    let write = match context.is_redefined {
        true => {
            anew = write.looked_up(context.registry)?;
            &anew
        }
        false => write,
    };
    context.on_behalf_of = author::of_member(world, write, context.user);
    let answer = match write.resource.special == Special::Rbac {
        true => escalation::run(world, write, context)?,
        false => compute(world, write, context)?,
    };
    if answer.code == 201 && write.action != Action::Create {
        context.may_create(&write.resource, write.namespace.as_deref(), &write.name)?;
    }
    Ok(answer)
}

fn compute(world: &mut World, write: &Write, context: &mut Context<'_>) -> Result<Answer, Failure> {
    let subresource = write.subresource.as_str();
    if !subresource.is_empty() && !write.resource.has_subresource(subresource) {
        return Err(Failure::no_such_resource());
    }
    match (&write.action, subresource) {
        (Action::Create, "") => create::run(world, write, context),
        (Action::Create, "accept") => accept::accept(world, write, context),
        (Action::Create, "binding") => accept::binding::bind(world, write, context),
        (Action::Create, "decline") => accept::decline(world, write, context),
        (Action::Update | Action::Patch(_), "scale") => scale::write(world, write, context),
        (Action::Update, "" | "status" | "finalize" | "approval") => {
            update::run(world, write, context)
        }
        (Action::Patch(Media::Apply), "" | "status" | "approval") => {
            apply::run(world, write, context)
        }
        (Action::Patch(media), "" | "status" | "approval") => {
            patch::run(world, write, *media, context)
        }
        (Action::Apply, "" | "status") => patch::apply(world, write, context),
        (Action::Delete(options), "") => delete::run(world, write, options, context),
        (Action::Create, _) => Err(write.not_allowed("create")),
        (Action::Update, _) => Err(write.not_allowed("update")),
        (Action::Patch(_) | Action::Apply, _) => Err(write.not_allowed("patch")),
        (Action::Delete(_), _) => Err(write.not_allowed("delete")),
    }
}
