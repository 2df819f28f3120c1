//! The flags of scheduled snapshots.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use stoa_apiserver::SnapshotSchedule;
use stoa_manifests::duration::Span;
use stoa_manifests::resources::Milli;

use crate::exit::{CliError, CliResult};

/// Snapshot flags of `server`.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(next_help_heading = "Scheduled snapshots")]
pub(super) struct Args {
    /// Time between this server's scheduled snapshots; 0 turns them off
    #[arg(
        long,
        env = "STOA_SNAPSHOT_INTERVAL",
        default_value = "1h",
        value_parser = parse_interval,
        value_name = "TIME"
    )]
    snapshot_interval: Span,
    /// Directory of the scheduled snapshots [default: DATA_DIR/snapshots]
    #[arg(long, env = "STOA_SNAPSHOT_DIR", value_name = "DIR")]
    snapshot_dir: Option<PathBuf>,
    /// Number of this cluster's scheduled snapshots to keep
    #[arg(
        long,
        env = "STOA_SNAPSHOT_RETAIN",
        default_value = "24",
        value_name = "N"
    )]
    snapshot_retain: NonZeroUsize,
    /// Limit on the total size of the scheduled snapshots; it must hold at least two
    #[arg(
        long,
        env = "STOA_SNAPSHOT_MAX_SIZE",
        default_value = "4Gi",
        value_name = "SIZE"
    )]
    snapshot_max_size: Milli,
    /// Shell command that copies each scheduled snapshot off this host; "$1" is the file
    #[arg(
        long,
        env = "STOA_SNAPSHOT_COPY_COMMAND",
        hide_env_values = true,
        value_name = "COMMAND"
    )]
    snapshot_copy_command: Option<String>,
    /// Kill the copy command after this time
    #[arg(
        long,
        env = "STOA_SNAPSHOT_COPY_TIMEOUT",
        default_value = "15m",
        value_name = "TIME"
    )]
    snapshot_copy_timeout: Span,
}

impl Args {
    /// Returns the schedule, or `None` if snapshots are off.
    pub(super) fn schedule(&self, data_dir: &Path) -> CliResult<Option<SnapshotSchedule>> {
        if let Some(problem) = self.problem() {
            return Err(CliError::usage(problem));
        }
        let dir = self.snapshot_dir.clone();
        Ok((self.snapshot_interval.ms() > 0).then(|| SnapshotSchedule {
            interval: self.snapshot_interval.as_duration(),
            dir: dir.unwrap_or_else(|| data_dir.join("snapshots")),
            retain: self.snapshot_retain.get(),
            bytes_max: self.snapshot_max_size.floor(),
            copy_command: self.snapshot_copy_command.clone(),
            copy_timeout: self.snapshot_copy_timeout.as_duration(),
        }))
    }

    fn problem(&self) -> Option<&'static str> {
        let command = self.snapshot_copy_command.as_deref().map(str::trim);
        Some(match (self.snapshot_interval.ms(), command) {
            (1..1000, _) => "--snapshot-interval must be at least 1s, or 0",
            (0, Some(_)) => "--snapshot-copy-command needs a --snapshot-interval above 0",
            (_, Some("")) => "--snapshot-copy-command is empty: give a command, or omit the flag",
            _ if self.snapshot_copy_timeout.ms() == 0 => "--snapshot-copy-timeout must be above 0",
            _ if self.snapshot_max_size.floor() < 1 << 20 => {
                "--snapshot-max-size must be at least 1Mi"
            }
            _ => return None,
        })
    }
}

fn parse_interval(text: &str) -> Result<Span, <Span as FromStr>::Err> {
    match text {
        "0" => Ok(Span::from_ms(0)),
        _ => text.parse(),
    }
}
