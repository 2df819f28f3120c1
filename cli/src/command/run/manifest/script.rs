//! Builds the Task of a script, from the flags and the script's `#SBATCH` lines.

use serde_json::{Value, json};

use super::{TaskFlags, docker_size_to_quantity, task_manifest};
use crate::command::job_script::{Allocation, AllocationFlags, JobScript};
use crate::command::run::submission::JobPlace;
use crate::exit::CliResult;
use crate::slurm::export::Export;

/// A script, and the parts of the command line that are not in [`TaskFlags`].
pub(in crate::command::run) struct ScriptSubmission<'a> {
    pub(crate) script: &'a JobScript,
    pub(crate) name: Option<&'a str>,
    pub(crate) arguments: &'a [String],
    pub(crate) has_parents: bool,
    pub(crate) nodes: Option<u32>,
}

impl ScriptSubmission<'_> {
    /// Like [`task_manifest`]. Flags override the `#SBATCH` lines.
    pub(in crate::command::run) fn manifest(&self, given: &TaskFlags) -> CliResult<Value> {
        let lines = &self.script.lines;
        let replacing = AllocationFlags {
            nodes: self.nodes,
            cpus: given.cpus.clone(),
            mem: given.mem.as_deref().map(docker_size_to_quantity),
            gpus: given.gpus.clone().or_else(|| given.gres.clone()),
            time: given.time,
            has_parents: self.has_parents,
        };
        let allocation = Allocation::new(lines, replacing)
            .map_err(|error| error.at(&format!("--script {}", self.script.name)))?;
        let variables = allocation
            .variables
            .into_iter()
            .chain(self.variables(given)?);
        let mut flags = TaskFlags {
            cpus: allocation.flags.cpus,
            mem: allocation.flags.mem,
            gpus: allocation.flags.gpus,
            gres: None,
            time: allocation.flags.time,
            env: variables
                .map(|(name, value)| format!("{name}={value}"))
                .chain(given.env.clone())
                .collect(),
            // The script replaces an image's entrypoint.
            is_command: true,
            ..given.clone()
        };
        if !flags.sandbox {
            flags.workdir = flags
                .workdir
                .or_else(|| lines.text("chdir").map(str::to_owned));
            flags.start_here()?;
        }

        let command = [std::slice::from_ref(&self.script.name), self.arguments].concat();
        let mut task = task_manifest(&flags, self.name, &command)?;
        // Time for a checkpoint, as in an array's Pods and in Slurm.
        task["spec"]["killPolicy"] = json!({"gracePeriod": "30s"});
        task["spec"]["submission"]["script"] = json!(self.script.spec);
        // Unlike Slurm's names, ours are unique.
        if self.name.is_none()
            && let Some(prefix) = lines.text("job-name").and_then(name_prefix)
        {
            task["metadata"]["generateName"] = json!(prefix);
        }
        Ok(task)
    }

    /// Returns the variables that describe the submission.
    fn variables(&self, flags: &TaskFlags) -> CliResult<Vec<(&'static str, String)>> {
        let lines = &self.script.lines;
        let host = rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned();
        let mut all = vec![("SLURM_SUBMIT_HOST", host)];
        // Scripts name files after the job, so its own line outranks the task's name.
        all.extend(
            lines
                .text("job-name")
                .or(self.name)
                .map(|name| ("SLURM_JOB_NAME", name.to_owned())),
        );
        let mode = lines.text("open-mode").and_then(|mode| mode.get(..1));
        all.extend(mode.map(|letter| ("SLURM_OPEN_MODE", letter.to_lowercase())));
        if flags.image.is_none() && !flags.sandbox {
            all.push(("SLURM_SUBMIT_DIR", super::absolute_dir(".")?));
        }

        let list = lines.text("export").filter(|_| flags.export.is_none());
        all.extend(
            list.filter(|list| !list.eq_ignore_ascii_case("ALL"))
                .map(|list| ("SLURM_EXPORT_ENV", list.to_owned())),
        );
        // Slurm then gives the variables of a login. Results in `~` must not end up in the sandbox.
        let export = self.export(flags);
        if !export.has_all
            && !export.names("HOME")
            && flags.place(true) == JobPlace::SharedDirectory
        {
            all.extend(std::env::var("HOME").ok().map(|home| ("HOME", home)));
        }
        Ok(all)
    }

    /// Returns which of this process's variables the script gets.
    pub(in crate::command::run) fn export(&self, flags: &TaskFlags) -> Export {
        let of_line = self.script.lines.text("export").map(Export::parse);
        flags.export.clone().or(of_line).unwrap_or(Export::ALL)
    }
}

/// Returns the start of a valid name, which is short enough for an array's hostnames.
fn name_prefix(text: &str) -> Option<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric());
    let name = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    (!name.is_empty()).then(|| format!("{:.40}-", name.to_lowercase()))
}
