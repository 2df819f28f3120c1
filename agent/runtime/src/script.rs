//! What a run with a batch script has beyond a command: its files, and the requests of Slurm's commands
//! to the supervisor (docs/decisions/097-submissions.md).

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The commands that a script finds in its `PATH`. Each is Stoa's own program, which honours the call
/// or fails the run.
pub const SLURM_COMMANDS: [&str; 10] = [
    "srun", "scontrol", "sbatch", "salloc", "sbcast", "scancel", "squeue", "sinfo", "sacct",
    "sstat",
];

/// The hidden subcommand that runs one of them, given its name.
pub const SLURM_VERB: &str = "slurm-command";

/// The variable with the directory that holds the entries below, as the script sees it.
pub const DIR_VARIABLE: &str = "STOA_SCRIPT_DIR";

/// The directory with [`SLURM_COMMANDS`].
pub const BIN: &str = "bin";

/// The FIFO that takes a [`ScriptRequest`] in each line.
pub const REQUESTS: &str = "requests";

/// The directory with the script.
pub(crate) const TEXT: &str = "script";

/// Stoa's program.
pub(crate) const PROGRAM: &str = "stoa";

/// In an image: the directory with the host's libraries that the program needs.
pub(crate) const LIBRARIES: &str = "lib";

/// The directory of these entries in an image.
pub(crate) const DIR_IN_IMAGE: &str = "/mnt/stoa/job";

/// The directory in the sandbox that `SLURM_TMPDIR` names.
pub(crate) const TMP: &str = ".tmp";

/// A variable that only the tasks of `srun` and their descendants have, and its value.
pub const STEP_MARKER: (&str, &str) = ("SLURM_SRUN_COMM_HOST", "127.0.0.1");

/// What one of Slurm's commands wants from the supervisor. Either stops the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ScriptRequest {
    /// The run fails with this message, whatever its exit code.
    Fail(String),
    /// The task runs again.
    Requeue,
}

/// What the agent has prepared for a script.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PreparedScript {
    /// The directory with its files, on the host.
    pub dir: PathBuf,
    /// Stoa's program on the host.
    pub program: PathBuf,
    /// For an image: the program's libraries on the host, by the name under which it loads them.
    pub libraries: BTreeMap<String, PathBuf>,
    /// The commands of a real Slurm on the host.
    pub host_commands: Vec<PathBuf>,
    /// The host's name.
    pub hostname: String,
    /// The name of the agent's user.
    pub agent_user: String,
}

/// What the launch stage does for a script before it runs the plan's command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScriptPlan {
    /// The files of standard output and of standard error.
    pub files: [Option<PathBuf>; 2],
    /// Whether those files keep their content.
    pub append: bool,
    /// Whether the script names no interpreter, and so runs in `sh` where there is no bash.
    pub may_use_sh: bool,
}

impl ScriptPlan {
    /// Whether the script runs as the child of a process that copies its files to the log.
    pub(crate) fn copies_output(&self) -> bool {
        self.files.iter().any(Option::is_some)
    }
}
