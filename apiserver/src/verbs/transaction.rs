//! `POST /apis/stoa.dev/v1/transactions`: many writes in one log entry, all or nothing.

use std::sync::Arc;

use manifests::bundle::{Guard, Operation, Target, Transaction, Verb};
use objects::body::{Input, Media};
use objects::params::{FieldValidation, Params};
use objects::registry::{Descriptor, Registry};
use objects::status::Failure;
use objects::user::{Attributes, User};
use objects::{keys, metadata};
use serde_json::Value;

use super::{Answer, run as run_write};
use crate::authorize::Authorizer;
use crate::world::World;
use crate::write::{Action, Context, Options, Write};

/// Most operations of one transaction.
pub const OPERATIONS_MAX: usize = 10_000;

/// A transaction whose resources are known.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Its guards.
    pub guards: Vec<Check>,
    /// Its writes, in order.
    pub writes: Vec<Write>,
}

/// A guard whose resource is known.
#[derive(Clone, Debug)]
pub enum Check {
    /// The object exists, at this version if one is given.
    Exists(Arc<Descriptor>, Target, Option<String>),
    /// The object does not exist.
    Absent(Arc<Descriptor>, Target),
    /// The leader has this epoch.
    Epoch(u64),
}

/// A guard or an operation of a transaction, by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// `guards[n]`.
    Guard(usize),
    /// `operations[n]`.
    Operation(usize),
}

/// Finds the resources of a transaction and checks the permission for each operation.
///
/// # Errors
/// 400, 403, 404, 413, with the operation in `details.causes[].field`.
pub fn plan(
    transaction: Transaction,
    registry: &Registry,
    validation: FieldValidation,
    user: &User,
    authorizer: &Authorizer,
) -> Result<Plan, Failure> {
    check_head(&transaction)?;
    let mut guards = Vec::with_capacity(transaction.guards.len());
    for (n, guard) in transaction.guards.into_iter().enumerate() {
        let check = check(guard, registry, user, authorizer);
        guards.push(check.map_err(|failure| failure.within(&format!("guards[{n}]")))?);
    }
    let mut writes = Vec::with_capacity(transaction.operations.len());
    for (n, operation) in transaction.operations.into_iter().enumerate() {
        let write = write(operation, registry, validation, user, authorizer);
        writes.push(write.map_err(|failure| failure.within(&format!("operations[{n}]")))?);
    }
    Ok(Plan { guards, writes })
}

/// Each guard and operation as the request that it stands for: its path in the transaction, what it is authorised
/// as, and its body. What names no resource of the server is left out.
#[must_use]
pub fn requests(transaction: Transaction, registry: &Registry) -> Vec<(Part, Attributes, Value)> {
    let guards = transaction.guards.into_iter().enumerate();
    let guards = guards.filter_map(|(n, guard)| {
        let (Guard::Exists(target, _) | Guard::Absent(target)) = guard else {
            return None;
        };
        let resource = resolve(&target, registry).ok()?;
        let asked = attributes("get", &resource, &target, "");
        Some((Part::Guard(n), asked, Value::Null))
    });
    let operations = transaction.operations.into_iter().enumerate();
    let operations = operations.filter_map(|(n, mut operation)| {
        name_target(&mut operation);
        let resource = resolve(&operation.target, registry).ok()?;
        let subresource = operation.subresource.unwrap_or_default();
        let verb = verbs(operation.verb).last()?;
        let asked = attributes(verb, &resource, &operation.target, &subresource);
        Some((Part::Operation(n), asked, operation.body))
    });
    guards.chain(operations).collect()
}

/// Takes the name from the body if the operation has none.
fn name_target(operation: &mut Operation) {
    if operation.target.name.is_empty() {
        metadata::text(&operation.body, "name").clone_into(&mut operation.target.name);
    }
}

fn check_head(transaction: &Transaction) -> Result<(), Failure> {
    if transaction.api_version != manifests::kinds::API_VERSION || transaction.kind != "Transaction"
    {
        return Err(Failure::bad_request(
            "the body must be a Transaction of stoa.dev/v1",
        ));
    }
    let count = transaction.operations.len().max(transaction.guards.len());
    if count > OPERATIONS_MAX {
        let text =
            format!("a transaction may have {OPERATIONS_MAX} operations, this one has {count}");
        return Err(Failure::too_large(text));
    }
    Ok(())
}

fn resolve(target: &Target, registry: &Registry) -> Result<Arc<Descriptor>, Failure> {
    let (group, version) = target
        .api_version
        .split_once('/')
        .unwrap_or(("", &target.api_version));
    let found = registry.lookup(group, version, &target.resource);
    let resource = found.ok_or_else(|| {
        let text = format!(
            "no resource {:?} in version {:?}",
            target.resource, target.api_version
        );
        Failure::bad_request(text)
    })?;
    if resource.namespaced && target.namespace.as_deref().unwrap_or_default().is_empty() {
        return Err(Failure::bad_request(format!(
            "{} live in a namespace: name it",
            target.resource
        )));
    }
    Ok(resource)
}

