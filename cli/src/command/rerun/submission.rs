//! What `stoa rerun` changes in a stored submission: the script, the sent files, and the submitter's variables and umask.

use serde_json::Value;
use stoa_manifests::kinds::submission::{SealedVariables, Submission};

use crate::cluster::ClusterConnection;
use crate::command::job_script::{JobScript, SbatchLines};
use crate::command::run::Colleague;
use crate::command::run::submission::{JobPlace, local_umask, local_variables, seal};
use crate::exit::CliResult;
use crate::slurm::export::Export;

#[derive(Debug, Default)]
pub(super) struct SubmissionChanges<'a> {
    pub(super) script: Option<&'a JobScript>,
    /// The name of the Upload that replaces the sent files.
    pub(super) files: Option<&'a str>,
    /// The `#SBATCH` options that the rerun's own flags replace.
    pub(super) replaced_options: Vec<&'static str>,
    /// The variables that replace the stored ones, which may be none. This process's umask comes with them.
    pub(super) variables: Option<Option<SealedVariables>>,
}

impl SubmissionChanges<'_> {
    pub(super) fn apply(&self, stored: &mut Option<Box<Submission>>) -> Result<(), String> {
        if let Some(variables) = &self.variables {
            let stored = stored.get_or_insert_default();
            stored.variables.clone_from(variables);
            stored.umask = Some(local_umask());
        }
        if let Some(files) = self.files {
            // Other work starts in a directory that its command relies on.
            let stored = stored.as_mut().filter(|stored| stored.files.is_some());
            let stored = stored.ok_or(
                "it has no sent files to replace; delete it, and submit it again with --send",
            )?;
            stored.files = Some(files.to_owned());
        }
        let Some(new) = self.script else {
            return Ok(());
        };
        let script = stored
            .as_mut()
            .and_then(|submission| submission.script.as_mut());
        let script = script
            .ok_or("it has no script to replace; delete it, and submit it again with --script")?;

        // The task keeps its shape, so the new script would not get what it asks for.
        let mut before = SbatchLines::parse(&script.text).unwrap_or_default();
        let mut after = new.lines.clone();
        before.remove(&self.replaced_options);
        after.remove(&self.replaced_options);
        if let Some(option) = after.task_difference(&before) {
            return Err(format!(
                "the script changes #SBATCH --{option}; a rerun has the flags --time, --cpus, --mem and --export, and \
                 anything else needs a new submission"
            ));
        }
        *script = new.spec.clone();
        Ok(())
    }
}

/// Encrypts this process's variables for a rerun of the object.
pub(super) async fn seal_variables(
    cluster: &ClusterConnection,
    export: &Export,
    object: &Value,
) -> CliResult<Option<SealedVariables>> {
    let is_process_job = object
        .pointer("/spec/template/spec/runtimeClassName")
        .is_some_and(|class| class == "process");
    let has_image = !is_process_job
        && ["/spec/image", "/spec/template", "/spec/tasks/0/spec/image"]
            .iter()
            .any(|path| object.pointer(path).is_some());
    let place = if has_image {
        JobPlace::Image
    } else if Colleague::find(cluster).await?.is_some() {
        JobPlace::Account
    } else {
        JobPlace::SharedDirectory
    };
    let variables = local_variables(export, place)?;
    if variables.is_empty() {
        return Ok(None);
    }
    seal(cluster, variables).await.map(Some)
}
