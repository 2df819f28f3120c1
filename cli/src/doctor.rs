//! `stoa doctor`: reads this host's configuration, and prints the findings of the agent's checks.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use stoa_agent::FindingLevel::{Failed, Skipped, Warning};
use stoa_agent::{DoctorPlan, HostFinding};

use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::{agent, config, output, server, up};

/// Flags of `doctor`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The agent's configuration file [default: /etc/stoa/agent.yaml, if no file is named]
    #[arg(long, value_name = "FILE")]
    agent_config: Option<PathBuf>,
    /// The server's configuration file [default: /etc/stoa/server.yaml, if no file is named]
    #[arg(long, value_name = "FILE")]
    server_config: Option<PathBuf>,
    /// The agent's data directory, instead of the configured one
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// API server URLs, instead of the configured ones
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    server: Vec<String>,
    /// Also exit with 1 after a warning or a skipped check
    #[arg(long)]
    strict: bool,
}

/// Checks the host. Exits with 1 if a check fails.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let mut findings = Vec::new();
    let plan = plan(&args, outer, &mut findings);
    findings.extend(plan.check().await);
    findings.extend(up::rootless::check_host().await);
    for finding in &findings {
        output::line(&finding.to_string())?;
    }
    let count = |level| findings.iter().filter(|it| it.level == level).count();
    let [failed, warnings, skipped] = [Failed, Warning, Skipped].map(count);
    output::line(&format!(
        "\nfailed: {failed}, warnings: {warnings}, skipped: {skipped}"
    ))?;
    if failed > 0 || (args.strict && warnings + skipped > 0) {
        return Err(CliError::silent(CliExitCode::Failure));
    }
    Ok(())
}

fn plan(args: &Args, outer: &ConnectionFlags, findings: &mut Vec<HostFinding>) -> DoctorPlan {
    let mut plan = DoctorPlan::default();
    let server_file = args.server_config.as_deref();
    let agent_file = args.agent_config.as_deref();
    if (server_file.is_some() || agent_file.is_none())
        && let Some(flags) = load::<server::Args>(server_file, config::SERVER_FILE, findings)
        && let Err(error) = flags.add_checks(&mut plan)
    {
        findings.push(invalid(&error));
    }
    plan.agent_dir.clone_from(&args.data_dir);
    if (agent_file.is_some() || server_file.is_none())
        && let Some(flags) = load::<agent::Args>(agent_file, config::AGENT_FILE, findings)
    {
        flags.add_checks(&mut plan);
    }
    if let Some(servers) = [&args.server, &outer.servers]
        .into_iter()
        .find(|it| !it.is_empty())
    {
        plan.servers.clone_from(servers);
    }
    plan
}

/// Returns the flags in the `named` file, or else in the `packaged` one, or else the defaults.
fn load<A: clap::Args>(
    named: Option<&Path>,
    packaged: &str,
    findings: &mut Vec<HostFinding>,
) -> Option<A> {
    let file = named.unwrap_or(Path::new(packaged));
    let path = file.display();
    let (flags, message) = match File::open(file) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            let message = format!("cannot read {path}, so its ports, disk and servers are unknown");
            findings.push(Skipped.finding("config", message, "run `stoa doctor` as root"));
            return None;
        }
        Err(error) if error.kind() == ErrorKind::NotFound && named.is_none() => (
            config::parse(None),
            format!("no {path}: using the default flags"),
        ),
        Ok(_) | Err(_) => (config::parse(Some(file)), path.to_string()),
    };
    findings.push(
        flags
            .as_ref()
            .map_or_else(invalid, |_| HostFinding::passed("config", message)),
    );
    flags.ok()
}

fn invalid(error: &CliError) -> HostFinding {
    let remedy = "correct the file; its keys are the flags of `stoa server` or `stoa agent`";
    Failed.finding(
        "config",
        error.text().lines().next().unwrap_or_default(),
        remedy,
    )
}
