//! `stoa-e2e systems`: runs the example of a stateful system on five simulated hosts.

use std::path::PathBuf;
use std::process::ExitCode;

use stoa_harness::multi_host::Options;
use stoa_harness::multi_host::systems::StatefulSystem;
use stoa_harness::{TestResult, host};

use super::scenarios;

/// The system and its distribution.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The system to run. Packages are installed once into STOA_E2E_CACHE.
    #[arg(value_enum, value_name = "NAME")]
    system: StatefulSystem,
    /// The directory of the system's unpacked distribution, in place of a package.
    #[arg(long, value_name = "DIR")]
    dist: Option<PathBuf>,
    /// The Pods' image, such as docker-archive:/FILE. The simulated hosts reach no registry
    /// [default: one made of this host's Java or PostgreSQL]
    #[arg(long)]
    image: Option<String>,
    /// Keep the files of the simulated hosts.
    #[arg(long)]
    keep: bool,
}

/// Installs the system, and runs it in new namespaces.
///
/// # Errors
/// Fails if the system cannot be installed, or this host cannot simulate hosts.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let options = Options {
        stoa: host::stoa_binary()?,
        old: None,
        keep: args.keep,
        rollouts: 0,
        resources: Vec::new(),
        short: false,
    };
    let dist = args.dist.as_deref().map(scenarios::resolve_binary);
    let (dist, image) = (dist.transpose()?, args.image.as_deref());
    // The namespaces have no network. The process in them finds everything in the cache.
    let installed = args.system.install(dist.as_deref(), image).await?;
    let chosen = [args.system];
    if let Some(code) = scenarios::reexec_in_namespaces(&chosen, || Ok(()))? {
        return Ok(code);
    }
    let run_one =
        async |_| scenarios::print_outcome(Box::pin(installed.run(&options)).await, false);
    Ok(scenarios::run("systems", &chosen, |_| None, run_one).await)
}
