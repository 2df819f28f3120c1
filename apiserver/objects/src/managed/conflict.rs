//! Server-side apply conflicts, worded as in Kubernetes (`managedfields/internal/conflict.go`).

use stoa_manifests::value_budget::PROBLEMS_MAX;

use super::entry::ManagerEntry;
use super::set::{FieldSet, format_path};
use crate::status::{StatusCause, StatusError};

/// A field that another manager owns and the configuration would change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The owning manager, as error messages name it.
    pub owner: String,
    /// The field's path.
    pub path: String,
    /// The path as a set, for set operations.
    pub path_set: FieldSet,
}

impl Conflict {
    /// Lists each conflict separately, ordered by owner and then by field. After [`PROBLEMS_MAX`], one entry
    /// stands for all conflicts with an owner.
    #[must_use]
    pub fn list(conflicts: &[(&ManagerEntry, FieldSet)]) -> Vec<Self> {
        let mut list = Vec::new();
        for (entry, set) in conflicts {
            let mut is_complete = true;
            set.for_each(&mut |path| {
                if list.len() >= PROBLEMS_MAX {
                    is_complete = false;
                    return;
                }
                let mut path_set = FieldSet::default();
                let steps: Vec<_> = path.iter().map(|step| (*step).clone()).collect();
                path_set.insert(&steps);
                list.push(Self {
                    owner: entry.describe(),
                    path: format!("{:.1024}", format_path(path)),
                    path_set,
                });
            });
            if !is_complete {
                list.push(Self {
                    owner: entry.describe(),
                    path: "(further fields)".to_owned(),
                    path_set: set.clone(),
                });
            }
        }
        list
    }
}

/// Builds the 409 response, with one cause per conflict.
#[must_use]
pub fn to_status_error(conflicts: &[Conflict]) -> StatusError {
    let causes = conflicts.iter().map(|conflict| StatusCause {
        reason: "FieldManagerConflict",
        message: format!("conflict with {}", conflict.owner),
        field: conflict.path.clone(),
    });
    StatusError::conflict_text(message(conflicts)).with_causes(causes.collect())
}

fn message(conflicts: &[Conflict]) -> String {
    if let [only] = conflicts {
        let Conflict { owner, path, .. } = only;
        return format!("Apply failed with 1 conflict: conflict with {owner}: {path}");
    }
    let mut lines: Vec<String> = Vec::new();
    let mut last = "";
    for conflict in conflicts {
        if conflict.owner != last {
            lines.push(format!("conflicts with {}:", conflict.owner));
            last = &conflict.owner;
        }
        lines.push(format!("- {}", conflict.path));
    }
    let count = conflicts.len();
    format!("Apply failed with {count} conflicts: {}", lines.join("\n"))
}
