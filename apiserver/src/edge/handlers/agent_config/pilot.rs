//! Finds what a pilot leaves to its array: the text of the script, and the ciphertext of the variables.

use k8s_openapi::api::batch::v1::Job;
use stoa_manifests::kinds::PilotSpec;
use stoa_manifests::kinds::submission::{SealedVariables, Submission};

/// Returns the submission with both parts, or `None` if `job` only has the name of the pilot's array.
pub(super) fn complete_submission(pilot: &PilotSpec, job: &Job) -> Option<Submission> {
    if job.metadata.uid.as_ref() != Some(&pilot.job_uid) {
        return None;
    }
    let mut submission = Submission::of_job(job)?;

    // Anybody may change the annotation, but only the ciphertext with the template's user and id opens.
    if let Some(variables) = &mut submission.variables {
        let annotations = job.metadata.annotations.as_ref();
        let data = annotations.and_then(|all| all.get(SealedVariables::ANNOTATION));
        variables.data = data.cloned().unwrap_or_default();
    }
    Some(submission)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn array(uid: &str) -> Job {
        let submission = json!({"variables": {"user": "ann"}, "script": {"text": "date"}});
        let annotations = json!({Submission::ANNOTATION: submission.to_string()});
        let job = json!({
            "metadata": {"uid": uid, "annotations": {SealedVariables::ANNOTATION: "sealed"}},
            "spec": {"template": {"metadata": {"annotations": annotations}}},
        });
        serde_json::from_value(job).unwrap()
    }

    #[test]
    fn a_pilot_gets_only_the_submission_of_its_own_array() {
        let pilot = PilotSpec {
            job_uid: "u".to_owned(),
            ..PilotSpec::default()
        };
        let found = complete_submission(&pilot, &array("u")).unwrap();
        assert_eq!(found.script.unwrap().text, "date");
        assert_eq!(found.variables.unwrap().data, "sealed");
        assert_eq!(complete_submission(&pilot, &array("v")), None);
    }
}
