//! CustomResourceDefinition: defaults, structural validation, and the status conditions that make
//! it served.

use std::collections::BTreeSet;

use objects::metadata;
use objects::registry::{ResourceOrigin, ResourceRegistry, definition};
use objects::status::{GroupResource, StatusCause, StatusError};
use objects::user::User;
use serde_json::{Value, json};

/// Finalizer that keeps a definition while objects of its kind exist.
pub(crate) const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// Fills in names, conversion and status. The kind is served as soon as this write is committed.
///
/// # Errors
/// 403 if anyone but a server writes one of Stoa's own definitions.
pub(crate) fn complete(object: &mut Value, user: &User) -> Result<(), StatusError> {
    if object["spec"]["group"] == manifests::kinds::GROUP && !user.is_system() {
        let gr = GroupResource::new("apiextensions.k8s.io", "customresourcedefinitions");
        let name = metadata::text(object, "name");
        return Err(StatusError::forbidden(
            &gr,
            name,
            "the kinds of stoa.dev belong to the server",
        ));
    }
    default_names(object);
    if object["spec"].get("conversion").is_none_or(Value::is_null) && object["spec"].is_object() {
        object["spec"]["conversion"] = json!({"strategy": "None"});
    }
    objects::webhook::default_port(object.pointer_mut("/spec/conversion/webhook/clientConfig"));
    if object["spec"].is_object() {
        let since = transition_time(object);
        object["status"] = status(object, &since);
    }
    Ok(())
}

/// The steps of a deletion, as the `Terminating` condition reports them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DefinitionDeletionStep {
    /// The definition is marked for deletion. No new objects of its kind can be created.
    Pending,
    /// Its objects are being deleted.
    InProgress,
    /// Its objects are gone. Only other finalizers keep the definition.
    Completed,
}

impl DefinitionDeletionStep {
    fn reason_and_message(self) -> (&'static str, &'static str) {
        match self {
            Self::Pending => (
                "InstanceDeletionPending",
                "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
            ),
            Self::InProgress => (
                "InstanceDeletionInProgress",
                "CustomResource deletion is in progress",
            ),
            Self::Completed => ("InstanceDeletionCompleted", "removed all instances"),
        }
    }
}

/// Returns true if the deletion of a definition is at this step.
#[must_use]
pub(crate) fn is_at(object: &Value, step: DefinitionDeletionStep) -> bool {
    let conditions = object
        .pointer("/status/conditions")
        .and_then(Value::as_array);
    let mut conditions = conditions.into_iter().flatten();
    let reason = step.reason_and_message().0;
    conditions.any(|one| one["type"] == "Terminating" && one["reason"] == reason)
}

/// Sets the `Terminating` condition to this step.
pub(crate) fn set_step(object: &mut Value, step: DefinitionDeletionStep) {
    let since = metadata::text(object, "deletionTimestamp")
        .to_owned()
        .into();
    let terminating = condition(
        "Terminating",
        step != DefinitionDeletionStep::Completed,
        step.reason_and_message(),
        &since,
    );
    let conditions = object
        .pointer_mut("/status/conditions")
        .and_then(Value::as_array_mut);
    if let Some(conditions) = conditions {
        conditions.retain(|one| one["type"] != "Terminating");
        conditions.push(terminating);
    }
}

/// Restores the cleanup finalizer if a user's update drops it. Without it the definition could
/// disappear while its objects exist, leaving them unreachable.
pub(crate) fn keep_cleanup(old: &Value, new: &mut Value) {
    let holds = |object: &Value| {
        metadata::finalizers(object)
            .iter()
            .any(|f| f == CLEANUP_FINALIZER)
    };
    if holds(old) && !holds(new) {
        let mut finalizers = metadata::finalizers(new);
        finalizers.push(CLEANUP_FINALIZER.to_owned());
        metadata::set_finalizers(new, &finalizers);
    }
}

fn default_names(object: &mut Value) {
    let Some(names) = object
        .pointer_mut("/spec/names")
        .filter(|names| names.is_object())
    else {
        return;
    };
    let kind = names["kind"].as_str().unwrap_or_default().to_owned();
    if names
        .get("singular")
        .and_then(Value::as_str)
        .unwrap_or_default()
        .is_empty()
    {
        names["singular"] = kind.to_lowercase().into();
    }
    if names
        .get("listKind")
        .and_then(Value::as_str)
        .unwrap_or_default()
        .is_empty()
    {
        names["listKind"] = format!("{kind}List").into();
    }
}

fn transition_time(object: &Value) -> Value {
    let present = object.pointer("/status/conditions/0/lastTransitionTime");
    present
        .unwrap_or(&object["metadata"]["creationTimestamp"])
        .clone()
}

