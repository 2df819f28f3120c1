//! Runs admission on a write, in Kubernetes' order. First come the steps that may change the
//! object: defaults from limit ranges, mutating webhooks, then the confinement of tasks. The steps
//! that may refuse the final object follow: permissions and security levels, limit ranges, policies,
//! validating webhooks, and quotas last.

use std::sync::Arc;

use objects::body::Media;
use objects::registry::Special;
use objects::registry::builtin::admission::{GROUP, POLICIES, QUOTAS};
use objects::status::Failure;
use objects::user::{AGENTS, User};
use objects::{metadata, object};
use serde_json::{Value, json};

use super::readmit;
use crate::admission::matching::{Asked, name_of};
use crate::admission::rulings::Rulings;
use crate::admission::snapshot::Snapshot;
use crate::admission::webhooks::{self, Asking, Webhook};
use crate::admission::{limits, policy, quota, typing};
use crate::special::author::{self, is_remade};
use crate::special::task::security;
use crate::special::{agent, naming, pool_access};
use crate::world::World;
use crate::write::{Action, Context, Write};

/// Completes a new object, or one that replaces `old`. Answers warnings.
///
/// # Errors
/// Admission refuses it.
pub fn mutate(
    world: &mut World,
    write: &Write,
    context: &Context<'_>,
    object: &mut Value,
    old: Option<&Value>,
) -> Result<Vec<String>, Failure> {
    if write.is_task() && (old.is_none() || is_remade(write, context.user)) {
        let items = limits::items(world.view(), namespace(write));
        limits::fill(&items, object);
    }
    settle_own(world, write, context, object, old)?;
    let (changed, warnings) = match concerned(write, context) {
        Some(sources) => ask_mutating(world, write, context, sources, Some(object), old)?,
        None => (None, Vec::new()),
    };
    if let Some(changed) = changed {
        *object = changed;
        settle_own(world, write, context, object, old)?;
    }
    if sets_processes(write, context, old) {
        let before = before_remake(world, write, context, old);
        security::confine(world, write, context, object, before.as_ref().or(old));
    }
    author::record(write, context.user, object, old);
    Ok(warnings)
}

/// Checks an object in its final form. Answers warnings.
///
/// # Errors
/// Admission refuses it.
pub fn validate(
    world: &mut World,
    write: &Write,
    context: &Context<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Result<Vec<String>, Failure> {
    pool_access::check(world, write, context, object, old)?;
    let before = before_remake(world, write, context, old);
    let old = before.as_ref().or(old);
    agent::check(write, context.user, object, old)?;
    let mut warnings = remarks(write, object, old);
    if sets_processes(write, context, old) {
        warnings.extend(security::check(world, write, context, object, old)?);
    }
    let changed =
        |field: &str| old.is_none_or(|old| old["spec"].get(field) != object["spec"].get(field));
    if write.is_task()
        && is_judged(write, context, old)
        && (changed("resources") || changed("limits"))
    {
        let items = limits::items(world.view(), namespace(write));
        let problems = limits::problems(&items, object);
        if !problems.is_empty() {
            return Err(forbidden(write, object, &limits::sentence(&problems)));
        }
    }
    if let Some(desk) = concerned(write, context) {
        warnings.extend(ask_validating(
            world,
            write,
            context,
            desk,
            Some(object),
            old,
        )?);
    }
    charge(world, write, context, object, old)?;
    Ok(warnings)
}

/// Checks a deletion. Answers warnings.
///
/// # Errors
/// Admission refuses it.
pub fn delete(
    world: &mut World,
    write: &Write,
    context: &Context<'_>,
    old: &Value,
) -> Result<Vec<String>, Failure> {
    let Some(desk) = concerned(write, context) else {
        return Ok(Vec::new());
    };
    let (_, mut warnings) = ask_mutating(world, write, context, desk, None, Some(old))?;
    warnings.extend(ask_validating(
        world,
        write,
        context,
        desk,
        None,
        Some(old),
    )?);
    Ok(warnings)
}

/// What is valid and hardly meant, if this write says it.
fn remarks(write: &Write, object: &Value, old: Option<&Value>) -> Vec<String> {
    let resource = &write.resource;
    let is_new = old.is_none_or(|old| old["spec"] != object["spec"]);
    if resource.group != manifests::kinds::GROUP || !write.subresource.is_empty() || !is_new {
        return Vec::new();
    }
    manifests::validate::remarks(&resource.kind, object)
}

type Sources<'a> = (&'a Snapshot, &'a Rulings);

/// The webhooks and policies for this write.
fn concerned<'a>(write: &Write, context: &Context<'a>) -> Option<Sources<'a>> {
    let snapshot = context.desk.snapshot?;
    let applies = snapshot.concerns(&write.resource) && !is_exempt(write, context.user);
    applies.then_some((snapshot, context.desk.rulings?))
}

/// True for the operations by which the cluster's own programs run it: a failing webhook must not keep tasks from
/// ending, or leaders from leading. Whatever else they create is admitted like anybody's.
fn is_exempt(write: &Write, user: &User) -> bool {
    let resource = &write.resource;
    let is_record = matches!(
        resource.special,
        Special::Event | Special::Lease | Special::Offer
    );
    // Status, bindings and offers.
    let is_report = is_record || !write.subresource.is_empty();
    if user.is_in(AGENTS) {
        return is_report;
    }
    // Finalizers, retries, evictions, drains and garbage collection.
    let is_lifecycle = match write.action {
        Action::Create | Action::Apply | Action::Patch(Media::Apply) => false,
        Action::Update | Action::Patch(_) | Action::Delete(_) => !is_remade(write, user),
    };
    user.is_system() && (is_report || is_lifecycle)
}

