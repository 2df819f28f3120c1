//! `stoa auth throttle`: limits the request rate of one user.

use clap::builder::NonEmptyStringValueParser;
use kube::ResourceExt;
use serde_json::json;
use stoa_manifests::kinds::{API_VERSION, Throttle, ThrottleSpec};

use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, items, path_segment};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::header::ObjectIdentity;
use crate::output;

const PATH: &str = "/apis/stoa.dev/v1/throttles";

/// Flags of `auth throttle`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The user, as printed by `stoa top clients`
    #[arg(value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Requests per second that each server accepts
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Reason, recorded in the Throttle object
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// End the user's limit
    #[arg(long, conflicts_with_all = ["rate", "reason"])]
    remove: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `auth throttle`.
pub(super) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.or(outer).cluster().await?;
    let existing = throttles_of(&cluster, &args.name).await?;
    if args.remove {
        return remove(&cluster, &args.name, &existing).await;
    }
    if super::own_user(&cluster).await?.username.as_ref() == Some(&args.name) {
        let error = CliError::new(format!("{} is your own user", args.name));
        return Err(error.hint("stop the client that shares your credentials, and give it its own"));
    }
    let spec = ThrottleSpec {
        user: args.name,
        requests_per_second: args.rate,
        reason: args.reason,
    };
    if existing.is_empty() {
        let object = json!({
            "apiVersion": API_VERSION, "kind": "Throttle", "metadata": {"generateName": "user-"}, "spec": spec,
        });
        let created = cluster.write(CliRequest::post(PATH, &object)).await?;
        return output::line(&format!(
            "throttle/{} created",
            ObjectIdentity::of(&created).name
        ));
    }
    // The lowest rate applies, so a new object could not raise it.
    for name in existing {
        let path = format!("{PATH}/{}", path_segment(&name));
        cluster
            .write(CliRequest::patch(path, MERGE_PATCH, &json!({"spec": spec})))
            .await?;
        output::line(&format!("throttle/{name} configured"))?;
    }
    Ok(())
}

/// Returns the names of the user's Throttles.
async fn throttles_of(cluster: &ClusterConnection, user: &str) -> CliResult<Vec<String>> {
    let list = cluster.fetch(CliRequest::get(PATH)).await?;
    let all = items::<Throttle>(list).into_iter();
    Ok(all
        .filter(|one| one.spec.user == user)
        .map(|one| one.name_any())
        .collect())
}

async fn remove(cluster: &ClusterConnection, user: &str, names: &[String]) -> CliResult {
    if names.is_empty() {
        return Err(
            CliError::new(format!("{user} is not throttled")).hint("see `stoa get throttles`")
        );
    }
    for name in names {
        let path = format!("{PATH}/{}", path_segment(name));
        cluster.write(CliRequest::delete(path, &json!({}))).await?;
        output::line(&format!("throttle/{name} deleted"))?;
    }
    Ok(())
}
