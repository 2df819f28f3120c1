//! `stoa claim`: exports and imports the files of a local claim as a tar archive.

pub(super) mod consumers;
pub(super) mod export;
pub(super) mod import;
pub(super) mod placement;

use std::cell::Cell;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use stoa_client::ApiRequestError;
use stoa_client::channel::{ChannelFrame, ERROR, ExecResult, STDERR, STDOUT};
use stoa_client::edge::socket::WebSocketReader;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::top::format_size;
use crate::cluster::{CliRequest, ClusterConnection, decode, path_segment, without_hint};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::name::TargetName;
use crate::output;
use crate::runtime::shutdown_token;
use crate::stdio::{StdStream, redraw_status};

/// Intervals between progress reports, on a terminal and in a log.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Flags of `claim`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: ClaimCommand,
}

#[derive(Debug, Subcommand)]
enum ClaimCommand {
    /// Write a claim's files as a tar archive, crash-consistent while tasks use it
    Export(export::Args),
    /// Give a claim the files of a tar archive, all or none
    Import(import::Args),
}

#[derive(Debug, clap::Args)]
struct ClaimArchiveFlags {
    /// Name of the PersistentVolumeClaim
    #[arg(value_name = "NAME", value_parser = parse_claim_name)]
    name: TargetName,
    /// The archive; - is standard output or standard input
    #[arg(value_name = "FILE", default_value = "-")]
    file: PathBuf,
    /// Exit with 0 if device nodes, setuid bits or attributes of the host are left out
    #[arg(long)]
    allow_incomplete: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// An export or an import, with its progress.
pub(super) struct ClaimTransfer {
    cluster: ClusterConnection,
    name: TargetName,
    /// `export` or `import`.
    verb: &'static str,
    bytes: Cell<u64>,
    /// The agent has completed it, but has left something out.
    has_omissions: Cell<bool>,
    interrupted: CancellationToken,
}

/// Runs `claim`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    match args.action {
        ClaimCommand::Export(args) => Box::pin(export::run(args, outer)).await,
        ClaimCommand::Import(args) => Box::pin(import::run(args, outer)).await,
    }
}

fn parse_claim_name(word: &str) -> Result<TargetName, String> {
    word.strip_prefix("pvc/").unwrap_or(word).parse()
}

impl ClaimArchiveFlags {
    fn file(&self) -> Option<&Path> {
        Some(self.file.as_path()).filter(|file| file.as_os_str() != "-")
    }

    async fn connect(
        self,
        verb: &'static str,
        outer: &ConnectionFlags,
    ) -> CliResult<ClaimTransfer> {
        let cluster = self.connect.or(outer).cluster().await?;
        Ok(ClaimTransfer::new(
            cluster,
            self.name,
            verb,
            shutdown_token(false)?,
        ))
    }
}

impl ClaimTransfer {
    pub(super) const fn new(
        cluster: ClusterConnection,
        name: TargetName,
        verb: &'static str,
        interrupted: CancellationToken,
    ) -> Self {
        Self {
            cluster,
            name,
            verb,
            bytes: Cell::new(0),
            has_omissions: Cell::new(false),
            interrupted,
        }
    }

    /// Returns the claim as it is now.
    pub(super) async fn claim(&self) -> CliResult<PersistentVolumeClaim> {
        decode(
            &self
                .cluster
                .fetch(CliRequest::get(self.claim_path()))
                .await?,
        )
    }

    fn collection(&self, plural: &str) -> String {
        format!(
            "/api/v1/namespaces/{}/{plural}",
            path_segment(&self.cluster.namespace)
        )
    }

    fn claim_path(&self) -> String {
        format!(
            "{}/{}",
            self.collection("persistentvolumeclaims"),
            self.name.segment()
        )
    }

    pub(super) fn failure(&self, reason: &str) -> CliError {
        CliError::new(format!(
            "cannot {} claim {}: {reason}",
            self.verb, self.name
        ))
    }

