//! What long-running commands share: logging, signals and the limit on open files.

mod repeat_filter;
mod repeats;

use std::future::Future;

use clap::{Args, ValueEnum};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::exit::{CliError, CliResult};
use crate::stdio::EscapedLog;
use repeat_filter::RepeatFilter;

/// Exit code after a second Ctrl-C: 128 + SIGINT, as in shells.
pub(crate) const EXIT_SIGINT: u8 = 130;

/// Libraries whose info logs are of no use to operators. Only their warnings are logged.
const LIBRARY_LOG_FILTER: &str = "openraft=warn,hyper=warn,kube=warn,rustls=error";

/// Logging flags. Logs go to standard error.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Logging")]
pub(crate) struct Logging {
    /// error, warn, info, debug, trace, or a filter such as `stoa=debug,stoa_store=info`
    #[arg(
        long,
        env = "STOA_LOG_LEVEL",
        default_value = "info",
        value_name = "FILTER"
    )]
    log_level: String,
    /// Log format
    #[arg(long, env = "STOA_LOG_FORMAT", default_value = "text")]
    log_format: LogFormatArg,
}

/// The log format.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum LogFormatArg {
    Text,
    Json,
}

impl Logging {
    /// Initializes logging. `RUST_LOG` overrides the flags, as in other Rust programs.
    pub(crate) fn start(&self) -> CliResult {
        let filter = match std::env::var("RUST_LOG") {
            Ok(text) if !text.is_empty() => text,
            Ok(_) | Err(_) => self.log_level.clone(),
        };
        // A bare level applies to Stoa only, because these libraries are verbose at `info`.
        let bare = !filter.contains(['=', ',']) && filter != "debug" && filter != "trace";
        let filter = if bare {
            format!("{filter},{LIBRARY_LOG_FILTER}")
        } else {
            filter
        };
        let filter: EnvFilter = filter
            .parse()
            .map_err(|e| CliError::usage(format!("invalid log filter {filter:?}")).with_cause(e))?;
        #[cfg(feature = "server")]
        let journal = crate::systemd::JournalWriter::detect().map(BoxMakeWriter::new);
        #[cfg(not(feature = "server"))]
        let journal = None;
        let has_journal = journal.is_some();
        let writer = journal.unwrap_or_else(|| BoxMakeWriter::new(std::io::stderr));
        // Reporting a failed write would panic if standard error is a file on a full disk.
        let log = tracing_subscriber::fmt()
            .with_env_filter(repeat_filter::allow_summaries(filter))
            .log_internal_errors(false)
            .with_writer(writer);
        let repeats = RepeatFilter::default();
        spawn(repeats.clone().log_summaries());
        match self.log_format {
            // The journal has its own timestamps.
            LogFormatArg::Text if has_journal => {
                let log = log.map_writer(EscapedLog).with_ansi(false).without_time();
                log.finish().with(repeats).init();
            }
            LogFormatArg::Text => log
                .map_writer(EscapedLog)
                .with_ansi(false)
                .finish()
                .with(repeats)
                .init(),
            LogFormatArg::Json => log.json().finish().with(repeats).init(),
        }
        Ok(())
    }
}

/// Returns a token that is cancelled by SIGTERM, SIGINT and, if `with_parent` is set, EOF on
/// standard input. `stoa up` holds the other end of that pipe, so its children never outlive it.
pub(crate) fn shutdown_token(with_parent: bool) -> CliResult<CancellationToken> {
    let [token] = signal_tokens()?;
    if with_parent {
        let token = token.clone();
        // Use a dedicated thread, which blocks in read(2) for the life of the process.
        std::thread::spawn(move || {
            let mut stdin = std::io::stdin().lock();
            let ended = std::io::copy(&mut stdin, &mut std::io::sink());
            tracing::info!(?ended, "the parent process has exited");
            token.cancel();
        });
    }
    Ok(token)
}

/// Returns tokens that are cancelled in turn, one by each SIGTERM or by each SIGINT. A further signal
/// exits immediately. Child processes then see EOF on their pipes.
pub(crate) fn signal_tokens<const N: usize>() -> CliResult<[CancellationToken; N]> {
    let tokens = std::array::from_fn(|_| CancellationToken::new());
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut signal = signal(kind)?;
        let tokens = tokens.clone();
        spawn(async move {
            for token in tokens {
                signal.recv().await;
                token.cancel();
            }
            signal.recv().await;
            std::process::exit(EXIT_SIGINT.into());
        });
    }
    Ok(tokens)
}

fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(future);
}

/// Raises the soft limit on file descriptors to the hard limit. Each client and agent uses several
/// on a server, so the default of 1,024 is too low.
pub(crate) fn raise_nofile_limit() {
    let now = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: now.maximum.or(now.current),
        maximum: now.maximum,
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
}