fn condition(kind: &str, holds: bool, (reason, message): (&str, &str), since: &Value) -> Value {
    let status = if holds { "True" } else { "False" };
    json!({"type": kind, "status": status, "reason": reason, "message": message,
           "lastTransitionTime": since})
}

fn status(object: &Value, since: &Value) -> Value {
    let accepted = (
        "InitialNamesAccepted",
        "the initial names have been accepted",
    );
    let mut conditions = vec![
        condition(
            "NamesAccepted",
            true,
            ("NoConflicts", "no conflicts found"),
            since,
        ),
        condition("Established", true, accepted, since),
    ];
    let before = object
        .pointer("/status/conditions")
        .and_then(Value::as_array);
    let terminating = before
        .into_iter()
        .flatten()
        .filter(|one| one["type"] == "Terminating");
    conditions.extend(terminating.cloned());
    let versions = object.pointer("/spec/versions").and_then(Value::as_array);
    let storage = versions
        .into_iter()
        .flatten()
        .filter(|v| v["storage"] == true);
    let mut stored: Vec<Value> = object
        .pointer("/status/storedVersions")
        .and_then(Value::as_array)
        .cloned()
        .unwrap_or_default();
    for version in storage {
        if !stored.contains(&version["name"]) {
            stored.push(version["name"].clone());
        }
    }
    json!({"conditions": conditions, "acceptedNames": object["spec"]["names"], "storedVersions": stored})
}

/// Sets the `NamesAccepted` and `Established` conditions. A definition whose names are taken by
/// others in its group is stored but not served (`controller/status/naming_controller.go`). If it
/// was served before, it keeps its old names.
pub(crate) fn accept_names(object: &mut Value, old: Option<&Value>, registry: &ResourceRegistry) {
    let before = old.and_then(|old| old.pointer("/status/acceptedNames"));
    let Some((reason, message)) = conflict(object, before, registry) else {
        return;
    };
    let since = transition_time(object);
    let established = |one: &&Value| one["type"] == "Established";
    let was = old.and_then(|old| {
        old.pointer("/status/conditions")?
            .as_array()?
            .iter()
            .find(established)
    });
    let established = was.cloned().unwrap_or_else(|| {
        condition(
            "Established",
            false,
            ("NotAccepted", "not all names are accepted"),
            &since,
        )
    });
    let refused = condition("NamesAccepted", false, (reason, &message), &since);
    let mut conditions = vec![refused, established];
    let own = object
        .pointer("/status/conditions")
        .and_then(Value::as_array);
    conditions.extend(own.into_iter().flatten().skip(2).cloned());
    object["status"]["conditions"] = conditions.into();
    object["status"]["acceptedNames"] = before
        .cloned()
        .unwrap_or_else(|| json!({"plural": "", "kind": ""}));
}

/// Sets the transition time of the `NamesAccepted` and `Established` conditions.
pub(crate) fn set_transition_time(object: &mut Value, now: &str) {
    let conditions = object.pointer_mut("/status/conditions");
    let conditions = conditions.and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().take(2) {
        condition["lastTransitionTime"] = now.into();
    }
}

/// Reads a string or a list of strings.
fn strings(value: &Value) -> Vec<String> {
    let list = value.as_array();
    let list = list.map_or(std::slice::from_ref(value), Vec::as_slice);
    let words = list.iter().filter_map(Value::as_str);
    words.map(String::from).collect()
}

/// Returns the reason and message for a name conflict. As in Kubernetes, the last conflicting field
/// wins.
fn conflict(
    object: &Value,
    before: Option<&Value>,
    registry: &ResourceRegistry,
) -> Option<(&'static str, String)> {
    let spec = &object["spec"];
    let word = |names: &Value, name: &str| names[name].as_str().unwrap_or_default().to_owned();
    let (group, plural) = (word(spec, "group"), word(&spec["names"], "plural"));
    let others = registry.iter().filter(|d| {
        d.group == group && !(d.plural == plural && d.origin == ResourceOrigin::Definition)
    });
    let (mut resources, mut kinds) = (BTreeSet::new(), BTreeSet::new());
    for other in others {
        resources.extend([other.plural.clone(), other.singular.clone()]);
        resources.extend(other.short_names.iter().cloned());
        kinds.extend([other.kind.clone(), other.list_kind.clone()]);
    }
    let mut found = None;
    for (name, reason, taken) in [
        ("plural", "PluralConflict", &resources),
        ("singular", "SingularConflict", &resources),
        ("shortNames", "ShortNamesConflict", &resources),
        ("kind", "KindConflict", &kinds),
        ("listKind", "ListKindConflict", &kinds),
    ] {
        let had: Vec<String> = before.map_or(Vec::new(), |before| strings(&before[name]));
        let wanted = strings(&spec["names"][name]);
        let clashes = wanted
            .iter()
            .filter(|wanted| taken.contains(*wanted) && !had.contains(wanted));
        let clashes: Vec<String> = clashes
            .map(|one| format!("{one:?} is already in use"))
            .collect();
        match clashes.as_slice() {
            [] => {}
            [one] => found = Some((reason, one.clone())),
            all => found = Some((reason, format!("[{}]", all.join(", ")))),
        }
    }
    found
}

