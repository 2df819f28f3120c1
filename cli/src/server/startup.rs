//! Starts the replica, and explains a failed start.

use std::time::Duration;

use stoa_apiserver::ServerStartError;
use tokio_util::sync::CancellationToken;

use super::{Args, options, readiness};
use crate::data_owner;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::quote::quoted;

/// How long a start may continue after a shutdown signal. A join in progress should finish, because
/// its token is valid only once.
const START_GRACE: Duration = Duration::from_secs(3);

/// Starts the replica. Returns `None` if it is shut down while it waits for other servers.
pub(super) async fn start(
    args: &Args,
    shutdown: &CancellationToken,
) -> CliResult<Option<(stoa_apiserver::Service, stoa_apiserver::Handle)>> {
    let options = options(args)?;
    readiness::report_starting(&options.bootstrap);
    let cancelled = async {
        shutdown.cancelled().await;
        tokio::time::sleep(START_GRACE).await;
    };
    let started = tokio::select! {
        started = stoa_apiserver::Service::start(options) => started,
        () = cancelled => return Ok(None),
    };
    started.map(Some).map_err(|error| {
        let failure = cannot_run(args, error.has_left());
        match start_hint(args, &error) {
            Some(hint) => failure.with_cause(error).hint(hint),
            None => failure.with_cause(error),
        }
    })
}

pub(super) fn cannot_run(args: &Args, has_left: bool) -> CliError {
    let code = if has_left {
        CliExitCode::LeftCluster
    } else {
        CliExitCode::Failure
    };
    CliError::new(format!("server {} cannot run", args.name)).with_code(code)
}

/// Returns the remedy for a failed start, if it depends on the flags.
fn start_hint(args: &Args, error: &ServerStartError) -> Option<String> {
    if let Some(api) = error.existing_cluster() {
        return Some(join_command(args, api));
    }
    if matches!(
        error,
        ServerStartError::Listen { .. } | ServerStartError::Join(_)
    ) {
        return None;
    }
    let mut dirs = vec![args.data_dir.as_path()];
    dirs.extend(args.pki_dir.as_deref());
    data_owner::access_hint(error, &dirs)
}

/// Returns the command that rejoins this server to its former cluster.
fn join_command(args: &Args, api: &str) -> String {
    let data_dir = args.data_dir.display().to_string();
    let pki_dir = args.pki_dir.as_ref().map(|dir| dir.display().to_string());
    let url = format!("https://{api}");
    let flags = [
        ("--name", Some(&args.name)),
        ("--data-dir", Some(&data_dir)),
        ("--pki-dir", pki_dir.as_ref()),
        ("--listen", Some(&args.listen)),
        ("--peer-listen", Some(&args.peer_listen)),
        ("--advertise", args.advertise.as_ref()),
        ("--join", Some(&url)),
    ];
    let flags = flags
        .iter()
        .filter_map(|(flag, value)| Some((flag, (*value)?)));
    let words = flags.map(|(flag, value)| format!(" {flag} {}", quoted(value)));
    format!(
        "STOA_TOKEN=$(cat server-token) stoa server{}",
        words.collect::<String>()
    )
}
