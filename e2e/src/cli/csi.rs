//! `stoa-e2e csi`: takes CSI volumes through their lives with a fault at every call.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::path::PathBuf;
use std::process::ExitCode;

use clap::ValueEnum;
use stoa_harness::TestResult;
use stoa_harness::csi::{self, CsiCampaign, CsiFault};

/// Flags of `stoa-e2e csi`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The fault to inject; may be repeated. By default, each in turn, and then all at once.
    #[arg(long)]
    fault: Vec<CsiFault>,
    /// Instead, use this build of kubernetes-csi/csi-driver-host-path. Needs root.
    #[arg(long, value_name = "PROGRAM", conflicts_with = "fault")]
    host_path: Option<PathBuf>,
}

/// Runs the campaign.
///
/// # Errors
/// Fails if a guarantee is violated.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    if let Some(program) = &args.host_path {
        Box::pin(csi::run_host_path(&program.canonicalize()?)).await?;
        println!("the plugin accepted every call, and nothing is left");
        return Ok(ExitCode::SUCCESS);
    }
    let all = CsiFault::value_variants();
    let rounds: Vec<&[CsiFault]> = if args.fault.is_empty() {
        all.chunks(1).chain([all]).collect()
    } else {
        vec![&args.fault]
    };
    let mut campaign = Box::pin(CsiCampaign::start(3)).await?;
    for faults in rounds {
        let total = Box::pin(campaign.run_lives(faults)).await?;
        println!("{faults:?}: no volume lost, leaked or attached twice; {total} faults so far");
    }
    Box::pin(campaign.finish()).await?;
    println!("abandoned, static, inline and ReadWriteOncePod volumes and a lost agent passed");
    Ok(ExitCode::SUCCESS)
}
