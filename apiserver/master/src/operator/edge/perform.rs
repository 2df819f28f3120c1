//! Writes what calls change, with the rights of the caller.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Backoff, Outcome, submit, transaction};
use http::StatusCode;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{Api, ListParams, Patch, PatchParams};
use manifests::bundle::{Guard, Operation, Transaction, TransactionResult, Verb};
use manifests::kinds::{Framework, Task};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::now;
use crate::callers::Caller;
use crate::office::Office;
use crate::operator::board::{Board, Key, id_of};
use crate::operator::change::{agents, maintenance, pools, reservations};
use crate::operator::message::{id, is_over};
use crate::operator::quota::{self, Objection, Wanted};
use crate::operator::refusal::Refusal;

/// How long a change may be without an outcome.
const PATIENCE: Duration = Duration::from_secs(15);

/// How often the tasks of an agent are looked at that is being emptied: some may have been on their way there.
const LOOKS: usize = 8;

/// How often a change is planned that others get in the way of.
const TRIES: usize = 8;

/// Pause before such a change is planned again. The mirror sees what the others wrote meanwhile.
const AGAIN: Duration = Duration::from_millis(50);

/// What a change needs.
struct Desk<'a> {
    office: &'a Office,
    caller: &'a Caller,
    board: Board,
}

/// Performs a call that changes something. Answers the code of success.
pub(crate) async fn perform(
    office: &Office,
    caller: &Caller,
    kind: &str,
    body: &Value,
) -> Result<StatusCode, Refusal> {
    let at = Desk {
        office,
        caller,
        board: office.mirror.board(&office.client).await?,
    };
    let (board, agent, namespace) = (&at.board, id(&body["agent_id"]), caller.namespace.as_str());
    // Plans and their errors reveal the objects that they are made from.
    match kind {
        "TEARDOWN" => {}
        "RESERVE_RESOURCES" => at.require_either(["create", "patch"], "reservations")?,
        "UNRESERVE_RESOURCES" => at.require_either(["delete", "patch"], "reservations")?,
        "UPDATE_WEIGHTS" | "UPDATE_QUOTA" | "SET_QUOTA" | "REMOVE_QUOTA" => {
            at.require("list", "resourcepools", ("", ""))?
        }
        _ => at.require("list", "agents", ("", ""))?,
    }
    let operations = match kind {
        "TEARDOWN" => return at.teardown(id(&body["framework_id"])).await,
        "DRAIN_AGENT" => return at.drain(agent, agents::Drain::read(body)?).await,
        "MARK_AGENT_GONE" => match agents::gone(board, agent)? {
            agents::Gone::Already => Vec::new(),
            agents::Gone::Remove(operation) => vec![operation],
        },
        "DEACTIVATE_AGENT" => vec![agents::deactivate(board, agent)?],
        "REACTIVATE_AGENT" => vec![agents::reactivate(board, agent)?],
        "UPDATE_MAINTENANCE_SCHEDULE" => maintenance::update(board, &body["schedule"], now())?,
        "START_MAINTENANCE" => maintenance::start(board, body, now())?,
        "STOP_MAINTENANCE" => maintenance::stop(board, body, now())?,
        "UPDATE_WEIGHTS" => pools::weights(board, &body["weight_infos"])?,
        "UPDATE_QUOTA" => {
            let wanted = quota::update(body).map_err(Refusal::bad)?;
            at.quotas(&wanted, &body["force"], false)?
        }
        "SET_QUOTA" => {
            let request = &body["quota_request"];
            let wanted = quota::set(request, board).map_err(Refusal::bad)?;
            at.quotas(&[wanted], &request["force"], true)?
        }
        "REMOVE_QUOTA" => {
            let wanted = quota::remove(&body["role"], board).map_err(Refusal::bad)?;
            pools::quotas(board, &[wanted])
        }
        "RESERVE_RESOURCES" => {
            let plan =
                |now: &Board| reservations::reserve(now, namespace, agent, &body["resources"]);
            return at.hold(plan).await;
        }
        "UNRESERVE_RESOURCES" => {
            let plan =
                |now: &Board| reservations::unreserve(now, namespace, agent, &body["resources"]);
            return at.hold(plan).await;
        }
        other => return Err(Refusal::missing(format!("Stoa does not have {other}"))),
    };
    at.write(Vec::new(), operations).await?;
    Ok(StatusCode::OK)
}

