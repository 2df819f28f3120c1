//! The plan of a pilot has a placeholder wherever the index or its item belongs. The supervisor
//! completes it for each run.

use std::collections::BTreeMap;

use stoa_manifests::kinds::submission::Script;

use super::command::ARGS_BYTES_MAX;
use super::{PlanContext, script};
use crate::container_spec::ProcessPlan;
use crate::pilot::IndexRunId;

/// The variables that hold the index.
pub const INDEX_VARIABLES: [&str; 2] = ["JOB_COMPLETION_INDEX", "SLURM_ARRAY_TASK_ID"];

/// Their value in a pilot's plan. No real variable or argument can contain a zero byte.
pub const INDEX_PLACEHOLDER: &str = "\0index;";

/// The item in a pilot's plan.
const ITEM_PLACEHOLDER: &str = "\0item;";

/// The variable that holds the item.
const ITEM_VARIABLE: &str = "STOA_ITEM";

impl PlanContext<'_> {
    fn has_items(&self) -> bool {
        let submission = self.pod.submission_of(&self.container.spec.name);
        self.pod.is_pilot && submission.is_some_and(|submission| submission.items.is_some())
    }

    /// Marks the places of the item in a word of the command. This precedes the expansion of
    /// variables, so `{}` in a variable's value stays text.
    pub(super) fn mark_items(&self, word: &str) -> String {
        if self.has_items() {
            word.replace("{}", ITEM_PLACEHOLDER)
        } else {
            word.to_owned()
        }
    }

    pub(super) fn add_item_variable(&self, env: &mut BTreeMap<String, String>) {
        if self.has_items() {
            env.insert(ITEM_VARIABLE.to_owned(), ITEM_PLACEHOLDER.to_owned());
        }
    }

    /// Adds a pilot's index variables, unless the container declares them itself.
    pub(super) fn add_index_variables(&self, env: &mut BTreeMap<String, String>) {
        if !self.pod.is_pilot {
            return;
        }
        for name in INDEX_VARIABLES {
            let mut declared = self.container.spec.env.iter().flatten();
            if declared.all(|variable| variable.name != name) {
                env.insert(name.to_owned(), INDEX_PLACEHOLDER.to_owned());
            }
        }
    }
}

impl ProcessPlan {
    /// Whether the command with this item may be short enough for the kernel. If not, building it
    /// could exhaust the supervisor's memory.
    pub(crate) fn can_take(&self, item: &str) -> bool {
        let words = self.command.iter();
        let places: usize = words
            .map(|word| word.matches(ITEM_PLACEHOLDER).count())
            .sum();
        places.saturating_mul(item.len()) <= ARGS_BYTES_MAX
    }

    /// Returns the plan of one run, given that of its pilot and the pilot's script. An item has no
    /// zero byte, so nothing in it is taken for a placeholder.
    pub(crate) fn for_index(&self, id: IndexRunId, item: &str, script: Option<&Script>) -> Self {
        let mut plan = self.clone();
        let index = id.index.to_string();
        for text in plan.command.iter_mut().chain(plan.env.values_mut()) {
            if text.contains('\0') {
                *text = text.replace(INDEX_PLACEHOLDER, &index);
            }
            if self.items.is_some() && text.contains('\0') {
                *text = text.replace(ITEM_PLACEHOLDER, item);
            }
        }

        if let Some((script_plan, script)) = plan.script.as_mut().zip(script) {
            script::add_run_variables(&mut plan.env, Some(id.run.into()));
            script_plan.files = script::output_files(script, &plan.env);
        }
        plan
    }

    /// Removes the variables that depend on an index, for a command that belongs to none.
    pub(crate) fn remove_index_variables(&mut self) {
        self.env.retain(|_, value| !value.contains('\0'));
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::script::ScriptPlan;

    fn plan() -> ProcessPlan {
        let env = [
            ("SLURM_ARRAY_TASK_ID", INDEX_PLACEHOLDER),
            ("STOA_ARRAY_UID", "00000000-0000-4000-8000-000000000010"),
        ];
        ProcessPlan {
            command: vec!["fit".to_owned(), format!("in-{INDEX_PLACEHOLDER}.csv")],
            env: env
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            ..ProcessPlan::default()
        }
    }

    #[test]
    fn a_command_gets_only_its_index() {
        let run = plan().for_index(IndexRunId { index: 7, run: 1 }, "", None);
        assert_eq!(run.command, ["fit", "in-7.csv"]);
        assert_eq!(run.env["SLURM_ARRAY_TASK_ID"], "7");
        assert_eq!(run.env.len(), 2);
    }

    #[test]
    fn a_script_gets_its_job_id_restart_count_and_files() {
        let script = Script {
            output: Some("%3a-%j.out".to_owned()),
            ..Script::default()
        };
        let mut pilot = plan();
        pilot.script = Some(ScriptPlan::default());

        let first = pilot.for_index(IndexRunId { index: 7, run: 0 }, "", Some(&script));
        assert_eq!(first.env["SLURM_JOBID"], "1000000000000023");
        assert!(!first.env.contains_key("SLURM_RESTART_COUNT"));
        let file = Some(PathBuf::from("007-1000000000000023.out"));
        assert_eq!(first.script.unwrap().files, [file.clone(), file]);

        pilot.env.insert("SLURM_JOB_ID".to_owned(), "5".to_owned());
        let retry = pilot.for_index(IndexRunId { index: 7, run: 2 }, "", Some(&script));
        assert_eq!(retry.env["SLURM_JOBID"], "5");
        assert_eq!(retry.env["SLURM_RESTART_COUNT"], "2");
    }
}
