//! `stoa agent shutdown` and `stoa agent reset`: stop the work of an agent on this host.

use std::path::{Path, PathBuf};
use std::time::Duration;

use stoa_agent::ResetVolumes;
use stoa_manifests::duration::Span;

use super::DATA_DIR_DEFAULT;
use crate::exit::{CliError, CliResult};
use crate::{config, output};

const PACKAGED_DATA_DIR: &str = "/var/lib/stoa-agent";

/// The subcommands of `agent`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum AgentStopCommand {
    /// Stop all tasks of this host's agent gracefully, before the host shuts down
    Shutdown {
        #[command(flatten)]
        agent: AgentLocationFlags,
        /// Longest grace period that a task gets [default: 5m]
        #[arg(long, value_name = "TIME")]
        max_grace_period: Option<Span>,
    },
    /// Stop the tasks of a stopped agent, and remove its mounts, cgroups, links and rules
    Reset {
        #[command(flatten)]
        agent: AgentLocationFlags,
        /// Also delete the persistent volumes and emptyDirs in the data directory, permanently
        #[arg(long)]
        delete_volumes: bool,
    },
}

/// Flags that select an agent of this host.
#[derive(Debug, clap::Args)]
pub(crate) struct AgentLocationFlags {
    /// The agent's data directory [default: that of --config, $STOA_DATA_DIR, or stoa-data/agent]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The agent's configuration file [default: $STOA_CONFIG, or /etc/stoa/agent.yaml unless
    /// stoa-data/agent exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl AgentLocationFlags {
    fn data_dir(&self, volumes: ResetVolumes) -> CliResult<PathBuf> {
        if let Some(dir) = &self.data_dir {
            return Ok(dir.clone());
        }

        let variable = |name: &str| std::env::var_os(name).map(PathBuf::from);
        // An inherited variable must not redirect the command to another agent than the named one.
        if self.config.is_none()
            && let Some(dir) = variable("STOA_DATA_DIR")
        {
            return Ok(dir);
        }

        let default = Path::new(DATA_DIR_DEFAULT);
        let packaged = Path::new(config::AGENT_FILE);
        let packaged = (packaged.exists() && !default.exists()).then_some(packaged);
        let file = self.config.clone().or_else(|| variable("STOA_CONFIG"));
        let Some(file) = file.as_deref().or(packaged) else {
            return Ok(default.to_owned());
        };
        match (config::data_dir(file)?, volumes) {
            (Some(dir), _) => Ok(dir),
            (None, ResetVolumes::Keep) => Ok(default.to_owned()),
            // The file may be empty or the key misspelt, and the default another agent's.
            (None, ResetVolumes::Delete) => Err(CliError::usage(format!(
                "{} has no data-dir",
                file.display()
            ))
            .hint("name the directory whose volumes to delete with --data-dir")),
        }
    }

    /// A host shuts down even if the packaged configuration file is broken.
    fn data_dir_or_packaged(&self) -> CliResult<PathBuf> {
        match self.data_dir(ResetVolumes::Keep) {
            Err(error) if self.config.as_deref() == Some(Path::new(config::AGENT_FILE)) => {
                tracing::warn!(%error, "assuming the data directory {PACKAGED_DATA_DIR}");
                Ok(PACKAGED_DATA_DIR.into())
            }
            found => found,
        }
    }
}

/// Runs the subcommand. It blocks.
pub(super) fn run(command: &AgentStopCommand) -> CliResult {
    let (volumes, outcome) = match command {
        AgentStopCommand::Reset {
            delete_volumes: true,
            ..
        } => (ResetVolumes::Delete, "deleted"),
        AgentStopCommand::Reset { .. } | AgentStopCommand::Shutdown { .. } => {
            (ResetVolumes::Keep, "kept")
        }
    };
    let (dir, verb) = match command {
        AgentStopCommand::Shutdown { agent, .. } => (agent.data_dir_or_packaged()?, "shut down"),
        AgentStopCommand::Reset { agent, .. } => (agent.data_dir(volumes)?, "reset"),
    };
    if dir.as_os_str().is_empty() {
        return Err(
            CliError::usage("STOA_DATA_DIR or the configured data-dir is empty")
                .hint("name the agent's directory with --data-dir"),
        );
    }
    let path = dir.display();
    let failed = || CliError::new(format!("cannot {verb} the agent of {path}"));
    if !stoa_agent::has_agent_state(&dir).map_err(|e| failed().with_cause(e))? {
        return output::line(&format!("no agent has run in {path}: nothing to do"));
    }
    match command {
        AgentStopCommand::Shutdown {
            max_grace_period, ..
        } => {
            let grace_max = max_grace_period.map_or(stoa_agent::GRACE_MAX_DEFAULT, |it| {
                Duration::from_millis(it.ms())
            });
            stoa_agent::stop_tasks(&dir, grace_max).map_err(|e| failed().with_cause(e))?;
            output::line(&format!("stopped the tasks of the agent of {path}"))
        }
        AgentStopCommand::Reset { .. } => {
            stoa_agent::reset(&dir, volumes).map_err(|e| failed().with_cause(e))?;
            output::line(&format!(
                "reset the agent of {path}, and {outcome} its volumes"
            ))
        }
    }
}
