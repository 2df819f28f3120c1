//! The variables that describe an array to its script.

use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ObjectFieldSelector};
use stoa_manifests::workload::{IndexSet, JOB_UID_LABEL};

pub(crate) const INDEX: &str = "SLURM_ARRAY_TASK_ID";

/// Returns what every index of an array gets, whose indexes are spaced by `step`.
pub(crate) fn of_array(indexes: &IndexSet, [first, last, step]: [i32; 3]) -> [EnvVar; 5] {
    // The agent derives the job ids from the Job's uid.
    let uid = EnvVar {
        name: "STOA_ARRAY_UID".to_owned(),
        value: None,
        value_from: Some(EnvVarSource {
            field_ref: Some(ObjectFieldSelector {
                api_version: None,
                field_path: format!("metadata.labels['{JOB_UID_LABEL}']"),
            }),
            ..EnvVarSource::default()
        }),
    };
    [
        uid,
        literal("SLURM_ARRAY_TASK_COUNT", &indexes.count()),
        literal("SLURM_ARRAY_TASK_MIN", &first),
        literal("SLURM_ARRAY_TASK_MAX", &last),
        literal("SLURM_ARRAY_TASK_STEP", &step),
    ]
}

pub(crate) fn literal(name: &str, value: &impl ToString) -> EnvVar {
    EnvVar {
        name: name.to_owned(),
        value: Some(value.to_string()),
        value_from: None,
    }
}
