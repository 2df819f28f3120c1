//! Decides whether a rejected transaction is final, or may succeed as several requests.

use k8s_openapi::api::authentication::v1::{SelfSubjectReview, UserInfo};
use k8s_openapi::api::rbac::v1::Subject;
use serde_json::json;
use stoa_client::{ApiRequestError, FailureStatus};
use stoa_manifests::codec;

use super::{Options, PreparedObject, RBAC_GROUP, single};
use crate::cluster::{CliRequest, ClusterConnection};
use crate::exit::CliError;

/// Why a transaction did not apply its objects.
#[derive(Debug)]
pub(super) enum TransactionFailure {
    /// Nothing was written, and several requests may succeed.
    Unfit(CliError),
    /// Nothing was written, because the server refuses an object.
    Refused(CliError),
    /// The server did not decide. The error says whether anything may have been written.
    Failed(CliError),
}

/// Classifies the rejection of a transaction. `written` has the object of each operation.
pub(super) async fn of_transaction(
    cluster: &ClusterConnection,
    written: &[&PreparedObject],
    mut status: FailureStatus,
    options: Options,
) -> TransactionFailure {
    let Some(index) = status.operation_index().filter(|n| *n < written.len()) else {
        // The transaction is too large, not permitted, or has a verb that an older server lacks.
        let is_unfit = matches!(status.code, 400 | 403 | 404 | 413);
        let error = cluster.to_cli_error(status.into());
        return if is_unfit {
            TransactionFailure::Unfit(error)
        } else {
            TransactionFailure::Refused(error)
        };
    };

    // Users know the object by its document, and not by its operation.
    let prefix = format!("operations[{index}]");
    status.message = status.message.replacen(&format!("{prefix}: "), "", 1);
    status.fields.retain(|field| *field != prefix);
    of_object(
        cluster,
        &written[..index],
        written[index],
        status.into(),
        options,
    )
    .await
}

/// Classifies the failure to read or write an object that follows the writes of `earlier`.
pub(super) async fn of_object(
    cluster: &ClusterConnection,
    earlier: &[&PreparedObject],
    object: &PreparedObject,
    error: ApiRequestError,
    options: Options,
) -> TransactionFailure {
    let is_unfit = match &error {
        ApiRequestError::NoResponse(_) => {
            return TransactionFailure::Failed(cluster.to_cli_error(error));
        }
        // A webhook sees only stored objects. A policy sees those of the transaction too.
        ApiRequestError::Status(status) if status.is_dynamic_admission => {
            status.is_from_webhook && !earlier.is_empty()
        }
        ApiRequestError::Status(status) => match status.code {
            // A transaction cannot reach the kinds of an aggregated API. The dry runs that precede
            // separate requests find any other cause.
            400 => true,
            // A Service's addresses may need a permission too.
            403 | 404 | 422 => may_grant_to_caller(cluster, earlier).await,
            _ => false,
        },
    };
    let error = single::with_location(cluster, object, error, options);
    if is_unfit {
        TransactionFailure::Unfit(error)
    } else {
        TransactionFailure::Refused(error)
    }
}

/// Returns true if these writes may give the caller a permission, which counts only once it is stored.
async fn may_grant_to_caller(cluster: &ClusterConnection, written: &[&PreparedObject]) -> bool {
    let mut subjects: Vec<Subject> = Vec::new();
    for object in written.iter().filter(|it| it.kind.group == RBAC_GROUP) {
        if object.kind.kind.ends_with("Binding") {
            let own = codec::from_value::<Vec<Subject>>(&object.object["subjects"]);
            subjects.extend(own.unwrap_or_default());
        } else if !matches!(single::read_live(cluster, object).await, Ok(None)) {
            // A stored binding may name this role.
            return true;
        }
    }
    if subjects.is_empty() {
        return false;
    }
    let caller = caller(cluster).await;
    caller.is_none_or(|caller| subjects.iter().any(|subject| may_name(subject, &caller)))
}

async fn caller(cluster: &ClusterConnection) -> Option<UserInfo> {
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let response = cluster
        .fetch(CliRequest::post(path, &json!({})))
        .await
        .ok()?;
    let review: SelfSubjectReview = codec::from_value(&response).ok()?;
    review.status?.user_info
}

fn may_name(subject: &Subject, user: &UserInfo) -> bool {
    let name = user.username.as_deref().unwrap_or_default();
    match subject.kind.as_str() {
        "Group" => user.groups.iter().flatten().any(|it| *it == subject.name),
        "ServiceAccount" => name.rsplit(':').next() == Some(subject.name.as_str()),
        _ => name == subject.name,
    }
}
