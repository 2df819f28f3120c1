//! Applies a JSON patch, a merge patch or a strategic merge patch to an object.

use json_patch::PatchOperation;
use serde_json::{Map, Value};
use stoa_manifests::value_budget::{FREE_VALUES, VALUES_MAX, ValueBudget};
use stoa_manifests::{codec, value_budget};
use stoa_objects::body::BodyMediaType;
use stoa_objects::object::{DEPTH_MAX, depth};
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::strategic::{self, three_way};

use crate::write::ObjectWrite;

/// Maximum number of operations in a JSON patch, as in Kubernetes.
const OPERATIONS_MAX: usize = 10_000;

/// Maximum number of bytes that a JSON patch may copy or move. Kubernetes has this limit for
/// copies, each of which can double the object.
const COPIED_BYTES_MAX: usize = 3 << 20;

/// Applies the body to any document. Returns warnings.
///
/// # Errors
/// 400, 413, 415, 422.
pub fn apply_to(
    write: &ObjectWrite,
    media: BodyMediaType,
    object: &mut Value,
) -> Result<Vec<String>, StatusError> {
    let patch = &write.input.value;
    match media {
        BodyMediaType::JsonPatch => json_patch(write, patch, object).map(|()| Vec::new()),
        BodyMediaType::MergePatch if patch.is_object() => {
            json_patch::merge(object, patch);
            Ok(Vec::new())
        }
        BodyMediaType::StrategicMerge if patch.is_object() => strategic::merge(
            &write.resource.api_version(),
            &write.resource.kind,
            object,
            patch,
        ),
        BodyMediaType::ThreeWayMerge if patch.is_object() => {
            let resource = &write.resource;
            three_way::apply(&resource.api_version(), &resource.kind, object, patch);
            Ok(Vec::new())
        }
        BodyMediaType::MergePatch
        | BodyMediaType::StrategicMerge
        | BodyMediaType::ThreeWayMerge => {
            Err(StatusError::bad_request("a merge patch must be an object"))
        }
        BodyMediaType::Json
        | BodyMediaType::Yaml
        | BodyMediaType::Apply
        | BodyMediaType::Protobuf => {
            Err(StatusError::unsupported_media(write.resource.patch_types()))
        }
    }
}

pub(super) fn json_patch(
    write: &ObjectWrite,
    patch: &Value,
    object: &mut Value,
) -> Result<(), StatusError> {
    let count = patch.as_array().map_or(0, Vec::len);
    if count > OPERATIONS_MAX {
        let text = format!(
            "The allowed maximum operations in a JSON patch is {OPERATIONS_MAX}, got {count}"
        );
        return Err(StatusError::too_large(text));
    }
    let undecodable =
        |error| StatusError::bad_request(format!("the JSON patch does not decode: {error}"));
    let operations: Option<Vec<Map<String, Value>>> =
        codec::from_value(patch).map_err(undecodable)?;
    let mut budget = COPIED_BYTES_MAX;
    // Copies may double what exists, so that a short patch of a small object stays cheap.
    let present = value_budget::count(object) + value_budget::count(patch);
    let mut copies =
        ValueBudget::new(FREE_VALUES + present.min(VALUES_MAX.saturating_sub(present)));
    for (n, given) in operations.into_iter().flatten().enumerate() {
        let operation: &PatchOperation =
            &codec::from_value(&to_standard(given, object)).map_err(undecodable)?;
        // One at a time, because the cost of a copy depends on the operations before it.
        check_limits(operation, object, &mut budget, &mut copies)?;
        if is_null_test_on_missing_path(operation, object) {
            continue;
        }
        json_patch::patch(object, std::slice::from_ref(operation)).map_err(|mut error| {
            error.operation = n;
            let cause = StatusCause::invalid_because("patch", error);
            let group = &write.resource.group;
            let kind = &write.resource.kind;
            StatusError::invalid(group, kind, &write.name, vec![cause])
        })?;
    }
    Ok(())
}

/// Rewrites what Kubernetes accepts despite RFC 6902: an operation without a value, a negative index, and
/// the replacement of an absent key.
fn to_standard(mut operation: Map<String, Value>, object: &Value) -> Value {
    operation.entry("value").or_insert(Value::Null);
    let mut operation = Value::Object(operation);
    let path = operation["path"].as_str().unwrap_or_default().to_owned();
    let Some((parent, last)) = path.rsplit_once('/') else {
        return operation;
    };
    let from_end = last
        .strip_prefix('-')
        .and_then(|digits| digits.parse().ok());
    match (object.pointer(parent), from_end) {
        (Some(Value::Object(_)), _) if operation["op"] == "replace" => {
            operation["op"] = "add".into()
        }
        (Some(Value::Array(items)), Some(from_end)) => {
            let length = items.len() + usize::from(operation["op"] == "add");
            if let Some(index) = length.checked_sub(from_end) {
                operation["path"] = format!("{parent}/{index}").into();
            }
        }
        _ => {}
    }
    operation
}

/// True for a test for null at a missing path. It succeeds in Kubernetes, unlike in RFC 6902;
/// kube-rs uses it to check that there is no finalizer yet.
fn is_null_test_on_missing_path(operation: &PatchOperation, object: &Value) -> bool {
    let PatchOperation::Test(test) = operation else {
        return false;
    };
    test.value.is_null() && object.pointer(test.path.as_str()).is_none()
}

/// Limits size and depth of the patched object.
fn check_limits(
    operation: &PatchOperation,
    object: &Value,
    budget: &mut usize,
    copies: &mut ValueBudget,
) -> Result<(), StatusError> {
    let carried = |from: &str| object.pointer(from);
    let (path, value, is_carried) = match operation {
        PatchOperation::Add(add) => (&add.path, Some(&add.value), false),
        PatchOperation::Replace(replace) => (&replace.path, Some(&replace.value), false),
        PatchOperation::Copy(copy) => (&copy.path, carried(copy.from.as_str()), true),
        PatchOperation::Move(moved) => (&moved.path, carried(moved.from.as_str()), true),
        PatchOperation::Remove(_) | PatchOperation::Test(_) => return Ok(()),
    };
    // Applying the operation reports the missing path.
    let Some(value) = value else {
        return Ok(());
    };
    if path.as_str().matches('/').count() + depth(value) > DEPTH_MAX {
        let text = format!("the JSON patch nests deeper than {DEPTH_MAX} levels");
        return Err(StatusError::bad_request(text));
    }
    if matches!(operation, PatchOperation::Copy(_)) {
        copies
            .charge(value_budget::count(value))
            .map_err(|error| StatusError::too_many_values("what the JSON patch copies", error))?;
    }
    if is_carried {
        *budget = budget.checked_sub(value.to_string().len()).ok_or_else(|| {
            StatusError::too_large(format!(
                "a JSON patch may copy and move {COPIED_BYTES_MAX} bytes in all"
            ))
        })?;
    }
    Ok(())
}