/// Returns all validation errors of a definition.
#[must_use]
pub(crate) fn check(object: &Value, old: Option<&Value>) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let spec = &object["spec"];
    let word = |path: &str| {
        spec.pointer(path)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    let expected = format!("{}.{}", word("/names/plural"), word("/group"));
    let name = metadata::text(object, "name");
    if name != expected {
        let text = "must be spec.names.plural+\".\"+spec.group";
        causes.push(StatusCause::invalid("metadata.name", &name.into(), text));
    }
    let mut wrong = definition::check_spec(spec);
    if let Some(old) = old.filter(|_| !wrong.is_empty()) {
        // Ratcheting: an error that a release before ba1b961 accepted, such as a bad pattern, does
        // not block other changes.
        let known = definition::check_spec(&old["spec"]);
        wrong.retain(|cause| !known.contains(cause));
    }
    causes.extend(wrong);
    if let Some(old) = old {
        causes.extend(check_immutable(spec, old));
    }
    causes.extend(check_stored_versions(object));
    causes
}

/// Checks that all versions in which objects may be stored remain in the definition.
fn check_stored_versions(object: &Value) -> Vec<StatusCause> {
    let list = |path: &str| {
        let list = object.pointer(path).and_then(Value::as_array);
        list.map_or(&[][..], Vec::as_slice)
    };
    let versions = list("/spec/versions");
    let stored = list("/status/storedVersions").iter().enumerate();
    let gone = stored.filter(|(_, name)| !versions.iter().any(|own| own["name"] == **name));
    gone.map(|(n, name)| {
        let word = name.as_str().unwrap_or_default();
        let text = format!(
            "missing from spec.versions; {word} was previously a storage version, and must remain \
             in spec.versions until a storage migration ensures no data remains persisted in \
             {word} and removes {word} from status.storedVersions"
        );
        StatusCause::invalid(format!("status.storedVersions[{n}]"), name, &text)
    })
    .collect()
}

/// Checks the fields that cannot change: group and plural always, scope and kind once objects can
/// exist.
fn check_immutable(spec: &Value, old: &Value) -> Vec<StatusCause> {
    let conditions = old.pointer("/status/conditions").and_then(Value::as_array);
    let mut conditions = conditions.into_iter().flatten();
    let established = conditions.any(|one| one["type"] == "Established" && one["status"] == "True");
    let fields = ["scope", "names/kind", "group", "names/plural"];
    let fields = if established {
        &fields[..]
    } else {
        &fields[2..]
    };
    let changed = fields.iter().filter(|field| {
        let path = format!("/{field}");
        spec.pointer(&path) != old["spec"].pointer(&path)
    });
    changed
        .map(|field| {
            let value = spec.pointer(&format!("/{field}")).unwrap_or(&Value::Null);
            StatusCause::invalid(
                format!("spec.{}", field.replace('/', ".")),
                value,
                "field is immutable",
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the definition with the server's defaults.
    fn completed(definition: &Value) -> Value {
        let mut definition = definition.clone();
        complete(&mut definition, &User::controllers()).unwrap();
        definition
    }

    #[test]
    fn previously_accepted_errors_are_ratcheted() {
        let written = manifests::kinds::definitions();
        let mut old = completed(&serde_json::to_value(&written[0]).unwrap());
        old["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"] =
            json!({"type": "object", "properties": {"a": {"type": "string", "pattern": "(?=a)"}}});
        assert!(!check(&old, None).is_empty());
        assert_eq!(check(&old, Some(&old)), []);
    }

    #[test]
    fn our_own_definitions_pass() {
        for written in manifests::kinds::definitions() {
            let value = serde_json::to_value(&written).unwrap();
            assert_eq!(
                definition::check_spec(&completed(&value)["spec"]),
                [],
                "{}",
                value["metadata"]["name"]
            );
            let found = definition::descriptors(&value, None);
            assert_eq!(found.len(), 1);
            let kind = &found[0].kind;
            let without = ["Revocation", "PodNetwork", "PodBlock", "PeerSet"];
            let has_status = without.iter().all(|name| kind != *name);
            assert_eq!(found[0].subresources.status, has_status, "{kind}");
        }
    }
}
