//! The plan of a batch script: its interpreter, the variables that only its host knows, and the mounts
//! of Slurm's commands.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use stoa_manifests::kinds::submission::{Script, expand_file_pattern};

use super::PlanContext;
use super::expand::expand;
use super::mounts::mount;
use crate::confine::rootfs::{BindMount, MountSource, RootfsMount};
use crate::container_spec::RunContainer;
use crate::script::{
    BIN, DIR_IN_IMAGE, DIR_VARIABLE, LIBRARIES, PROGRAM, PreparedScript, REQUESTS, SLURM_COMMANDS,
    ScriptPlan, TEXT, TMP,
};

/// File name extensions of scripts that a shell would misread, and their interpreters.
const INTERPRETERS: [(&str, &str); 4] = [
    ("py", "python3"),
    ("r", "Rscript"),
    ("jl", "julia"),
    ("pl", "perl"),
];

/// A login shell resets `PATH`, but every default has this directory.
const LOCAL_BIN: &str = "/usr/local/bin";

/// Gives every job id 16 digits.
const JOB_ID_MIN: u64 = 1_000_000_000_000_000;

/// What `sbatch` sets in a job with one task on one host. The task's own variables override these.
const FIXED_VARIABLES: [(&str, &str); 15] = [
    ("ENVIRONMENT", "BATCH"),
    ("SLURM_CLUSTER_NAME", "stoa"),
    // Without a configuration, a site's real commands reach no controller.
    ("SLURM_CONF", "/dev/null"),
    ("SLURM_CPUS_ON_NODE", "1"),
    ("SLURM_GTIDS", "0"),
    ("SLURM_JOB_NUM_NODES", "1"),
    ("SLURM_LOCALID", "0"),
    ("SLURM_NNODES", "1"),
    ("SLURM_NODEID", "0"),
    ("SLURM_NODE_ALIASES", "(null)"),
    ("SLURM_PRIO_PROCESS", "0"),
    ("SLURM_PROCID", "0"),
    ("SLURM_TASKS_PER_NODE", "1"),
    ("SLURM_TOPOLOGY_ADDR_PATTERN", "node"),
    ("TMPDIR", "/tmp"),
];

impl RunContainer {
    /// Returns the name of its script's copy: the last part of its first word.
    pub(crate) fn script_name(&self) -> String {
        let word = self.spec.command.iter().flatten().next();
        let name = word.and_then(|word| Path::new(word).file_name()?.to_str());
        let name = name.and_then(|name| expand(name, |_| None));
        name.unwrap_or_else(|| "script".to_owned())
    }
}

