//! Namespaces of colleagues, whose commands run as the accounts of their submitters.

use super::{Task, TaskSpec, TaskStatus};

/// The annotation that makes a Namespace one of colleagues.
pub const RUN_AS_ANNOTATION: &str = "stoa.dev/run-as";

/// The only value of that annotation.
pub const RUN_AS_SUBMITTER: &str = "submitter";

/// Reason for a run that has failed because its host has no account for the submitter.
pub const ACCOUNT_MISSING: &str = "AccountMissing";

/// Longer than any name that Linux takes, and short enough for a part of an object's name.
const ACCOUNT_NAME_MAX: usize = 63;

/// Whether a host could have an account for this user. ServiceAccounts and the other built-in users have a
/// colon in their name, except the cluster's administrator, who is not a host's account `admin`.
#[must_use]
pub fn is_account_name(user: &str) -> bool {
    user != "admin"
        && user.len() <= ACCOUNT_NAME_MAX
        && user.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && user
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.@-".contains(c))
}

/// Returns the name of the Framework of one user's work in a pool. A pool's frameworks share it fairly.
#[must_use]
pub fn user_framework(account: &str, pool: &str) -> String {
    let label = account
        .to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let label = Some(label.trim_matches('-')).filter(|label| !label.is_empty());
    format!("user.{}.{pool}", label.unwrap_or("other"))
}

impl Task {
    /// Returns whose work the task is: among colleagues its submitter's, and elsewhere its creator's.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        let creator = || self.status.as_ref()?.created_by.as_deref();
        self.spec.submitter.as_deref().or_else(creator)
    }

    /// Returns the users whose account, variables or files the task has, each after the words that say which.
    /// After an edit, the run may still have the earlier submitter's.
    pub fn private_to(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let process = self.status.as_ref();
        let process = process.and_then(|status| status.process.as_ref());
        let of_run = process.and_then(|process| process.account.as_deref());
        let is_confined = of_run.is_some() || self.spec.namespace_user == Some(true);
        let of_spec = self.spec.submitter.as_deref();
        let of_spec = of_spec.filter(|user| is_confined && is_account_name(user));
        let variables = [
            process.and_then(|process| process.variables_of.as_deref()),
            self.spec.sealed_variables().map(|sealed| &*sealed.user),
        ];

        let accounts = [of_run, of_spec].map(|user| ("runs as the account", user));
        let variables = variables.map(|user| ("has the variables", user));
        let submission = self.spec.submission.as_ref();
        let files = submission.and_then(|submission| submission.files_of.as_deref());
        let users = accounts.into_iter().chain(variables);
        let users = users.chain([("has the files", files)]);
        users.filter_map(|(relation, user)| Some((relation, user.filter(|user| !user.is_empty())?)))
    }
}

impl TaskSpec {
    /// Returns the account as which the task runs, if that is its submitter's. An image or a Mesos executor
    /// would share the run with processes of other users.
    #[must_use]
    pub fn host_account(&self) -> Option<&str> {
        let submitter = self.submitter.as_deref()?;
        let mut containers = self.init_containers.iter().chain(&self.containers);
        let is_alone = self.mesos.is_none()
            && self.image.is_none()
            && containers.all(|container| container.image.is_none());
        (is_alone && self.runs_as_namespace_user() && is_account_name(submitter))
            .then_some(submitter)
    }
}

impl TaskStatus {
    /// Returns the account of the run, if the run could not start because its host lacks that account.
    #[must_use]
    pub fn missing_account(&self) -> Option<&str> {
        if !self.state.is_terminal() || self.reason.as_deref() != Some(ACCOUNT_MISSING) {
            return None;
        }
        self.process.as_ref()?.account.as_deref()
    }
}