    pub(super) const fn has_omissions(&self) -> bool {
        self.has_omissions.get()
    }

    /// Fails if a transfer that has completed has left something out. `flag` would allow that.
    pub(super) fn check_whole(&self, flag: &str) -> CliResult {
        if !self.has_omissions.get() {
            return Ok(());
        }
        let Self { verb, name, .. } = self;
        let problem = format!("the {verb} of claim {name} lacks what the warnings name");
        Err(CliError::new(problem).hint(format!("all else is there; to accept that, pass {flag}")))
    }

    fn conclude(&self, allow_incomplete: bool) -> CliResult {
        if allow_incomplete {
            return Ok(());
        }
        self.check_whole("--allow-incomplete")
    }

    fn refusal(&self, error: ApiRequestError) -> CliError {
        let hint = "check the name with `stoa get pvc`";
        match &error {
            ApiRequestError::Status(status) if status.code == 404 => {
                without_hint(status).hint(hint)
            }
            ApiRequestError::Status(status) if status.code == 409 => without_hint(status),
            ApiRequestError::Status(_) | ApiRequestError::NoResponse(_) => {
                self.cluster.to_cli_error(error)
            }
        }
    }

    async fn unless_interrupted<T>(
        &self,
        work: impl Future<Output = CliResult<T>>,
    ) -> CliResult<T> {
        let done = self.interrupted.run_until_cancelled(Box::pin(work)).await;
        done.unwrap_or_else(|| Err(self.failure("interrupted")))
    }

    /// Copies the agent's output to `out`. Succeeds only if the agent reports success.
    async fn receive(
        &self,
        mut reader: WebSocketReader,
        mut out: impl AsyncWrite + Unpin,
    ) -> CliResult {
        let unwritable = |error| self.failure("cannot write the archive").with_cause(error);
        while let Some(frame) = reader.recv_frame().await {
            match frame {
                ChannelFrame::Data(STDOUT, chunk) => {
                    out.write_all(&chunk).await.map_err(unwritable)?;
                    self.bytes.update(|bytes| bytes + chunk.len() as u64);
                }
                ChannelFrame::Data(STDERR, line) => {
                    redraw_status("");
                    output::note(&String::from_utf8_lossy(&line));
                }
                ChannelFrame::Data(ERROR, status) => {
                    return match ExecResult::parse(&status) {
                        ExecResult::Failed(message) => Err(self.failure(&message)),
                        ExecResult::Exit(code) => {
                            self.has_omissions.set(code != 0);
                            out.flush().await.map_err(unwritable)
                        }
                    };
                }
                ChannelFrame::Data(..) | ChannelFrame::End(_) => {}
            }
        }
        Err(self.failure("the connection was lost before the agent reported the result"))
    }

    /// Reports the progress of `work` on standard error. `total` is the archive's size, if known.
    async fn with_progress(
        &self,
        total: Option<u64>,
        work: impl Future<Output = CliResult>,
    ) -> CliResult {
        let started = Instant::now();
        let done = tokio::select! {
            done = self.unless_interrupted(work) => done,
            never = self.report_progress(total) => match never {},
        };
        redraw_status("");
        done?;
        let size = format_size(self.bytes.get());
        output::note(&format!(
            "{}ed claim {}: {size}B in {:.1?}",
            self.verb,
            self.name,
            started.elapsed()
        ));
        Ok(())
    }

    async fn report_progress(&self, total: Option<u64>) -> Infallible {
        let total = total
            .map(|bytes| format!(" of {}B", format_size(bytes)))
            .unwrap_or_default();
        let is_live = StdStream::Stderr.can_redraw();
        let interval = if is_live {
            REDRAW_INTERVAL
        } else {
            LOG_INTERVAL
        };
        loop {
            sleep(interval).await;
            let size = format_size(self.bytes.get());
            let status = format!("{}ing claim {}: {size}B{total}", self.verb, self.name);
            if is_live {
                redraw_status(&status);
            } else {
                output::note(&status);
            }
        }
    }
}
