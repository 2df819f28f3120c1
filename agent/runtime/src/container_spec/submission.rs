//! The part of a run's containers that comes from its submitter's shell.

use stoa_manifests::kinds::submission::{Script, SealedVariables, Submission};

use super::{ContainerRole, RunContainer, RunContainers};

impl RunContainers {
    /// Returns the container that gets the submitter's script and variables. A webhook may have added others.
    #[must_use]
    pub fn submitted_container(&self) -> Option<&RunContainer> {
        let main = self
            .containers
            .iter()
            .filter(|container| container.role == ContainerRole::Main);
        main.min_by_key(|container| container.spec.name != "main")
    }

    /// Returns the submission, if it is that of this container.
    #[must_use]
    pub fn submission_of(&self, container: &str) -> Option<&Submission> {
        let submission = self.submission.as_deref()?;
        (self.submitted_container()?.spec.name == container).then_some(submission)
    }

    /// Returns the submitter's variables, without their ciphertext.
    #[must_use]
    pub fn sealed_variables(&self) -> Option<&SealedVariables> {
        self.submission.as_ref()?.variables.as_ref()
    }

    /// Whether the text of the run's script must come from the servers.
    #[must_use]
    pub fn lacks_script_text(&self) -> bool {
        self.is_pilot && self.script().is_some_and(|script| script.text.is_empty())
    }

    /// Returns the run's batch script, if it has one.
    #[must_use]
    pub fn script(&self) -> Option<&Script> {
        self.submission.as_ref()?.script.as_ref()
    }
}
