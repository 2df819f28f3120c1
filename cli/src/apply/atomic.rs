//! `stoa apply --atomic`: applies all objects in one transaction, or none and reports why.

use std::time::Duration;

use client::transaction::{PATH, UnresolvedTransaction};
use client::{ApiRequestError, Backoff, TransactionOutcome, submit};
use manifests::bundle::{Transaction, TransactionOperation, TransactionTarget, TransactionVerb};
use objects::registry::builtin::admission;
use objects::strategic::three_way;
use serde_json::Value;

use super::single::{action_taken, with_write_params};
use super::{Applied, ApplyAction, Options, PreparedObject};
use crate::cluster::{ClusterConnection, with_query};
use crate::effect::WriteMode;
use crate::exit::{self, CliError};
use crate::header::ObjectIdentity;

/// How long to retry a transaction whose response was lost. Long enough for a leader election.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum attempts when other clients write the same objects concurrently.
const ATTEMPTS_MAX: usize = 5;

/// Applies all of `ready` in one transaction.
pub(super) async fn apply(
    cluster: &ClusterConnection,
    ready: &[PreparedObject],
    options: Options,
) -> exit::CliResult<Vec<Applied>> {
    if options.dry_run {
        return Err(
            CliError::usage("--atomic and --dry-run=server cannot be combined")
                .hint("use --dry-run=client, or omit --atomic for the dry run"),
        );
    }
    let mut refused = None;
    for _ in 0..ATTEMPTS_MAX {
        let plan = plan(cluster, ready).await?;
        let transaction = Transaction::new(Vec::new(), operations(&plan));
        if transaction.operations.is_empty() {
            return finish(plan, Vec::new());
        }
        let path = with_query(PATH, &[("fieldValidation", options.validation.as_str())]);
        match send(cluster, &path, transaction, options).await {
            TransactionOutcome::Applied(result) => return finish(plan, result.results),
            TransactionOutcome::Rejected(denial) => {
                let denied = ApiRequestError::from(denial);
                if !denied.is_conflict() && !denied.is_already_exists() {
                    return Err(nothing_applied(
                        &cluster.to_cli_error(denied),
                        &locations(&plan),
                    ));
                }
                refused = Some(denied);
            }
            TransactionOutcome::Unknown(unresolved) if unresolved.may_be_written => {
                let last = cluster.to_cli_error(unresolved.last_error);
                let text = format!(
                    "it is not known whether anything was applied: {}",
                    last.text()
                );
                return Err(CliError::new(text).with_code(last.code()).hint(
                    "run the same command again; objects that were already applied stay unchanged",
                ));
            }
            TransactionOutcome::Unknown(unresolved) => {
                return Err(nothing_applied(
                    &cluster.to_cli_error(unresolved.last_error),
                    &locations(&plan),
                ));
            }
        }
    }
    let last = refused.map_or_else(
        || CliError::new("no request was sent"),
        |e| cluster.to_cli_error(e),
    );
    Err(nothing_applied(&last, &[]))
}

/// Warns of each changed webhook configuration that precedes other changes: the server calls only
/// stored webhooks.
pub(super) fn webhook_warnings(applied: &[Applied]) -> Vec<String> {
    let changed = applied
        .iter()
        .rev()
        .filter(|one| one.action != ApplyAction::Unchanged);
    changed
        .skip_while(|one| one.kind.group == admission::GROUP)
        .filter(|one| matches!(one.kind.id(), (admission::GROUP, admission::MUTATING | admission::VALIDATING)))
        .map(|one| format!("{} takes effect after this transaction; to admit the other objects with it, apply it first", one.label()))
        .collect()
}

/// Creates all of `new` in one transaction. Returns `None` if that did not succeed.
pub(super) async fn try_create(
    cluster: &ClusterConnection,
    new: impl IntoIterator<Item = &PreparedObject>,
    options: Options,
) -> Option<Vec<Applied>> {
    let mut plan = Vec::new();
    for one in new {
        plan.push(plan_create(one, one.merged(None)));
    }
    let transaction = Transaction::new(Vec::new(), operations(&plan));
    match send(
        cluster,
        &with_write_params(PATH, options),
        transaction,
        options,
    )
    .await
    {
        TransactionOutcome::Applied(result) => finish(plan, result.results).ok(),
        TransactionOutcome::Rejected(_) | TransactionOutcome::Unknown(_) => None,
    }
}

/// Sends a transaction and prints its warnings.
async fn send(
    cluster: &ClusterConnection,
    path: &str,
    transaction: Transaction,
    options: Options,
) -> TransactionOutcome {
    let backoff = Backoff::exponential(100, 1_000);
    // Fail immediately, unless the transaction may already have been committed.
    let should_retry = |unresolved: &UnresolvedTransaction| {
        unresolved.may_be_written && unresolved.elapsed < RETRY_TIMEOUT
    };
    let outcome = submit(cluster.client(), path, transaction, backoff, should_retry).await;
    if let TransactionOutcome::Applied(result) = &outcome {
        options.warn(&result.warnings);
    }
    outcome
}