impl PlanContext<'_> {
    fn script(&self) -> Option<(&Script, &PreparedScript)> {
        let submission = self.pod.submission_of(&self.container.spec.name)?;
        submission
            .script
            .as_ref()
            .zip(self.prepared.script.as_ref())
    }

    /// Returns the directory of the script's files, as the script sees it.
    fn script_dir<'a>(&self, prepared: &'a PreparedScript) -> &'a Path {
        match self.image {
            Some(_) => Path::new(DIR_IN_IMAGE),
            None => &prepared.dir,
        }
    }

    /// Turns the command and the variables of a container into those of its script, if it has one.
    pub(super) fn plan_script(
        &self,
        command: &mut Vec<String>,
        env: &mut BTreeMap<String, String>,
    ) -> Option<ScriptPlan> {
        let (script, prepared) = self.script()?;
        let dir = self.script_dir(prepared);
        let name = self.container.script_name();
        self.add_script_variables(prepared, env);
        env.insert(DIR_VARIABLE.to_owned(), dir.display().to_string());
        let path = env.entry("PATH".to_owned()).or_default();
        *path = format!("{}:{path}", dir.join(BIN).display());

        // The interpreter is called, because the agent's data directory may be `noexec`.
        let named = interpreter(&name, &script.text);
        let may_use_sh = named.is_none();
        let mut words = named.unwrap_or_else(|| vec!["bash".to_owned()]);
        words.push(dir.join(TEXT).join(name).display().to_string());
        command.splice(..1, words);

        // A pilot's supervisor completes the plan for each index.
        let mut files = [None, None];
        if !self.pod.is_pilot {
            let restarts = match self.pod_settings() {
                Some(pod) => pod.earlier_pods.map(u64::from),
                None => number(env, "STOA_ATTEMPT"),
            };
            add_run_variables(env, restarts);
            files = output_files(script, env);
        }
        // The members of a job on several hosts share the files, and start in any order.
        let has_peers = env["SLURM_JOB_NUM_NODES"] != "1";
        Some(ScriptPlan {
            files,
            append: script.append || has_peers,
            may_use_sh,
        })
    }

    /// Adds the variables that the script does not have yet.
    fn add_script_variables(&self, prepared: &PreparedScript, env: &mut BTreeMap<String, String>) {
        let array = env.get("STOA_ARRAY_UID").map(|uid| job_id(uid));
        let directory = self.working_dir().display().to_string();
        let agent = env.get("STOA_AGENT").cloned().unwrap_or_default();
        // Programs connect to the names in the node list, and an agent's name need not resolve.
        let hostname = self.pod.hostname.as_ref().unwrap_or(&prepared.hostname);
        let tmp = if self.has_sandbox() {
            self.sandbox().join(TMP)
        } else {
            PathBuf::from("/tmp")
        };

        let mut defaults = vec![
            ("HOSTNAME", hostname.clone()),
            ("PWD", directory.clone()),
            ("SLURMD_NODENAME", agent.clone()),
            ("SLURM_JOB_NAME", self.container.script_name()),
            ("SLURM_JOB_NODELIST", hostname.clone()),
            ("SLURM_JOB_PARTITION", self.spec.namespace.clone()),
            ("SLURM_SUBMIT_DIR", directory),
            ("SLURM_TMPDIR", tmp.display().to_string()),
            ("SLURM_TOPOLOGY_ADDR", agent),
            ("USER", self.user_name(prepared).to_owned()),
        ];
        defaults.extend(array.map(|id| ("SLURM_ARRAY_JOB_ID", id.to_string())));
        defaults.extend(FIXED_VARIABLES.map(|(name, value)| (name, value.to_owned())));
        for (name, value) in defaults {
            env.entry(name.to_owned()).or_insert(value);
        }
        for (name, source) in [
            ("LOGNAME", "USER"),
            ("SLURM_JOB_CPUS_PER_NODE", "SLURM_CPUS_ON_NODE"),
            ("SLURM_JOB_USER", "USER"),
            ("SLURM_NODELIST", "SLURM_JOB_NODELIST"),
        ] {
            let value = env[source].clone();
            env.entry(name.to_owned()).or_insert(value);
        }
    }

    /// Returns the user of a process that does not run as its namespace's user or its submitter.
    fn user_name<'a>(&'a self, prepared: &'a PreparedScript) -> &'a str {
        let default = match self.image {
            Some(image) if image.config.user.is_empty() => "root",
            Some(image) => &image.config.user,
            None => &prepared.agent_user,
        };
        let user = self.container.user.as_deref().unwrap_or(default);
        user.split_once(':').map_or(user, |(user, _group)| user)
    }

    /// Returns the mounts that show a script its files, in a root that hides the agent's data directory.
    pub(super) fn script_mounts(&self) -> Vec<RootfsMount> {
        let Some((_, prepared)) = self.script() else {
            return Vec::new();
        };
        let bind = |at: PathBuf, path: &Path| {
            let source = BindMount {
                read_only: true,
                ..BindMount::from_path(path)
            };
            mount(at, MountSource::Bind(source))
        };
        let dir = self.script_dir(prepared);
        let mut mounts = Vec::from(
            [BIN, TEXT, REQUESTS].map(|name| bind(dir.join(name), &prepared.dir.join(name))),
        );
        mounts.push(bind(dir.join(PROGRAM), &prepared.program));

        if self.image.is_some() {
            let libraries = prepared.libraries.iter();
            mounts.extend(libraries.map(|(name, path)| bind(dir.join(LIBRARIES).join(name), path)));
            let bin = prepared.dir.join(BIN);
            mounts.extend(
                SLURM_COMMANDS.map(|name| bind(Path::new(LOCAL_BIN).join(name), &bin.join(name))),
            );
            return mounts;
        }
        mounts.extend(
            prepared
                .host_commands
                .iter()
                .map(|path| bind(path.clone(), &prepared.program)),
        );
        // The overlay is read-only, and other users may have to install programs there.
        if self.namespace_user().is_some() {
            mounts.push(mount(
                LOCAL_BIN,
                MountSource::Overlay { dir: dir.join(BIN) },
            ));
        }
        mounts
    }
}

