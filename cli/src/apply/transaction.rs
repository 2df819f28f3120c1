//! Applies objects in one transaction: all of them, or none.

use std::time::Duration;

use stoa_client::transaction::{OMIT_MANAGED_FIELDS, PATH, UnresolvedTransaction};
use stoa_client::{Backoff, TransactionOutcome, submit};
use stoa_manifests::bundle::{Transaction, TransactionResult};

use super::plan::{self, ApplyPlan, PlanFailure};
use super::rejection::{self, TransactionFailure};
use super::single::with_write_params;
use super::{Applied, Options, PreparedObject};
use crate::cluster::{ClusterConnection, with_query};
use crate::exit::CliError;

/// How long to retry a transaction whose response was lost. Long enough for a leader election.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum attempts when other clients create and delete the same objects concurrently.
const ATTEMPTS_MAX: usize = 5;

/// Applies all of `objects`, in their order.
pub(super) async fn apply(
    cluster: &ClusterConnection,
    objects: &[PreparedObject],
    options: Options,
) -> Result<Vec<Applied>, TransactionFailure> {
    let mut assumes_new_tasks = plan::are_tasks_likely_new(cluster, objects, options).await;
    let mut attempts = 1..ATTEMPTS_MAX;
    loop {
        let plan = match ApplyPlan::new(cluster, objects, assumes_new_tasks, options).await {
            Ok(plan) => plan,
            Err(PlanFailure::Unfit(error)) => return Err(TransactionFailure::Unfit(error)),
            Err(PlanFailure::Unreadable(earlier, object, error)) => {
                let earlier = earlier.written();
                return Err(rejection::of_object(cluster, &earlier, object, error, options).await);
            }
        };
        let status = match send(cluster, &plan, options).await? {
            TransactionOutcome::Applied(result) => {
                options.warn(&result.warnings);
                return (plan.finish(result.results, options)).map_err(TransactionFailure::Failed);
            }
            TransactionOutcome::Unknown(unresolved) => return Err(unknown(cluster, unresolved)),
            TransactionOutcome::Rejected(status) => status,
        };

        let is_stale = assumes_new_tasks || plan.is_outdated_by(&status);
        if !is_stale || attempts.next().is_none() {
            return Err(rejection::of_transaction(cluster, &plan.written(), status, options).await);
        }
        assumes_new_tasks = false;
    }
}

async fn send(
    cluster: &ClusterConnection,
    plan: &ApplyPlan<'_>,
    options: Options,
) -> Result<TransactionOutcome, TransactionFailure> {
    let operations = plan.operations().map_err(TransactionFailure::Unfit)?;
    if operations.is_empty() {
        return Ok(TransactionOutcome::Applied(TransactionResult::default()));
    }

    let mut path = with_write_params(PATH, options);
    if options.force_conflicts {
        path = with_query(&path, &[("force", "true")]);
    }
    if options.atomic {
        path = with_query(&path, &[(OMIT_MANAGED_FIELDS, "true")]);
    }
    let transaction = Transaction::new(Vec::new(), operations);
    let backoff = Backoff::exponential(100, 1_000);
    // Fail immediately, unless the transaction may already have been committed.
    let should_retry = |unresolved: &UnresolvedTransaction| {
        unresolved.may_be_written && unresolved.elapsed < RETRY_TIMEOUT
    };
    Ok(submit(cluster.client(), &path, transaction, backoff, should_retry).await)
}

fn unknown(cluster: &ClusterConnection, unresolved: UnresolvedTransaction) -> TransactionFailure {
    let last = cluster.to_cli_error(unresolved.last_error);
    let failure = if unresolved.may_be_written {
        CliError::new(format!(
            "it is not known whether anything was applied: {last}"
        ))
        .hint("run the same command again; objects that were already applied stay unchanged")
    } else {
        CliError::new(format!("nothing was applied: {last}"))
    };
    TransactionFailure::Failed(failure.with_code(last.code()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use stoa_client::edge::failover::ServerEndpoint;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::apply::ApplyAction;
    use crate::kinds::Kinds;

    /// Reads one complete request.
    async fn read(stream: &mut TcpStream) -> String {
        let mut bytes = Vec::new();
        let mut part = [0; 4_096];
        loop {
            let count = stream.read(&mut part).await.unwrap();
            assert!(count > 0, "the client left in the middle of a request");
            bytes.extend_from_slice(&part[..count]);
            let text = String::from_utf8(bytes.clone()).unwrap();
            let Some((head, body)) = text.split_once("\r\n\r\n") else {
                continue;
            };
            let mut lines = head.lines().map(str::to_lowercase);
            let length = lines.find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            if body.len() >= length.unwrap_or(0) {
                return text;
            }
        }
    }

    /// A fake server with no objects. It drops the connection on the first transaction and responds
    /// to the second.
    async fn serve(listener: TcpListener) -> Vec<Value> {
        let mut transactions = Vec::new();
        while transactions.len() < 2 {
            let (mut stream, _) = listener.accept().await.unwrap();
            let request = read(&mut stream).await;
            let (code, response) = if request.starts_with("GET ") {
                (
                    404,
                    json!({"code": 404, "reason": "NotFound", "message": "no"}),
                )
            } else {
                let body = request.split_once("\r\n\r\n").unwrap().1;
                transactions.push(serde_json::from_str(body).unwrap());
                if transactions.len() == 1 {
                    continue;
                }
                let result = json!({
                    "apiVersion": "stoa.dev/v1", "kind": "TransactionResult", "revision": "7",
                    "results": [{"metadata": {"name": "x", "resourceVersion": "7"}}],
                });
                (200, result)
            };
            let response = response.to_string();
            let head = format!("HTTP/1.1 {code} X\r\nconnection: close\r\ncontent-length: ");
            let text = format!("{head}{}\r\n\r\n{response}", response.len());
            stream.write_all(text.as_bytes()).await.unwrap();
        }
        transactions
    }

    #[tokio::test]
    async fn a_lost_response_is_retried() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = tokio::spawn(serve(listener));
        let config = kube::Config::new(url.parse().unwrap());
        let cluster = ClusterConnection::new(
            vec![ServerEndpoint {
                config,
                proxy: None,
            }],
            "a test".to_owned(),
        )
        .unwrap();
        let ready = PreparedObject {
            kind: Kinds::built_in().resolve("task").unwrap().clone(),
            namespace: "default".to_owned(),
            name: "x".parse().unwrap(),
            object: json!({"metadata": {"name": "x"}, "spec": {"framework": "f"}}),
            location: "x.yaml".to_owned(),
        };
        let applied = apply(&cluster, &[ready], Options::default()).await.unwrap();
        assert_eq!(applied[0].action, ApplyAction::Created);
        assert_eq!(applied[0].object["metadata"]["resourceVersion"], "7");
        let sent = server.await.unwrap();
        assert!(sent[0]["requestId"].is_string());
        assert_eq!(sent[0], sent[1]);
    }
}
