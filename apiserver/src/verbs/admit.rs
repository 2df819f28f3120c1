//! Runs admission on a write, in Kubernetes' order. The mutating steps come first: LimitRange
//! defaults, mutating policies and webhooks, then the confinement of tasks. The validating steps follow on the
//! final object: permissions and Pod Security levels, LimitRange, policies, validating webhooks,
//! and quotas last.

mod dynamic;

use objects::registry::SpecialKind;
use objects::registry::builtin::admission::{GROUP, POLICIES, QUOTAS};
use objects::status::StatusError;
use objects::user::AGENTS;
use objects::{metadata, object};
use serde_json::{Value, json};

use self::dynamic::{admission_request, run_mutating, run_validating, sources_for};
use crate::admission::{limits, quota, type_checking};
use crate::kinds::pod::pair;
use crate::plugins::author::{self, is_rewritten_member};
use crate::plugins::{agent, dangling, naming, pool_access, security, storage, workload};
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

pub(crate) use self::dynamic::{connect, delete};

/// Returns true if a webhook or a policy may apply to the write.
pub(super) fn has_dynamic(write: &ObjectWrite, context: &WriteContext<'_>) -> bool {
    sources_for(write, context).is_some()
}

/// Runs the mutating steps on a new object, or on one that replaces `old`. Returns warnings.
///
/// # Errors
/// Admission rejects the write.
pub(crate) fn mutate(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &mut Value,
    old: Option<&Value>,
) -> Result<Vec<String>, StatusError> {
    if write.is_task() && (old.is_none() || is_rewritten_member(write, context.user)) {
        let items = limits::items_of(staged.view(), namespace(write), limits::TASK);
        limits::apply_defaults(&items, object);
    }
    fill_status(staged, write, context, object, old)?;
    if old.is_none() {
        crate::plugins::service::default_ingress_class(staged, write, object)?;
        storage::default_class(staged, write, object)?;
    }
    let is_new_pod = write.is_pod() && old.is_none();
    if is_new_pod {
        crate::plugins::pod::mutate(staged, write, object)?;
    }
    let (changed, warnings) = match sources_for(write, context) {
        Some(sources) => run_mutating(staged, write, context, sources, Some(object), old)?,
        None => (None, Vec::new()),
    };
    if let Some(changed) = changed {
        *object = changed;
        fill_status(staged, write, context, object, old)?;
        if is_new_pod {
            crate::plugins::pod::mutate(staged, write, object)?;
        }
    }
    if sets_processes(write, context, old) {
        let before = before_rewrite(staged, write, context, old);
        security::confine(staged, write, context, object, before.as_ref().or(old));
    }
    author::record(write, context.user, object, old);
    if old.is_none() {
        crate::kinds::task::progress::start_group(&write.resource, object);
    }
    Ok(warnings)
}

