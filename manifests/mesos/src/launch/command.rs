//! Converts a `CommandInfo`: the program, its user, its environment and its URIs.

use stoa_manifests::kinds::{MesosSecretVariable, Uri};

use super::volumes::DEFAULT_SECRET_KEY;
use super::{SpecDraft, TaskInfoError, non_empty};
use crate::message::{CommandInfo, CommandUri, CommandVariable, FrameworkInfo, TaskInfo};

impl CommandInfo {
    /// Returns the program and its arguments, without `argv[0]`.
    pub(super) fn words(&self) -> Result<Vec<String>, TaskInfoError> {
        if self.shell != Some(false) {
            let line = non_empty(&self.value).ok_or("Shell command must specify 'value'")?;
            return Ok(vec!["/bin/sh".to_owned(), "-c".to_owned(), line]);
        }
        let mut arguments = self.arguments.iter().cloned();
        let program = non_empty(&self.value).or(arguments.next());
        let program = program.ok_or("Non-shell command must specify 'value' or 'arguments'")?;
        Ok([program].into_iter().chain(arguments).collect())
    }

    /// Returns the name of the command's user, which is empty if nobody names one.
    pub(super) fn user_or<'a>(&'a self, framework: &'a FrameworkInfo) -> &'a str {
        if self.user.is_empty() {
            &framework.user
        } else {
            &self.user
        }
    }
}

impl SpecDraft {
    /// Call it after the image has been added.
    pub(super) fn add_command(
        &mut self,
        command: &CommandInfo,
        is_docker: bool,
    ) -> Result<(), TaskInfoError> {
        let is_direct = command.shell == Some(false);
        if is_direct && self.spec.image.is_some() && (is_docker || command.value.is_empty()) {
            // These are arguments of the image's entrypoint.
            let words = non_empty(&command.value).into_iter();
            self.spec.args = words.chain(command.arguments.iter().cloned()).collect();
        } else {
            self.spec.command = command.words()?;
            let name = command.arguments.first();
            let program = self.spec.command.first();
            self.mesos.argv0 = if is_direct && name != program {
                name.cloned()
            } else {
                None
            };
        }
        self.spec.uris = command.uris.iter().map(uri).collect::<Result<_, _>>()?;
        let mut variables = command.environment.variables.iter();
        variables.try_for_each(|variable| self.add_variable(variable))
    }

    /// Mesos runs a Docker container as the image's user. That still holds for a framework of root,
    /// but nobody who names another user gets more privileges than that user has.
    pub(super) fn add_user(
        &mut self,
        command: &CommandInfo,
        framework: &FrameworkInfo,
        is_docker: bool,
    ) {
        if is_docker && command.user.is_empty() && framework.user == "root" {
            return;
        }
        self.mesos.user = non_empty(command.user_or(framework));
        // Admission checks `spec.user`. It gives a command without an image its namespace's user
        // instead, which a `spec.user` would conflict with.
        if self.spec.image.is_some() {
            self.spec.user.clone_from(&self.mesos.user);
        }
    }

    pub(super) fn add_role(&mut self, info: &TaskInfo, framework: &FrameworkInfo) {
        let mut resources = info.resources.as_array().into_iter().flatten();
        let allocated = resources.find_map(|one| one["allocation_info"]["role"].as_str());
        let only = match framework.roles.as_slice() {
            [] => Some(framework.role.as_deref().unwrap_or("*")),
            [role] => Some(role.as_str()),
            [..] => None,
        };
        if let Some(role) = allocated.or(only) {
            let variable = self.spec.env.entry("MESOS_ALLOCATION_ROLE".to_owned());
            variable.or_insert_with(|| role.to_owned());
        }
    }

    /// The last variable of a name wins.
    fn add_variable(&mut self, variable: &CommandVariable) -> Result<(), TaskInfoError> {
        let name = variable.name.clone();
        self.container.secret_env.retain(|own| own.name != name);
        let Some(secret) = &variable.secret else {
            if variable.type_ == "SECRET" {
                return Err(format!(
                    "Environment variable '{name}' of type 'SECRET' must have a secret set"
                ));
            }
            self.spec.env.insert(name, variable.value.clone());
            return Ok(());
        };
        let (secret, key) = self.add_secret(secret, DEFAULT_SECRET_KEY)?;
        let variable = MesosSecretVariable { name, secret, key };
        self.container.secret_env.push(variable);
        Ok(())
    }
}

fn uri(from: &CommandUri) -> Result<Uri, TaskInfoError> {
    Ok(Uri {
        value: non_empty(&from.value).ok_or("a URI of the command has no value")?,
        output: non_empty(&from.output_file),
        executable: from.executable,
        extract: from.extract,
        cache: from.cache,
        digest: None,
    })
}
