//! Executes mutating operator API calls with the caller's permissions.

use std::collections::BTreeMap;
use std::time::Duration;

use http::StatusCode;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::{Value, json};
use stoa_client::Api;
use stoa_client::{Backoff, TransactionOutcome, submit, transaction};
use stoa_manifests::bundle::{
    Transaction, TransactionGuard, TransactionOperation, TransactionResult, TransactionVerb,
};
use stoa_manifests::kinds::{Framework, Task};
use tokio::time::sleep;

use super::now;
use crate::auth::MesosCaller;
use crate::operator::OperatorContext;
use crate::operator::change::{agents, maintenance, pools, reservations};
use crate::operator::error::OperatorError;
use crate::operator::message::{has_ended, id};
use crate::operator::quota::{self, QuotaCheckFailure, RoleQuotaRequest};
use crate::operator::snapshot::{OperatorSnapshot, SnapshotKey, mesos_framework_id};

/// How long to retry a transaction whose outcome is unknown.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of passes over the tasks of a draining agent. A single pass is not enough,
/// because some tasks may still be launching.
const DRAIN_PASSES: usize = 8;

/// Maximum attempts to plan a change that conflicts with other writes.
const ATTEMPTS_MAX: usize = 8;

/// Delay before a change is planned again after a conflict. It gives the cache time to receive the
/// conflicting write.
const REPLAN_DELAY: Duration = Duration::from_millis(50);

/// The context of one mutating call.
struct OperatorCallContext<'a> {
    context: &'a OperatorContext,
    caller: &'a MesosCaller,
    snapshot: OperatorSnapshot,
}

/// Executes a mutating call and returns the success status code.
pub(crate) async fn perform(
    context: &OperatorContext,
    caller: &MesosCaller,
    kind: &str,
    body: &Value,
) -> Result<StatusCode, OperatorError> {
    let call = OperatorCallContext {
        context,
        caller,
        snapshot: context.cache.snapshot(&context.master.client).await?,
    };
    let snapshot = &call.snapshot;
    let agent = id(&body["agent_id"]);
    // Authorize before planning the change, because a plan and its errors reveal information about
    // the objects that were read.
    if let Some((operation, plural)) = reservations::operation(kind) {
        let removes = matches!(operation, "UNRESERVE" | "DESTROY");
        call.require_either([if removes { "delete" } else { "create" }, "patch"], plural)?;
        return call.convert_resources(operation, body).await;
    }
    match kind {
        "TEARDOWN" => {}
        "UPDATE_WEIGHTS" | "UPDATE_QUOTA" | "SET_QUOTA" | "REMOVE_QUOTA" => {
            call.require("list", "resourcepools", ("", ""))?
        }
        _ => call.require("list", "agents", ("", ""))?,
    }
    let operations = match kind {
        "TEARDOWN" => return call.teardown(id(&body["framework_id"])).await,
        "DRAIN_AGENT" => {
            let request = agents::DrainAgentCall::parse(body)?;
            return call.drain(agent, request).await;
        }
        "MARK_AGENT_GONE" => match agents::mark_gone(snapshot, agent)? {
            agents::MarkGonePlan::AlreadyGone => Vec::new(),
            agents::MarkGonePlan::Remove(operation) => vec![operation],
        },
        "DEACTIVATE_AGENT" => vec![agents::deactivate(snapshot, agent)?],
        "REACTIVATE_AGENT" => vec![agents::reactivate(snapshot, agent)?],
        "UPDATE_MAINTENANCE_SCHEDULE" => {
            maintenance::update_schedule(snapshot, &body["schedule"], now())?
        }
        "START_MAINTENANCE" => maintenance::start(snapshot, body, now())?,
        "STOP_MAINTENANCE" => maintenance::stop(snapshot, body, now())?,
        "UPDATE_WEIGHTS" => pools::update_weights(snapshot, &body["weight_infos"])?,
        "UPDATE_QUOTA" => {
            let request = body.clone().into();
            let wanted = quota::parse_update(&request).map_err(OperatorError::bad_request)?;
            call.plan_quotas(&wanted, request.force, false)?
        }
        "SET_QUOTA" => {
            let request = &body["quota_request"].clone().into();
            let wanted = quota::parse_set(request, snapshot).map_err(OperatorError::bad_request)?;
            call.plan_quotas(&[wanted], request.force, true)?
        }
        "REMOVE_QUOTA" => {
            let role = body["role"].as_str().unwrap_or_default();
            let wanted = quota::parse_remove(role, snapshot).map_err(OperatorError::bad_request)?;
            pools::update_quotas(snapshot, &[wanted])
        }
        other => {
            return Err(OperatorError::not_implemented(format!(
                "Stoa does not support {other}"
            )));
        }
    };
    call.commit(Vec::new(), operations).await?;
    Ok(StatusCode::OK)
}