impl Desk<'_> {
    fn require(&self, verb: &str, plural: &str, object: (&str, &str)) -> Result<(), Refusal> {
        self.caller
            .require_in(verb, plural, object)
            .map_err(Refusal::forbidden)
    }

    /// Requires one of two verbs in the caller's namespace.
    fn require_either(&self, [first, second]: [&str; 2], plural: &str) -> Result<(), Refusal> {
        let own = (self.caller.namespace.as_str(), "");
        self.require(second, plural, own)
            .or_else(|_denied| self.require(first, plural, own))
    }

    /// The live framework of this id: the one in the caller's namespace, or else the only one that the caller may know
    /// of. `NAMESPACE:ID` selects among several.
    fn framework(&self, id: &str) -> Result<(&Key, &Framework), Refusal> {
        let known = self.board.frameworks.iter().filter(|(key, framework)| {
            let may = |verb, name| self.caller.may(verb, "frameworks", (&key.0, name));
            let is_named =
                id_of(key, framework) == id || id.split_once(':') == Some((&key.0, &key.1));
            is_named && (may("list", "") || may("delete", &key.1))
        });
        let (own, others): (Vec<_>, Vec<_>) =
            known.partition(|(key, _)| key.0 == self.caller.namespace);
        let mut found = if own.is_empty() { others } else { own };
        found.retain(|(_, framework)| !is_over(framework));
        match found.as_slice() {
            [] => {
                self.require_either(["delete", "list"], "frameworks")?;
                Err(Refusal::bad("No framework found with specified ID"))
            }
            [(key, framework)] => Ok((key, framework)),
            [_, _, ..] => Err(Refusal::conflict(format!(
                "Several namespaces have a framework '{id}': name one as NAMESPACE:{id}"
            ))),
        }
    }

    /// Writes all of it, or nothing.
    async fn write(&self, guards: Vec<Guard>, operations: Vec<Operation>) -> Result<(), Refusal> {
        if operations.is_empty() {
            return Ok(());
        }
        // The API checks again, but would name the object, and does not confine local programs.
        for Operation { target, verb, .. } in &operations {
            let verb = match verb {
                Verb::Create => "create",
                Verb::Update => "update",
                Verb::Patch | Verb::Apply => "patch",
                Verb::Delete => "delete",
            };
            let namespace = target.namespace.as_deref().unwrap_or_default();
            self.require(verb, &target.resource, (namespace, &target.name))?;
        }
        let kinds = operations
            .iter()
            .map(|one| (one.target.resource.clone(), one.verb));
        let kinds: Vec<(String, Verb)> = kinds.collect();
        let transaction = Transaction::new(guards, operations);
        let pauses = Backoff::doubling(50, 1_000);
        let outcome = submit(
            &self.caller.client,
            transaction::PATH,
            transaction,
            pauses,
            |doubt| doubt.elapsed < PATIENCE,
        );
        let result = match outcome.await {
            Outcome::Applied(result) => result,
            Outcome::Refused(denial) => return Err(denial.into()),
            Outcome::Open(doubt) => return Err(doubt.into()),
        };
        for (plural, version) in versions(&kinds, &result) {
            self.office.mirror.reach(plural, version).await;
        }
        Ok(())
    }

    /// Changes what is reserved on an agent. The new sums are made from the present ones, so they are made anew when
    /// somebody else has changed those meanwhile.
    async fn hold(
        &self,
        plan: impl Fn(&Board) -> Result<Vec<Operation>, Refusal>,
    ) -> Result<StatusCode, Refusal> {
        let (mut board, mut tries) = (self.board.clone(), 1);
        loop {
            let operations = plan(&board).map_err(|refusal| {
                // The amounts in the message include what other namespaces use.
                if refusal.code == StatusCode::CONFLICT
                    && !self.caller.may("list", "agents", ("", ""))
                {
                    return Refusal::conflict(
                        "The agent has too little free capacity, or less than that is reserved",
                    );
                }
                refusal
            })?;
            let guards = reservations::unchanged(&board, &operations);
            match self.write(guards, operations).await {
                Err(refusal) if refusal.code == StatusCode::CONFLICT && tries < TRIES => tries += 1,
                done => return done.map(|()| StatusCode::ACCEPTED),
            }
            sleep(AGAIN).await;
            board = self.office.mirror.board(&self.office.client).await?;
        }
    }

    /// The writes for these quotas, unless something speaks against them that nobody forces.
    fn quotas(
        &self,
        wanted: &[Wanted],
        force: &Value,
        old: bool,
    ) -> Result<Vec<Operation>, Refusal> {
        for one in wanted {
            let pool = ("", one.pool.as_str());
            self.require("create", "resourcepools", pool)
                .or_else(|_denied| self.require("patch", "resourcepools", pool))?;
        }
        let objection = quota::objection(&self.board, wanted).filter(|_| *force != true);
        match objection {
            None => Ok(pools::quotas(&self.board, wanted)),
            // The old call has a limit only because its guarantee is one.
            Some(Objection::Overcommitted(why)) if old => Err(Refusal::conflict(why)),
            Some(Objection::Consumed(why) | Objection::Overcommitted(why)) => {
                Err(Refusal::bad(format!("Invalid QuotaConfig: {why}")))
            }
        }
    }

    /// Ends a framework for good. The controllers stop its tasks.
    async fn teardown(&self, framework: &str) -> Result<StatusCode, Refusal> {
        let ((namespace, name), known) = self.framework(framework)?;
        self.require("delete", "frameworks", (namespace, name))?;
        if known.spec.mesos.is_none() {
            return Err(Refusal::bad(format!(
                "Framework '{framework}' does not speak Mesos's API: `stoa delete framework {name} -n \
                 {namespace}` ends it"
            )));
        }
        // No user may write the status; the permission to delete stands for it.
        let frameworks: Api<Framework> = Api::namespaced(self.office.client.clone(), namespace);
        let patch = json!({"status": {"endedAt": MicroTime(now())}});
        let patch = Patch::Merge(&patch);
        let ended = frameworks
            .patch_status(name, &PatchParams::default(), &patch)
            .await;
        let version = ended.map_err(refused)?.metadata.resource_version;
        let version = version.and_then(|version| version.parse().ok());
        self.office
            .mirror
            .reach("frameworks", version.unwrap_or_default())
            .await;
        Ok(StatusCode::OK)
    }

    /// Takes an agent out of service, and asks its tasks to stop.
    async fn drain(&self, agent: &str, drain: agents::Drain) -> Result<StatusCode, Refusal> {
        let mut begin = Some(drain.begin(&self.board, agent)?);
        let mut is_missed = false;
        let tasks: Api<Task> = Api::all(self.office.client.clone());
        let there = ListParams::default().fields(&format!("spec.agent={agent}"));
        for _ in 0..LOOKS {
            let list = tasks.list(&there).await.map_err(refused)?;
            let stops = list.items.iter().filter_map(|task| drain.stop(task));
            let operations: Vec<Operation> = begin.iter().cloned().chain(stops).collect();
            if operations.is_empty() {
                return Ok(StatusCode::OK);
            }
            match self.write(Vec::new(), operations).await {
                // A task went away meanwhile: nothing is written, and the next look knows.
                Err(refusal) if refusal.code == StatusCode::NOT_FOUND => is_missed = true,
                done => {
                    done?;
                    (begin, is_missed) = (None, false);
                }
            }
        }
        if is_missed {
            let why =
                "Tasks of the agent went away faster than they could be stopped: drain it again";
            return Err(Refusal::later(why));
        }
        Ok(StatusCode::OK)
    }
}

/// How far each kind has to be seen until all these writes are.
fn versions<'a>(kinds: &'a [(String, Verb)], result: &TransactionResult) -> BTreeMap<&'a str, u64> {
    let mut versions = BTreeMap::new();
    for ((plural, verb), object) in kinds.iter().zip(&result.results) {
        let own = object
            .pointer("/metadata/resourceVersion")
            .and_then(Value::as_str);
        // An object that is gone shows its last version, which was before that.
        let own = own.filter(|_| *verb != Verb::Delete);
        let version = own.unwrap_or(&result.revision);
        let version: u64 = version.parse().unwrap_or_default();
        let last = versions.entry(plural.as_str()).or_insert(version);
        *last = version.max(*last);
    }
    versions
}

fn refused(error: kube::Error) -> Refusal {
    match client::Refused::from(error) {
        client::Refused::Status(denial) => (*denial).into(),
        unreached @ client::Refused::Unreached(_) => Refusal::later(client::chain(&unreached)),
    }
}