/// A refusal for a controller is 403, whatever the webhook's code. After a 500 it would send the transaction again
/// until the webhook is back, and its other writes would wait.
fn definite(context: &Context<'_>, failure: Failure) -> Failure {
    if !context.user.is_system() || failure.is_undecided() || failure.code() == 403 {
        return failure;
    }
    Failure::forbidden_text(failure.message())
}

fn asked<'a>(
    write: &'a Write,
    context: &'a Context<'_>,
    object: Option<&'a Value>,
    old: Option<&'a Value>,
) -> Asked<'a> {
    Asked {
        operation: match (object, old) {
            (None, _) => "DELETE",
            (Some(_), None) => "CREATE",
            (Some(_), Some(_)) => "UPDATE",
        },
        resource: &write.resource,
        subresource: &write.subresource,
        namespace: write
            .namespace
            .as_deref()
            .filter(|_| write.resource.namespaced),
        name: name_of(object, old),
        user: context.requester(),
        authorizer: &context.authorizer,
        dry_run: context.desk.dry_run,
        object,
        old,
    }
}

/// Calls `question` with some webhooks.
fn put<T>(
    world: &mut World,
    context: &Context<'_>,
    rulings: &Rulings,
    hooks: &[Arc<Webhook>],
    question: impl FnOnce(&mut Asking<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    question(&mut Asking {
        hooks,
        rulings,
        registry: context.registry,
        world,
    })
}

fn ask_mutating(
    world: &mut World,
    write: &Write,
    context: &Context<'_>,
    (snapshot, rulings): Sources<'_>,
    object: Option<&Value>,
    old: Option<&Value>,
) -> Result<(Option<Value>, Vec<String>), Failure> {
    let asked = asked(write, context, object, old);
    let apply =
        |present: &Value, patch: &Value| readmit::patched(write, context, present, old, patch);
    put(world, context, rulings, &snapshot.mutating, |asking| {
        webhooks::mutate(asking, &asked, &apply)
    })
    .map_err(|failure| definite(context, failure))
}

fn ask_validating(
    world: &mut World,
    write: &Write,
    context: &Context<'_>,
    (snapshot, rulings): Sources<'_>,
    object: Option<&Value>,
    old: Option<&Value>,
) -> Result<Vec<String>, Failure> {
    let asked = asked(write, context, object, old);
    let policies = &snapshot.policies;
    let refused = |failure| definite(context, failure);
    let mut warnings = rulings
        .note(|notes| policy::validate(world, policies, context.registry, &asked, notes))
        .map_err(refused)?;
    let said = put(world, context, rulings, &snapshot.validating, |asking| {
        webhooks::validate(asking, &asked)
    });
    warnings.extend(said.map_err(refused)?);
    Ok(warnings)
}

/// Charges quotas for a new object in a namespace, also for tasks that controllers create for
/// users. Reports of what has happened are never refused.
fn charge(
    world: &mut World,
    write: &Write,
    context: &Context<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), Failure> {
    if !write.resource.namespaced || !is_judged(write, context, old) {
        return Ok(());
    }
    let change = quota::Change {
        group: &write.resource.group,
        plural: &write.resource.plural,
        namespace: namespace(write),
        old,
        new: object,
    };
    quota::charge(world, &change).map_err(|text| forbidden(write, object, &text))
}

/// True if quotas and limits may refuse this write.
fn is_judged(write: &Write, context: &Context<'_>, old: Option<&Value>) -> bool {
    let made_by_controllers = write.is_task() && (old.is_none() || is_remade(write, context.user));
    write.subresource.is_empty()
        && !context.user.is_in(AGENTS)
        && (!context.user.is_system() || made_by_controllers)
}

/// True if a user's write, or a controller's for a user, may change what a task or the members of a group run.
fn sets_processes(write: &Write, context: &Context<'_>, old: Option<&Value>) -> bool {
    let resource = &write.resource;
    resource.group == manifests::kinds::GROUP
        && matches!(resource.kind.as_str(), "Task" | "TaskGroup")
        && is_judged(write, context, old)
}

/// A task that is remade, as it was before this transaction: the first step has emptied what the second one fills.
fn before_remake(
    world: &World,
    write: &Write,
    context: &Context<'_>,
    old: Option<&Value>,
) -> Option<Value> {
    old.filter(|_| is_remade(write, context.user))?;
    let item = world.view().get(&write.key())?;
    Some(object::decode(&world.vault().open(item)))
}

fn namespace(write: &Write) -> &str {
    write.namespace.as_deref().unwrap_or_default()
}

fn forbidden(write: &Write, object: &Value, text: &str) -> Failure {
    Failure::forbidden(&write.resource.gr(), metadata::text(object, "name"), text)
}

/// Fills the status of definitions, quotas and policies as they are written.
fn settle_own(
    world: &mut World,
    write: &Write,
    context: &Context<'_>,
    object: &mut Value,
    old: Option<&Value>,
) -> Result<(), Failure> {
    let resource = &write.resource;
    if resource.special == Special::Definition && write.subresource.is_empty() {
        naming::settle(world, context, object, old);
    }
    if resource.group.is_empty() && resource.plural == QUOTAS && write.subresource.is_empty() {
        let mut tally = quota::Tally::default();
        object["status"] = quota::status(world.view(), object, namespace(write), &mut tally);
    }
    if resource.group == GROUP && resource.plural == POLICIES && write.subresource.is_empty() {
        let generation = object["metadata"]["generation"].clone();
        let checked = match typing::warnings(&object["spec"], context.registry) {
            warnings if warnings.is_empty() => json!({}),
            warnings => json!({"expressionWarnings": warnings}),
        };
        object["status"] = json!({"observedGeneration": generation, "typeChecking": checked});
    }
    Ok(())
}