/// Adds the variables that differ between the runs of an array, unless the script has them.
pub(super) fn add_run_variables(env: &mut BTreeMap<String, String>, restarts: Option<u64>) {
    let id = match env.get("STOA_ARRAY_UID") {
        Some(uid) => job_id(uid).saturating_add(number(env, "SLURM_ARRAY_TASK_ID").unwrap_or(0)),
        None => env
            .get("STOA_JOB_UID")
            .or(env.get("STOA_TASK_UID"))
            .map_or(JOB_ID_MIN, |uid| job_id(uid)),
    };
    let id = env
        .entry("SLURM_JOB_ID".to_owned())
        .or_insert_with(|| id.to_string())
        .clone();
    env.entry("SLURM_JOBID".to_owned()).or_insert(id);
    if let Some(count @ 1..) = restarts {
        env.entry("SLURM_RESTART_COUNT".to_owned())
            .or_insert_with(|| count.to_string());
    }
}

fn number(env: &BTreeMap<String, String>, name: &str) -> Option<u64> {
    env.get(name)?.parse().ok()
}

/// Returns the files of a script's standard output and standard error.
pub(super) fn output_files(
    script: &Script,
    env: &BTreeMap<String, String>,
) -> [Option<PathBuf>; 2] {
    let file = |pattern: Option<&String>| {
        let file = expand_file_pattern(pattern?, env);
        let is_file = !["", "/dev/null", "/dev/stdout", "/dev/stderr"].contains(&file.as_str());
        is_file.then(|| PathBuf::from(file))
    };
    [
        file(script.output.as_ref()),
        file(script.error.as_ref().or(script.output.as_ref())),
    ]
}

/// Derives a job id from 52 random bits of a uid, so that it needs no counter and is the same in every
/// run. It is below 2^53, up to which awk and R calculate exactly.
fn job_id(uid: &str) -> u64 {
    let first = uid.get(..8).unwrap_or_default();
    let last = uid.get(uid.len().saturating_sub(5)..).unwrap_or_default();
    JOB_ID_MIN + u64::from_str_radix(&format!("{first}{last}"), 16).unwrap_or(0)
}

/// Returns the program that the script's first line or its file name asks for, with its argument.
fn interpreter(name: &str, text: &str) -> Option<Vec<String>> {
    let first = text.trim_start().lines().next().unwrap_or_default();
    let Some(line) = first.strip_prefix("#!").map(str::trim) else {
        let extension = Path::new(name).extension()?;
        let (_, program) = INTERPRETERS
            .iter()
            .find(|(known, _)| extension.eq_ignore_ascii_case(known))?;
        return Some(vec![(*program).to_owned()]);
    };
    // As in Linux, all that follows the program is one argument.
    Some(match line.split_once([' ', '\t']) {
        Some((program, argument)) => vec![program.to_owned(), argument.trim().to_owned()],
        None => vec![line.to_owned()],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interpreter_follows_the_first_line_or_the_name() {
        for (name, text, expected) in [
            ("a.py", "#!/bin/bash\n", Some("/bin/bash")),
            (
                "a",
                "\n#! /usr/bin/env  -S python3 -u \nx",
                Some("/usr/bin/env|-S python3 -u"),
            ),
            ("fit.R", "x <- 1", Some("Rscript")),
            ("a.sh", "echo", None),
        ] {
            let found = interpreter(name, text).map(|words| words.join("|"));
            assert_eq!(found.as_deref(), expected, "{name}");
        }
    }

    #[test]
    fn job_ids_have_16_digits_and_are_exact_as_floats() {
        for uid in [
            "",
            "ü",
            "00000000-0000-4000-8000-000000000000",
            "ffffffff-ffff-4fff-bfff-ffffffffffff",
        ] {
            assert!((JOB_ID_MIN..1 << 53).contains(&job_id(uid)), "{uid}");
        }
    }
}
