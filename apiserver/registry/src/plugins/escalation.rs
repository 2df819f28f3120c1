//! Prevents privilege escalation: a user may not grant permissions that they do not have. Checked
//! on every write of a role or binding. Rules follow `pkg/registry/rbac/*/policybased` of
//! Kubernetes.

use std::sync::Arc;

use serde_json::Value;
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::user::RequestAttributes;
use stoa_objects::{keys, partial};

use crate::authorize::is_superuser;
use crate::kinds::rbac::BindingFields;
use crate::plugins::AdmissionAttributes;
use crate::rbac::cover::{self, CoverageError};
use crate::rbac::parse::aggregation_selectors;
use crate::rbac::rule::quoted;
use crate::rbac::{GROUP, PolicyRule};
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

/// Maximum number of missing permissions listed in an error.
const LINES_MAX: usize = 100;

/// Checks a role or binding against the one before the write.
///
/// # Errors
/// 403 with the missing permissions, 404 if the role of a binding does not exist.
pub(crate) fn check(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let write = request.write;
    let context = request.context;
    let new = &*request.object;
    let old = request.old;
    if is_superuser(context.user) || old.is_some_and(|old| same_permissions(old, new)) {
        return Ok(());
    }
    match write.resource.kind.as_str() {
        "Role" | "ClusterRole" => check_role(write, old, new, context),
        _ => check_binding(request.staged, write, new, context),
    }
}

/// True if only metadata other than labels differs. Labels matter because aggregated roles select
/// by them.
fn same_permissions(old: &Value, new: &Value) -> bool {
    let same = |field: &str| old.get(field) == new.get(field);
    let labels = |object: &Value| object.pointer("/metadata/labels").cloned();
    ["rules", "aggregationRule", "roleRef", "subjects"]
        .into_iter()
        .all(same)
        && labels(old) == labels(new)
}

fn check_role(
    write: &ObjectWrite,
    old: Option<&Value>,
    new: &Value,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    if may(
        write,
        context,
        "escalate",
        &write.resource.plural,
        &write.name,
    ) {
        return Ok(());
    }
    let refuse = |text: &str| write.resource.forbidden(new, text);
    check_covered(write, &PolicyRule::from_role(new), context).map_err(|text| refuse(&text))?;
    let is_aggregated = |role: &Value| !aggregation_selectors(role).is_empty();
    if is_aggregated(new) || old.is_some_and(is_aggregated) {
        const TEXT: &str = "must have cluster-admin privileges to use the aggregationRule";
        let everything = [PolicyRule::all_resources(), PolicyRule::all_paths()];
        check_covered(write, &everything, context).map_err(|_missing| refuse(TEXT))?;
    }
    Ok(())
}

fn check_binding(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    new: &Value,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    let BindingFields { role_ref, .. } = partial::read(new);
    let name = &role_ref.name;
    let plural = match &*role_ref.kind {
        "Role" => "roles",
        _ => "clusterroles",
    };
    if may(write, context, "bind", plural, name) {
        return Ok(());
    }
    let rules = rules_of(staged, write, plural, name, context)?;
    check_covered(write, &rules, context).map_err(|text| write.resource.forbidden(new, &text))
}

/// Returns the rules that a role grants. They are read through the staged transaction, because it
/// may have just written the role, and because the read guards the commit.
fn rules_of(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    plural: &str,
    name: &str,
    context: &WriteContext<'_>,
) -> Result<Vec<PolicyRule>, StatusError> {
    let namespace = if plural == "roles" {
        write.namespace.as_deref()
    } else {
        None
    };
    let key = keys::object(GROUP, plural, namespace, name);
    let role: Option<Arc<Value>> = staged.read(&key);
    let role =
        role.ok_or_else(|| StatusError::not_found(&GroupResource::new(GROUP, plural), name))?;
    if !aggregation_selectors(&role).is_empty()
        && let Some(rules) = context.authorizer.cluster_role(name)
    {
        return Ok(rules.to_vec());
    }
    Ok(PolicyRule::from_role(&role))
}

fn may(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    verb: &str,
    plural: &str,
    name: &str,
) -> bool {
    let attrs = RequestAttributes {
        verb: verb.to_owned(),
        group: GROUP.to_owned(),
        version: "*".to_owned(),
        resource: plural.to_owned(),
        namespace: write.namespace.clone().unwrap_or_default(),
        name: name.to_owned(),
        ..RequestAttributes::default()
    };
    context
        .authorizer
        .allow_reason(context.user, &attrs)
        .is_some()
}

fn check_covered(
    write: &ObjectWrite,
    wanted: &[PolicyRule],
    context: &WriteContext<'_>,
) -> Result<(), String> {
    let namespace = write.namespace.as_deref().unwrap_or_default();
    let held = context.authorizer.rules(context.user, namespace);
    let held: Vec<&PolicyRule> = held.iter().flat_map(|rules| rules.iter()).collect();
    cover::check(&held, wanted).map_err(|gap| describe(&gap, context))
}

fn describe(gap: &CoverageError, context: &WriteContext<'_>) -> String {
    let user = context.user;
    let lines = match gap {
        CoverageError::TooMany => "more than can be listed".to_owned(),
        CoverageError::Missing(missing) => {
            let mut lines: Vec<String> = missing.iter().map(PolicyRule::to_string).collect();
            lines.sort();
            let more = lines.len().saturating_sub(LINES_MAX);
            lines.truncate(LINES_MAX);
            if more > 0 {
                lines.push(format!("and {more} more"));
            }
            lines.join("\n")
        }
    };
    format!(
        "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n{lines}",
        user.name,
        quoted(&user.groups)
    )
}
