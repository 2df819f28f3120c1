//! The loop that every write goes through: plan on the latest view, ask the webhooks whose answers the plan
//! needs, commit with a guard on everything the plan read, and plan again if a guard failed.
//!
//! Single writes, transactions, deletions of collections, dry runs and the cluster's own writes all use it.
//! Any replica plans; the leader orders the commits.

use std::sync::OnceLock;

use jiff::Timestamp;
use objects::managed::author::Author;
use objects::status::Failure;
use objects::user::User;
use store::View;

use super::Engine;
use super::settled::{Settled, preview};
use crate::admission::rulings::{Desk, Rulings};
use crate::call::{Annotations, Call, TransactionCall};
use crate::ids::Ids;
use crate::verbs::Answer;
use crate::world::World;
use crate::write::{Context, Write};

/// Plans a write. It is a pure function of the state, so the loop may call it many times.
pub(crate) type Plan<'a> =
    dyn Fn(&mut World, &mut Context<'_>) -> Result<Vec<Answer>, Failure> + Send + Sync + 'a;

/// Who writes, and on which terms.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    /// The user who writes.
    pub(crate) user: &'a User,
    /// The field manager.
    pub(crate) author: Author<'a>,
    /// The wall clock when the request arrived.
    pub(crate) now: Timestamp,
    /// Source of uids, generated names and the store's request ids.
    pub(crate) seed: u128,
    /// The client chose the seed by a request id, so this may be a retry of a write that succeeded.
    pub(crate) named: bool,
    /// Plan and answer, but write nothing.
    pub(crate) dry_run: bool,
    /// False for what the server maintains for itself, such as default roles: no webhook or policy is asked.
    pub(crate) is_admitted: bool,
    /// The writes that may change quotas.
    pub(crate) writes: &'a [Write],
    /// Receives the notes for the audit log.
    pub(crate) annotations: Option<&'a Annotations>,
}

/// Why a write is planned again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Again {
    /// The plan needs an answer from a webhook that has not been asked yet.
    Unasked,
    /// The plan failed, but its view may lack writes that other replicas have acknowledged.
    Unconfirmed,
    /// The definition of a kind changed after the request arrived.
    Redefined,
    /// The plan stores a Secret, and the cluster has no data key yet.
    Keyless,
    /// Another write changed an object that the plan had read.
    Outrun,
}

/// A write in progress.
pub(super) struct Job<'a> {
    pub(super) request: &'a Request<'a>,
    pub(super) plan: &'a Plan<'a>,
    rulings: Rulings,
    /// Each reason for which it was planned again.
    repeats: Vec<Again>,
}

impl Engine {
    /// Plans and commits. Returns once the write is durable.
    ///
    /// # Errors
    /// The plan's own failure, 409 when other writes are faster each time, 503 without a leader.
    pub(crate) async fn write(
        &self,
        request: &Request<'_>,
        plan: &Plan<'_>,
    ) -> Result<Settled, Failure> {
        let mut job = Job::new(request, plan);
        if request.dry_run {
            // A dry run has no guards that would fail on a stale view.
            self.store.barrier().await?;
        }
        let mut turn = None;
        loop {
            if turn.is_none() {
                turn = self.turn(request.writes).await;
            }
            let (mut world, planned) = self.plan(&job, self.store.view());
            let outcome = match planned {
                Ok(answers) if request.dry_run => Ok(preview(&world, answers)),
                Ok(_) if world.lacks_key() => Err(Again::Keyless),
                Ok(answers) => {
                    let settled = self.commit(&job, world, &answers).await?;
                    settled.ok_or(Again::Outrun)
                }
                Err(failure) => match job.reason(&failure) {
                    Some(again) => Err(again),
                    None => Ok(self.done_before(&job, failure).await?),
                },
            };
            // Other writes must not wait for webhooks. Some webhooks convert the answers. Only a write that
            // lost a race keeps its turn, so that it does not wait in line again.
            if !matches!(outcome, Err(Again::Outrun)) {
                turn = None;
            }
            let again = match outcome {
                Ok(settled) => return self.shown(settled).await,
                Err(again) => again,
            };
            job.repeat(again)?;
            match again {
                Again::Unasked => self.ask(&job.rulings).await,
                Again::Unconfirmed => _ = self.store.barrier().await?,
                Again::Keyless => self.ensure_data_key(request).await?,
                // The next view has the change that was in the way.
                Again::Redefined | Again::Outrun => {}
            }
        }
    }

