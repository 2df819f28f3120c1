//! Finds out whether a job will run as its submitter's account. It then starts where a shell's would.

use k8s_openapi::api::authentication::v1::SelfSubjectReview;
use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt;
use serde_json::json;
use stoa_manifests::kinds::pool::{DEFAULT_POOL, POOLS_ANNOTATION};
use stoa_manifests::kinds::submitter::{RUN_AS_ANNOTATION, is_account_name, user_framework};

use crate::cluster::{CliRequest, ClusterConnection, decode, path_segment};
use crate::exit::CliResult;
use crate::output;

/// The user, in a namespace of colleagues.
#[derive(Debug)]
pub(in crate::command) struct Colleague {
    /// The Framework of her work, which gives her a share of the pool.
    pub(super) framework: String,
    pub(super) pool: String,
}

impl Colleague {
    /// Returns `None` for any other namespace, and for a user who can have no account.
    pub(in crate::command) async fn find(cluster: &ClusterConnection) -> CliResult<Option<Self>> {
        let path = format!("/api/v1/namespaces/{}", path_segment(&cluster.namespace));
        let namespace: Namespace = match cluster.send(CliRequest::get(path)).await {
            Ok(response) => decode(&response.value)?,
            // Submitting needs no permission for the Namespace, and reports a missing one itself.
            Err(error) if matches!(error.code(), Some(403 | 404)) => return Ok(None),
            Err(error) => return Err(cluster.to_cli_error(error)),
        };
        if !namespace.annotations().contains_key(RUN_AS_ANNOTATION) {
            return Ok(None);
        }

        let user = user_name(cluster).await?;
        if !is_account_name(&user) {
            output::warn(&[format!(
                "{user} is no name of an account, so the job runs as the namespace's user, without a home"
            )]);
            return Ok(None);
        }
        let pools = namespace.annotations().get(POOLS_ANNOTATION);
        let pool = pools
            .and_then(|list| list.split(',').next())
            .map_or(DEFAULT_POOL, str::trim);
        Ok(Some(Self {
            framework: user_framework(&user, pool),
            pool: pool.to_owned(),
        }))
    }
}

/// Returns the name under which the servers know this user.
pub(super) async fn user_name(cluster: &ClusterConnection) -> CliResult<String> {
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let review: SelfSubjectReview =
        decode(&cluster.fetch(CliRequest::post(path, &json!({}))).await?)?;
    let name = review.status.and_then(|status| status.user_info?.username);
    Ok(name.unwrap_or_default())
}