fn check(
    guard: Guard,
    registry: &Registry,
    user: &User,
    authorizer: &Authorizer,
) -> Result<Check, Failure> {
    match guard {
        Guard::Epoch(epoch) => Ok(Check::Epoch(epoch)),
        Guard::Exists(target, version) => {
            let resource = resolve(&target, registry)?;
            authorizer.authorize(user, &attributes("get", &resource, &target, ""))?;
            Ok(Check::Exists(resource, target, version))
        }
        Guard::Absent(target) => {
            let resource = resolve(&target, registry)?;
            authorizer.authorize(user, &attributes("get", &resource, &target, ""))?;
            Ok(Check::Absent(resource, target))
        }
    }
}

fn attributes(verb: &str, resource: &Descriptor, target: &Target, subresource: &str) -> Attributes {
    Attributes {
        verb: verb.to_owned(),
        group: resource.group.clone(),
        version: resource.version.clone(),
        resource: resource.plural.clone(),
        subresource: subresource.to_owned(),
        // A namespace in the request gives no permission for a cluster-scoped object.
        namespace: target
            .namespace
            .clone()
            .filter(|_| resource.namespaced)
            .unwrap_or_default(),
        name: target.name.clone(),
        field_selector: String::new(),
    }
    .placed()
}

fn write(
    mut operation: Operation,
    registry: &Registry,
    validation: FieldValidation,
    user: &User,
    authorizer: &Authorizer,
) -> Result<Write, Failure> {
    let resource = resolve(&operation.target, registry)?;
    name_target(&mut operation);
    let subresource = operation.subresource.unwrap_or_default();
    let target = operation.target;
    for verb in verbs(operation.verb) {
        authorizer.authorize(user, &attributes(verb, &resource, &target, &subresource))?;
    }
    if target.name.is_empty() && operation.verb != Verb::Create {
        return Err(Failure::bad_request("a name is needed"));
    }
    let action = action(operation.verb, &operation.body)?;
    let input = match action {
        Action::Delete(_) => Input::default(),
        Action::Create | Action::Update | Action::Patch(_) | Action::Apply => {
            Input::of(operation.body)
        }
    };
    let namespace = target.namespace.filter(|_| resource.namespaced);
    Ok(Write {
        action,
        resource,
        namespace,
        name: target.name,
        subresource,
        input,
        validation,
    })
}

fn verbs(verb: Verb) -> &'static [&'static str] {
    match verb {
        Verb::Create => &["create"],
        Verb::Update => &["update"],
        Verb::Patch => &["patch"],
        Verb::Apply => &["create", "patch"],
        Verb::Delete => &["delete"],
    }
}

fn action(verb: Verb, body: &Value) -> Result<Action, Failure> {
    Ok(match verb {
        Verb::Create => Action::Create,
        Verb::Update => Action::Update,
        Verb::Patch => Action::Patch(Media::MergePatch),
        Verb::Apply => Action::Apply,
        Verb::Delete => Action::Delete(Options::of(body, &Params::default())?),
    })
}

/// Computes the whole transaction. Later operations see the earlier ones.
///
/// # Errors
/// The first failure, with its operation.
pub fn run(
    world: &mut World,
    plan: &Plan,
    context: &mut Context<'_>,
) -> Result<Vec<Answer>, Failure> {
    for (n, check) in plan.guards.iter().enumerate() {
        hold(world, check, context).map_err(|failure| failure.within(&format!("guards[{n}]")))?;
    }
    let mut undecided = None;
    let mut answers = Vec::with_capacity(plan.writes.len());
    for (n, write) in plan.writes.iter().enumerate() {
        match run_write(world, write, context) {
            Ok(answer) => answers.push(answer),
            // Continue, so that the webhooks of all operations are asked at the same time.
            Err(failure) if failure.is_undecided() => undecided = Some(failure),
            Err(failure) => {
                let within = failure.within(&format!("operations[{n}]"));
                return Err(undecided.unwrap_or(within));
            }
        }
    }
    undecided.map_or(Ok(answers), Err)
}

fn hold(world: &mut World, check: &Check, context: &Context<'_>) -> Result<(), Failure> {
    match check {
        Check::Epoch(epoch) => {
            world.require_epoch(*epoch);
            Ok(())
        }
        Check::Exists(resource, target, version) => {
            let found = world.read(&key(resource, target));
            let gr = resource.gr();
            let found =
                found.ok_or_else(|| Failure::conflict(&gr, &target.name, "it does not exist"))?;
            context.check_owner(world, resource, &found)?;
            match version {
                Some(version) if version != metadata::text(&found, "resourceVersion") => {
                    Err(Failure::modified(&gr, &target.name))
                }
                Some(_) | None => Ok(()),
            }
        }
        Check::Absent(resource, target) => match world.read(&key(resource, target)) {
            Some(_) => Err(Failure::conflict(&resource.gr(), &target.name, "it exists")),
            None => Ok(()),
        },
    }
}

fn key(resource: &Descriptor, target: &Target) -> bytes::Bytes {
    keys::of(resource, target.namespace.as_deref(), &target.name)
}
