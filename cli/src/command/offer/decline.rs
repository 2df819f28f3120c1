//! `stoa offer decline`.

use kube::ResourceExt;
use serde_json::json;
use stoa_manifests::kinds::{Offer, Refusal};

use super::search::{OfferSearchFlags, check_external};
use super::{OfferResponder, name_parser, refusal};
use crate::cluster::{CliRequest, ClusterConnection};
use crate::exit::{CliResult, PartialFailure};
use crate::name::TargetName;
use crate::output;
use crate::selection::run_all;

/// Flags of `offer decline`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Offers to decline
    #[arg(required_unless_present = "framework", value_parser = name_parser("offer"), value_name = "OFFER")]
    offers: Vec<TargetName>,
    /// Decline the open offers of this framework
    #[arg(long, conflicts_with = "offers", value_parser = name_parser("framework"), value_name = "NAME")]
    framework: Option<TargetName>,
    #[command(flatten)]
    search: OfferSearchFlags,
}

/// Runs `offer decline`.
pub(super) async fn run(args: &Args, responder: &OfferResponder) -> CliResult {
    let cluster = &responder.cluster;
    let body = json!(Refusal {
        refuse_seconds: Some(responder.refuse_seconds),
    });
    let mut failure = PartialFailure::default();
    let names = select(args, cluster).await?;
    let declines = names.iter().map(async |name| {
        let request = CliRequest::post(responder.path(name, "decline"), &body);
        match cluster.send(request).await {
            Ok(response) => {
                output::warn(&response.warnings);
                responder.write.print(&response.value, "declined")
            }
            // It has ended since it was listed, and the user did not name it.
            Err(error) if args.offers.is_empty() && refusal::has_offer_ended(&error) => Ok(()),
            Err(error) => Err(refusal::explain(
                cluster,
                error,
                &format!("decline {name}"),
                &[],
            )),
        }
    });
    run_all(declines, &mut failure).await;
    failure.result()
}

async fn select(args: &Args, cluster: &ClusterConnection) -> CliResult<Vec<String>> {
    let Some(framework) = args.framework.as_deref() else {
        return Ok(args.offers.iter().map(ToString::to_string).collect());
    };
    check_external(cluster, framework).await?;
    let mut offers = args.search.list(cluster).await?;
    // Offers that are only shared with it stay: a decline would end them for their own framework.
    offers.retain(|offer| offer.spec.framework == framework);
    if offers.is_empty() {
        output::warn(&[args.search.nothing_found(framework)]);
    }
    Ok(offers.iter().map(Offer::name_any).collect())
}