/// Runs the validating steps on the final object. Returns warnings.
///
/// # Errors
/// Admission rejects the write.
pub(crate) fn validate(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Result<Vec<String>, StatusError> {
    pool_access::check(staged, write, context, object, old)?;
    pair::check_task_write(write, context.user, object, old)?;
    let before = before_rewrite(staged, write, context, old);
    let old = before.as_ref().or(old);
    agent::check(write, context.user, object, old)?;
    let mut warnings = spec_warnings(staged, write, context, object, old);
    if sets_processes(write, context, old) {
        warnings.extend(security::check(staged, write, context, object, old)?);
    }
    warnings.extend(workload::admit(staged, write, context, object, old)?);
    let pod_tasks = match write.is_pod() {
        true => crate::plugins::pod::validate(staged, write, context, object, old, &mut warnings)?,
        false => None,
    };
    let changed =
        |field: &str| old.is_none_or(|old| old["spec"].get(field) != object["spec"].get(field));
    if write.is_task()
        && is_enforced(write, context, old)
        && (changed("resources") || changed("limits"))
    {
        let items = limits::items_of(staged.view(), namespace(write), limits::TASK);
        let problems = limits::violations(&items, object);
        if !problems.is_empty() {
            return Err(forbidden(write, object, &limits::aggregate(&problems)));
        }
    }
    if is_enforced(write, context, old) {
        storage::check_request(staged, write, object, old)
            .map_err(|text| forbidden(write, object, &text))?;
    }
    if let Some(admission) = sources_for(write, context) {
        let request = admission_request(write, context, Some(object), old);
        warnings.extend(run_validating(staged, context, admission, &request)?);
    }
    charge(staged, write, context, object, old)?;
    if let Some((new, old)) = &pod_tasks {
        let change = quota::QuotaChange {
            group: manifests::kinds::GROUP,
            plural: "tasks",
            namespace: namespace(write),
            old: old.as_ref(),
            new,
            priority_class: quota::priority_class(object),
        };
        quota::charge(staged, &change).map_err(|text| forbidden(write, object, &text))?;
    }
    Ok(warnings)
}

/// Returns warnings about values in this write that are valid but probably unintended.
fn spec_warnings(
    staged: &StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Vec<String> {
    let resource = &write.resource;
    let is_new = old.is_none_or(|old| old["spec"] != object["spec"]);
    if resource.group != manifests::kinds::GROUP || !write.subresource.is_empty() || !is_new {
        return Vec::new();
    }
    let mut warnings = manifests::validate::warnings(&resource.kind, object);
    if !context.user.is_system() {
        warnings.extend(dangling::warnings(staged, context, &resource.kind, object));
    }
    warnings
}

/// Charges quotas for a new namespaced object, including tasks that controllers create for users.
/// Status reports are never rejected.
fn charge(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), StatusError> {
    if !write.resource.namespaced || !is_enforced(write, context, old) {
        return Ok(());
    }
    let change = quota::QuotaChange {
        group: &write.resource.group,
        plural: &write.resource.plural,
        namespace: namespace(write),
        old,
        new: object,
        priority_class: None,
    };
    quota::charge(staged, &change).map_err(|text| forbidden(write, object, &text))
}

/// Returns true if quotas and limits apply to this write.
fn is_enforced(write: &ObjectWrite, context: &WriteContext<'_>, old: Option<&Value>) -> bool {
    let made_by_controllers = old.is_none() && (write.is_task() || context.on_behalf_of.is_some())
        || is_rewritten_member(write, context.user);
    write.subresource.is_empty()
        && !context.user.is_in(AGENTS)
        && (!context.user.is_system() || made_by_controllers)
}

/// True if a user's write, or a controller's for a user, may change what a task or the members of a group run.
fn sets_processes(write: &ObjectWrite, context: &WriteContext<'_>, old: Option<&Value>) -> bool {
    let resource = &write.resource;
    resource.group == manifests::kinds::GROUP
        && matches!(resource.kind.as_str(), "Task" | "TaskGroup")
        && is_enforced(write, context, old)
}

/// For a task that is being rewritten, returns it as it was before this transaction, whose first
/// step cleared the fields that the second one sets.
fn before_rewrite(
    staged: &StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    old: Option<&Value>,
) -> Option<Value> {
    old.filter(|_| is_rewritten_member(write, context.user))?;
    let item = staged.view().get(&write.key())?;
    Some(object::decode(&staged.vault().open(item)))
}

fn namespace(write: &ObjectWrite) -> &str {
    write.namespace.as_deref().unwrap_or_default()
}

fn forbidden(write: &ObjectWrite, object: &Value, text: &str) -> StatusError {
    StatusError::forbidden(
        &write.resource.group_resource(),
        metadata::text(object, "name"),
        text,
    )
}

/// Fills the status of definitions, quotas and policies as they are written.
fn fill_status(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &mut Value,
    old: Option<&Value>,
) -> Result<(), StatusError> {
    let resource = &write.resource;
    if resource.special == SpecialKind::Definition && write.subresource.is_empty() {
        naming::resolve_names(staged, context, object, old);
    }
    if resource.group.is_empty() && resource.plural == QUOTAS && write.subresource.is_empty() {
        let mut cache = quota::QuotaUsageCache::default();
        object["status"] = quota::status(staged.view(), object, namespace(write), &mut cache);
    }
    if resource.group == GROUP && resource.plural == POLICIES && write.subresource.is_empty() {
        let generation = object["metadata"]["generation"].clone();
        let checked = match type_checking::warnings(&object["spec"], context.registry) {
            warnings if warnings.is_empty() => json!({}),
            warnings => json!({"expressionWarnings": warnings}),
        };
        object["status"] = json!({"observedGeneration": generation, "typeChecking": checked});
    }
    Ok(())
}