/// Returns the manifest location of each operation in the transaction.
fn locations(plan: &[PlannedApply<'_>]) -> Vec<String> {
    let sent = plan
        .iter()
        .filter(|step| step.action != ApplyAction::Unchanged);
    sent.map(|step| step.prepared.location.clone()).collect()
}

/// Builds the "nothing was applied" error. The hint maps each `operations[3]` in the server's
/// message to its manifest location.
fn nothing_applied(failure: &CliError, locations: &[String]) -> CliError {
    let text = failure.text();
    let named = locations
        .iter()
        .enumerate()
        .filter_map(|(index, location)| {
            let operation = format!("operations[{index}]");
            text.contains(&operation)
                .then(|| format!("{operation} is {location}"))
        });
    let hint = named.collect::<Vec<_>>().join("\n");
    let failure = CliError::new(format!("nothing was applied: {text}")).with_code(failure.code());
    if hint.is_empty() {
        failure
    } else {
        failure.hint(hint)
    }
}

/// The planned action for one object.
#[derive(Debug)]
struct PlannedApply<'a> {
    prepared: &'a PreparedObject,
    action: ApplyAction,
    /// The live object, or null if it does not exist.
    live: Value,
    /// The object or patch to send, or null if nothing changes.
    body: Value,
}

async fn plan<'a>(
    cluster: &ClusterConnection,
    prepared: &'a [PreparedObject],
) -> exit::CliResult<Vec<PlannedApply<'a>>> {
    let mut steps = Vec::new();
    for prepared in prepared {
        let live = cluster
            .find(
                &prepared
                    .kind
                    .object_path(&prepared.namespace, &prepared.name),
            )
            .await?;
        let wanted = prepared.merged(live.as_ref());
        if !three_way::annotations_fit(&wanted) {
            let text = format!(
                "{}: {} is too large for --atomic",
                prepared.location, prepared.name
            );
            return Err(CliError::new(text).hint(
                "--atomic stores a copy of each object in its annotations, which are limited to \
                 256 KiB; apply this object separately, without --atomic",
            ));
        }
        steps.push(match live {
            None => plan_create(prepared, wanted),
            Some(live) => plan_update(prepared, live, &wanted),
        });
    }
    Ok(steps)
}

fn plan_create(prepared: &PreparedObject, wanted: Value) -> PlannedApply<'_> {
    PlannedApply {
        prepared,
        action: ApplyAction::Created,
        live: Value::Null,
        body: wanted,
    }
}

fn plan_update<'a>(prepared: &'a PreparedObject, live: Value, wanted: &Value) -> PlannedApply<'a> {
    let (action, body) = if *wanted == live {
        (ApplyAction::Unchanged, Value::Null)
    } else {
        let mut patch = Value::from(three_way::merge_patch(&live, wanted));
        // The patch is only valid for the resourceVersion that it was computed against.
        patch["metadata"]["resourceVersion"] = ObjectIdentity::of(&live).resource_version.into();
        (ApplyAction::Configured, patch)
    };
    PlannedApply {
        prepared,
        action,
        live,
        body,
    }
}

fn operations(plan: &[PlannedApply<'_>]) -> Vec<TransactionOperation> {
    let operations = plan.iter().filter_map(|step| {
        let verb = match step.action {
            ApplyAction::Created => TransactionVerb::Create,
            ApplyAction::Configured => TransactionVerb::Patch,
            ApplyAction::Unchanged => return None,
        };
        Some(TransactionOperation {
            target: target(step.prepared),
            subresource: None,
            verb,
            body: step.body.clone(),
        })
    });
    operations.collect()
}

fn target(ready: &PreparedObject) -> TransactionTarget {
    TransactionTarget {
        api_version: ready.kind.api_version(),
        resource: ready.kind.plural.clone(),
        namespace: ready.kind.namespaced.then(|| ready.namespace.clone()),
        name: ready.name.to_string(),
    }
}

fn finish(plan: Vec<PlannedApply<'_>>, results: Vec<Value>) -> exit::CliResult<Vec<Applied>> {
    let mut results = results.into_iter();
    let applied = plan.into_iter().map(|step| {
        let PlannedApply {
            prepared,
            action,
            live,
            ..
        } = step;
        if action == ApplyAction::Unchanged {
            return Ok(Applied::new(
                prepared,
                None,
                action,
                live,
                WriteMode::Persisted,
            ));
        }
        let object = results
            .next()
            .ok_or_else(|| CliError::new("the server returned fewer objects than were sent"))?;
        let before = (action == ApplyAction::Configured).then_some(&live);
        // The server's defaults may have undone the change.
        let action = before.map_or(action, |it| action_taken(it, &object, Options::default()));
        Ok(Applied::new(
            prepared,
            before,
            action,
            object,
            WriteMode::Persisted,
        ))
    });
    applied.collect()
}

#[cfg(test)]
mod tests {
    use client::edge::failover::ServerEndpoint;
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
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