impl OperatorCallContext<'_> {
    fn require(&self, verb: &str, plural: &str, object: (&str, &str)) -> Result<(), OperatorError> {
        self.caller
            .require_in(verb, plural, object)
            .map_err(OperatorError::forbidden)
    }

    /// Checks that the caller may use at least one of two verbs on `plural` in the caller's
    /// namespace.
    fn require_either(
        &self,
        [first, second]: [&str; 2],
        plural: &str,
    ) -> Result<(), OperatorError> {
        let own = (self.caller.namespace.as_str(), "");
        self.require(second, plural, own)
            .or_else(|_denied| self.require(first, plural, own))
    }

    /// Finds the active framework with this id. A framework in the caller's namespace is preferred.
    /// Otherwise exactly one of the frameworks visible to the caller must match. The form
    /// `NAMESPACE:ID` selects a namespace explicitly.
    fn find_framework(&self, id: &str) -> Result<(&SnapshotKey, &Framework), OperatorError> {
        let known = self.snapshot.frameworks.iter().filter(|(key, framework)| {
            let may = |verb, name| self.caller.may(verb, "frameworks", (&key.0, name));
            let own = mesos_framework_id(key, framework);
            let qualified = id
                .split_once(':')
                .filter(|(namespace, _)| *namespace == key.0);
            let is_named = own == id || qualified.is_some_and(|(_, id)| id == own || id == key.1);
            is_named && (may("list", "") || may("delete", &key.1))
        });
        let (own, others): (Vec<_>, Vec<_>) =
            known.partition(|(key, _)| key.0 == self.caller.namespace);
        let mut found = if own.is_empty() { others } else { own };
        found.retain(|(_, framework)| !has_ended(framework));
        match found.as_slice() {
            [] => {
                self.require_either(["delete", "list"], "frameworks")?;
                Err(OperatorError::bad_request(
                    "No framework found with specified ID",
                ))
            }
            [(key, framework)] => Ok((key, framework)),
            [_, _, ..] => Err(OperatorError::conflict(format!(
                "Several namespaces have a framework '{id}': specify one as NAMESPACE:{id}"
            ))),
        }
    }

    /// Submits the operations as one transaction.
    async fn commit(
        &self,
        guards: Vec<TransactionGuard>,
        operations: Vec<TransactionOperation>,
    ) -> Result<(), OperatorError> {
        if operations.is_empty() {
            return Ok(());
        }
        // Authorize here, although the API does so again. The API's error would reveal the object's
        // name, and the API does not confine local programs to their namespace.
        for TransactionOperation { target, verb, .. } in &operations {
            let verb = match verb {
                TransactionVerb::Create => "create",
                TransactionVerb::Update => "update",
                TransactionVerb::Patch
                | TransactionVerb::Apply
                | TransactionVerb::ThreeWayMerge
                | TransactionVerb::ServerSideApply => "patch",
                TransactionVerb::Delete => "delete",
            };
            let namespace = target.namespace.as_deref().unwrap_or_default();
            self.require(verb, &target.resource, (namespace, &target.name))?;
        }
        let kinds = operations
            .iter()
            .map(|one| (one.target.resource.clone(), one.verb));
        let kinds: Vec<(String, TransactionVerb)> = kinds.collect();
        let transaction = Transaction::new(guards, operations);
        let backoff = Backoff::exponential(50, 1_000);
        let outcome = submit(
            &self.caller.client,
            transaction::PATH,
            transaction,
            backoff,
            |unresolved| unresolved.elapsed < TRANSACTION_TIMEOUT,
        );
        let result = match outcome.await {
            TransactionOutcome::Applied(result) => result,
            TransactionOutcome::Rejected(failure) => return Err(failure.into()),
            TransactionOutcome::Unknown(unresolved) => return Err(unresolved.into()),
        };
        for (plural, version) in written_versions(&kinds, &result) {
            self.context.cache.wait_for_version(plural, version).await;
        }
        Ok(())
    }

    /// Changes the reservations or volumes on an agent. The new amounts are computed from the current ones, so
    /// the change is planned again after a conflict.
    async fn convert_resources(
        &self,
        kind: &str,
        body: &Value,
    ) -> Result<StatusCode, OperatorError> {
        let mut snapshot = self.snapshot.clone();
        let mut tries = 1;
        let author = (
            self.caller.namespace.as_str(),
            self.caller.principal.as_deref(),
        );
        loop {
            let planned = reservations::plan(&snapshot, author, kind, body).map_err(|error| {
                // The amounts in the original message include usage by other namespaces, so hide
                // them from callers who may not list agents.
                if error.code == StatusCode::CONFLICT
                    && !self.caller.may("list", "agents", ("", ""))
                {
                    return OperatorError::conflict(
                        "The agent does not have enough free or reserved resources",
                    );
                }
                error
            })?;
            match self.commit(planned.guards, planned.operations).await {
                Err(error) if error.code == StatusCode::CONFLICT && tries < ATTEMPTS_MAX => {
                    tries += 1
                }
                done => return done.map(|()| StatusCode::ACCEPTED),
            }
            sleep(REPLAN_DELAY).await;
            snapshot = self
                .context
                .cache
                .snapshot(&self.context.master.client)
                .await?;
        }
    }

    /// Returns the writes that set these quotas. Fails if the quotas do not pass the usage and
    /// capacity checks, unless `force` is set.
    fn plan_quotas(
        &self,
        wanted: &[RoleQuotaRequest],
        force: bool,
        is_set_quota: bool,
    ) -> Result<Vec<TransactionOperation>, OperatorError> {
        for one in wanted {
            let pool = ("", one.pool.as_str());
            self.require("create", "resourcepools", pool)
                .or_else(|_denied| self.require("patch", "resourcepools", pool))?;
        }
        let objection = if force {
            None
        } else {
            quota::check(&self.snapshot, wanted)
        };
        match objection {
            None => Ok(pools::update_quotas(&self.snapshot, wanted)),
            // SET_QUOTA has no explicit limit: its guarantee also serves as the limit.
            Some(QuotaCheckFailure::Overcommitted(reason)) if is_set_quota => {
                Err(OperatorError::conflict(reason))
            }
            Some(
                QuotaCheckFailure::Consumed(reason) | QuotaCheckFailure::Overcommitted(reason),
            ) => Err(OperatorError::bad_request(format!(
                "Invalid QuotaConfig: {reason}"
            ))),
        }
    }

    /// Ends a framework permanently. The controllers stop its tasks.
    async fn teardown(&self, framework: &str) -> Result<StatusCode, OperatorError> {
        let ((namespace, name), known) = self.find_framework(framework)?;
        self.require("delete", "frameworks", (namespace, name))?;
        if known.spec.mesos.is_none() {
            return Err(OperatorError::bad_request(format!(
                "Framework '{framework}' is not a Mesos framework: remove it with `stoa delete \
                 framework {name} -n {namespace}`"
            )));
        }
        // Users may not write a framework's status, so use the server's client. The caller's delete
        // permission, checked above, authorizes the write.
        let frameworks: Api<Framework> =
            Api::namespaced(self.context.master.client.clone(), namespace);
        let patch = json!({"status": {"endedAt": MicroTime(now())}});
        let patch = Patch::Merge(&patch);
        let ended = frameworks
            .patch_status(name, &PatchParams::default(), &patch)
            .await;
        let version = ended.map_err(to_operator_error)?.metadata.resource_version;
        let version = version.and_then(|version| version.parse().ok());
        self.context
            .cache
            .wait_for_version("frameworks", version.unwrap_or_default())
            .await;
        Ok(StatusCode::OK)
    }

    /// Cordons an agent and kills its tasks.
    async fn drain(
        &self,
        agent: &str,
        drain: agents::DrainAgentCall,
    ) -> Result<StatusCode, OperatorError> {
        let mut cordon = Some(drain.cordon(&self.snapshot, agent)?);
        let mut is_missed = false;
        let tasks: Api<Task> = Api::all(self.context.master.client.clone());
        let on_agent = ListParams::default().fields(&format!("spec.agent={agent}"));
        for _ in 0..DRAIN_PASSES {
            let list = tasks.list(&on_agent).await.map_err(to_operator_error)?;
            let stops = list.items.iter().filter_map(|task| drain.kill_task(task));
            let operations: Vec<TransactionOperation> =
                cordon.iter().cloned().chain(stops).collect();
            if operations.is_empty() {
                return Ok(StatusCode::OK);
            }
            match self.commit(Vec::new(), operations).await {
                // A task was deleted in the meantime, so nothing was written. The next pass lists
                // again.
                Err(error) if error.code == StatusCode::NOT_FOUND => is_missed = true,
                done => {
                    done?;
                    (cordon, is_missed) = (None, false);
                }
            }
        }
        if is_missed {
            let reason = "The agent's tasks kept changing during the drain: retry DRAIN_AGENT";
            return Err(OperatorError::unavailable(reason));
        }
        Ok(StatusCode::OK)
    }
}

/// Returns, for each kind, the resourceVersion that the cache must reach to include these writes.
fn written_versions<'a>(
    kinds: &'a [(String, TransactionVerb)],
    result: &TransactionResult,
) -> BTreeMap<&'a str, u64> {
    let mut versions = BTreeMap::new();
    for ((plural, verb), object) in kinds.iter().zip(&result.results) {
        // The result of a delete has the object's resourceVersion from before the deletion, so use
        // the transaction's revision instead.
        let version = if *verb == TransactionVerb::Delete {
            result.revision.as_str()
        } else {
            object
                .pointer("/metadata/resourceVersion")
                .and_then(Value::as_str)
                .unwrap_or(&result.revision)
        };
        let version: u64 = version.parse().unwrap_or_default();
        let last = versions.entry(plural.as_str()).or_insert(version);
        *last = version.max(*last);
    }
    versions
}

fn to_operator_error(error: kube::Error) -> OperatorError {
    match stoa_client::ApiRequestError::from(error) {
        stoa_client::ApiRequestError::Status(failure) => (*failure).into(),
        unreached @ stoa_client::ApiRequestError::NoResponse(_) => {
            OperatorError::unavailable(stoa_client::error_chain(&unreached))
        }
    }
}
