//! Warnings about amounts of bytes that are valid but probably mistakes, such as `memory: 512m`,
//! which is half a byte. That about fractions is Kubernetes' (`pkg/api/pod/warnings.go`).

use serde_json::Value;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::resources::{DISK, MEM, Milli, canonical};
use stoa_manifests::storage::STORAGE;
use stoa_objects::status::StatusError;

use crate::plugins::AdmissionAttributes;

/// The fields that hold amounts by resource name, in Pods, claims, volumes and limit ranges.
const LISTS: [&str; 8] = [
    "requests",
    "limits",
    "overhead",
    "capacity",
    "default",
    "defaultRequest",
    "min",
    "max",
];

const SIZE_LIMIT: &str = ".emptyDir.sizeLimit";

/// No program or file system fits in less.
const PLAUSIBLE_BYTES_MIN: u64 = 1 << 20;

/// An amount that is a fraction, or implausibly small.
#[derive(Debug)]
struct SuspiciousAmount<'a> {
    /// Starts with a dot.
    path: String,
    text: &'a str,
    amount: Milli,
}

/// Warns about the amounts of a new or changed object.
pub(crate) fn warn(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    // A PodTemplate has no spec.
    let field = match request.object.get("template") {
        Some(_) => "template",
        None => "spec",
    };
    let value = &request.object[field];
    if request.context.user.is_system() || request.old.is_some_and(|old| old[field] == *value) {
        return Ok(());
    }
    let found = find(value);
    let fractions = found
        .iter()
        .filter(|finding| finding.amount.get() % 1_000 != 0);
    request.warnings.extend(fractions.map(|finding| {
        let SuspiciousAmount { path, text, .. } = finding;
        format!("{field}{path}: fractional byte value {text:?} is invalid, must be an integer")
    }));
    // `stoa_manifests::validate::warnings` covers the resource lists of tasks.
    let is_task = request.write.resource.group == GROUP;
    let small = found.iter().find(|finding| {
        finding.amount.ceil() < PLAUSIBLE_BYTES_MIN
            && (!is_task || finding.path.ends_with(SIZE_LIMIT))
    });
    request.warnings.extend(small.map(|finding| {
        let SuspiciousAmount { path, amount, .. } = finding;
        format!(
            "{field}{path}: this is {amount} bytes; the suffix for megabytes is Mi, and m means thousandths"
        )
    }));
    Ok(())
}

/// Builds paths on the way back, so that an object without such amounts costs no allocation.
fn find(value: &Value) -> Vec<SuspiciousAmount<'_>> {
    let mut found = Vec::new();
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(
            find(item)
                .into_iter()
                .map(|finding| finding.below(&format!("[{index}]"))),
        );
    }
    for (field, inner) in value.as_object().into_iter().flatten() {
        if field == "emptyDir" {
            found.extend(suspicious(&inner["sizeLimit"]).map(|finding| finding.below(SIZE_LIMIT)));
        } else if let Some(list) = inner.as_object()
            && LISTS.contains(&field.as_str())
        {
            let in_bytes = list.iter();
            let in_bytes =
                in_bytes.filter(|(name, _)| matches!(canonical(name), MEM | DISK | STORAGE));
            found.extend(in_bytes.filter_map(|(name, amount)| {
                Some(suspicious(amount)?.below(&format!(".{field}[{name}]")))
            }));
        } else {
            found.extend(
                find(inner)
                    .into_iter()
                    .map(|finding| finding.below(&format!(".{field}"))),
            );
        }
    }
    found
}

fn suspicious(value: &Value) -> Option<SuspiciousAmount<'_>> {
    let text = value.as_str()?;
    let amount: Milli = text.parse().ok()?;
    let is_small = (1..PLAUSIBLE_BYTES_MIN).contains(&amount.ceil());
    (is_small || amount.get() % 1_000 != 0).then(|| SuspiciousAmount {
        path: String::new(),
        text,
        amount,
    })
}

impl SuspiciousAmount<'_> {
    fn below(mut self, parent: &str) -> Self {
        self.path.insert_str(0, parent);
        self
    }
}
