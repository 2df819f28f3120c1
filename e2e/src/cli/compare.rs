//! `stoa-e2e compare`: compares the defaults and validation of Pods with kube-apiserver's.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

use std::path::PathBuf;
use std::process::ExitCode;

use harness::{ClusterConfig, TestCluster, TestResult, compare, connect};

/// Flags of `stoa-e2e compare`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The kubeconfig of a Kubernetes cluster. It gets only dry runs, in the namespace `default`
    /// [default: recorded responses]
    #[arg(long, value_name = "KUBECONFIG")]
    peer: Option<PathBuf>,
    /// Write the peer's responses to this file.
    #[arg(long, value_name = "FILE", requires = "peer")]
    record: Option<PathBuf>,
}

/// Prints each difference. The exit code is 1 if there is any.
///
/// # Errors
/// Fails if a server cannot be started or reached.
pub(crate) async fn run(args: &Args) -> TestResult<ExitCode> {
    let peer = match &args.peer {
        Some(path) => compare::create_all(&connect::from_kubeconfig(path).await?).await?,
        None => compare::recorded()?,
    };
    if let Some(path) = &args.record {
        std::fs::write(path, compare::to_record(&peer)?)?;
    }
    let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
    let stoa = compare::create_all(&cluster.client("s1").await?).await?;
    cluster.finish();
    let differences = compare::differences(&stoa, &peer);
    for difference in &differences {
        println!("{difference}");
    }
    println!("{} of {} Pods differ", differences.len(), stoa.len());
    Ok(ExitCode::from(u8::from(!differences.is_empty())))
}