    /// Plans on a view. The audit log gets the notes of the last plan only.
    pub(super) fn plan(&self, job: &Job<'_>, view: View) -> (World, Result<Vec<Answer>, Failure>) {
        let request = job.request;
        let (registry, snapshot) = (self.served.at(&view), self.hooks.at(&view));
        let mut context = Context {
            user: request.user,
            on_behalf_of: None,
            authorizer: self.authorizer_at(&view),
            now: request.now,
            ids: Ids::new(request.seed),
            registry: &registry,
            is_redefined: job.repeats.contains(&Again::Redefined),
            author: request.author,
            desk: Desk {
                snapshot: request.is_admitted.then_some(&*snapshot),
                rulings: Some(&job.rulings),
                dry_run: request.dry_run,
            },
        };
        let mut world = World::new(view).with_vault(&self.vault);
        job.rulings.begin();
        let planned = (job.plan)(&mut world, &mut context);
        if let Some(annotations) = request.annotations {
            annotations.set(job.rulings.note(|notes| notes.annotations()));
        }
        (world, planned)
    }

    /// Asks the webhooks for all answers that the last plan lacked, at once.
    async fn ask(&self, rulings: &Rulings) {
        let questions = self.webhooks.ask(rulings.take());
        let conversions = self.convert_wanted(rulings.take_wanted());
        let (ruled, converted) = futures::join!(questions, conversions);
        for (key, ruling) in ruled {
            rulings.learn(key, ruling);
        }
        for (key, outcome) in converted {
            rulings.learn_converted(key, outcome);
        }
    }
}

impl<'a> Job<'a> {
    fn new(request: &'a Request<'a>, plan: &'a Plan<'a>) -> Self {
        Self {
            request,
            plan,
            rulings: Rulings::default(),
            repeats: Vec::new(),
        }
    }

    /// The store's request id for the next commit. The store remembers the outcome of each id, refusals
    /// included, so each commit has its own. The order is fixed, so that a retry finds them again.
    pub(super) fn id(&self) -> u128 {
        let outrun = self.times(Again::Outrun);
        Ids::new(self.request.seed).request(outrun)
    }

    /// Why another plan may succeed where this one failed. None: the failure is the answer.
    fn reason(&self, failure: &Failure) -> Option<Again> {
        let is_confirmed = self.request.dry_run
            || self.repeats.contains(&Again::Unconfirmed)
            || self.repeats.contains(&Again::Outrun);
        match failure.code() {
            _ if failure.is_undecided() => Some(Again::Unasked),
            _ if failure.is_redefined() => Some(Again::Redefined),
            // On a newer view the object may exist, the name be free, or the right be granted.
            403 | 404 | 409 | 422 if !is_confirmed => Some(Again::Unconfirmed),
            _ => None,
        }
    }

    /// Counts a reason to plan again. Fails when the write has met it too often.
    fn repeat(&mut self, again: Again) -> Result<(), Failure> {
        self.repeats.push(again);
        if self.times(again) < again.most() {
            return Ok(());
        }
        Err(again.given_up())
    }

    fn times(&self, again: Again) -> u32 {
        let same = self.repeats.iter().filter(|one| **one == again);
        u32::try_from(same.count()).unwrap_or(u32::MAX)
    }
}

impl Again {
    /// The number of times at which a write is given up.
    pub(super) const fn most(self) -> u32 {
        match self {
            // Mutating webhooks are asked one after the other, and some twice. After a lost race they are
            // asked about the new state.
            Self::Unasked => 100,
            // Kubernetes retries patches as often.
            Self::Outrun | Self::Keyless | Self::Unconfirmed => 6,
            Self::Redefined => 4,
        }
    }

    fn given_up(self) -> Failure {
        const RACES: &str = "too many writers at once on the same objects: try again";
        match self {
            Self::Unasked => Failure::internal("webhooks were asked too often about one request"),
            Self::Redefined => Failure::redefined(),
            Self::Outrun | Self::Keyless | Self::Unconfirmed => {
                Failure::conflict_text(RACES).retry_after(1)
            }
        }
    }
}

impl<'a> Request<'a> {
    /// The terms of a call on one resource.
    pub(super) fn of(call: &'a Call) -> Self {
        Self {
            user: &call.user,
            author: Author::of(&call.user, &call.params),
            now: call.now,
            seed: call.seed,
            named: false,
            dry_run: call.params.dry_run,
            is_admitted: true,
            writes: &[],
            annotations: Some(&call.annotations),
        }
    }

    /// The terms of a transaction.
    pub(super) fn of_transaction(call: &'a TransactionCall) -> Self {
        Self {
            user: &call.user,
            author: Author::of(&call.user, &call.params),
            now: call.now,
            seed: call.seed,
            named: false,
            dry_run: call.params.dry_run,
            is_admitted: true,
            writes: &[],
            annotations: Some(&call.annotations),
        }
    }

    /// The wall clock in milliseconds, as the store expects it.
    pub(super) fn stamp_ms(&self) -> u64 {
        u64::try_from(self.now.as_millisecond()).unwrap_or(0)
    }

    /// The terms of the cluster's own writes.
    pub(crate) fn own(now: Timestamp, seed: u128) -> Self {
        static CLUSTER: OnceLock<User> = OnceLock::new();
        Self {
            user: CLUSTER.get_or_init(User::controllers),
            author: Author::nobody(),
            now,
            seed,
            named: false,
            dry_run: false,
            is_admitted: false,
            writes: &[],
            annotations: None,
        }
    }
}
