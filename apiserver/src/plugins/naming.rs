//! Prevents two definitions of a group from having the same names, even if they are written at the
//! same time. A definition that waits for a name gets it when it is free.

use jiff::Timestamp;
use objects::registry::ResourceRegistry;
use objects::registry::builtin::{CRD_GROUP, CRD_PLURAL};
use objects::user::User;
use objects::{keys, metadata, object};
use serde_json::{Value, json};
use store::{KvItem, StoreView};

use crate::kinds::definition;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// Claims a definition's names and sets whether they are accepted.
pub(crate) fn resolve_names(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    object: &mut Value,
    old: Option<&Value>,
) {
    if !context.user.is_system() {
        claim(staged, object);
    }
    definition::accept_names(object, old, context.registry);
}

/// Records a definition's names in an object that all definitions of the group share. If two are
/// written at the same time, one of them conflicts, is planned again, and then sees the other. An
/// unchanged claim writes nothing.
pub(crate) fn claim(staged: &mut StagedTxn, definition: &Value) {
    let spec = &definition["spec"];
    let group = spec["group"].as_str().unwrap_or_default();
    let key = keys::name_claims(group);
    let before = staged.read(&key);
    let before = before.as_deref().filter(|before| before.is_object());
    let mut claims = before.cloned().unwrap_or_else(|| {
        json!({"kind": "Names", "apiVersion": "internal", "metadata": {"name": group}, "claims": {}})
    });
    let plural = spec["names"]["plural"].as_str().unwrap_or_default();
    let names = &spec["names"];
    claims["claims"][plural] = json!([
        names["singular"],
        names["shortNames"],
        names["kind"],
        names["listKind"]
    ]);
    if before != Some(&claims) {
        staged.put(&key, claims);
    }
}

/// A definition whose names have become free, with its new conditions.
#[must_use]
pub(crate) fn next_unblocked(
    view: &StoreView,
    registry: &ResourceRegistry,
    now: Timestamp,
) -> Option<(KvItem, Value)> {
    let prefix = keys::resource_prefix(CRD_GROUP, CRD_PLURAL);
    view.prefix(&prefix).find_map(|item| {
        let old = object::decode(&item);
        let waits = !accepted(&old)? && !metadata::is_deleting(&old);
        let mut new = Some(old.clone()).filter(|_| waits)?;
        definition::complete(&mut new, &User::controllers()).ok()?;
        definition::accept_names(&mut new, Some(&old), registry);
        definition::set_transition_time(&mut new, &metadata::format_time(now));
        accepted(&new)?.then_some((item, new))
    })
}

fn accepted(definition: &Value) -> Option<bool> {
    let conditions = definition.pointer("/status/conditions")?.as_array()?;
    let names = conditions
        .iter()
        .find(|one| one["type"] == "NamesAccepted")?;
    Some(names["status"] == "True")
}
