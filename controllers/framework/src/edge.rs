//! `Driver`: connects a scheduler to the servers.
#![expect(clippy::disallowed_methods, reason = "this module reads the clock")]

mod lease;
mod signals;
mod timer;
mod watches;

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use jiff::Timestamp;
use kube::config::{InferConfigError, Kubeconfig};
use kube::{Client, Config, Resource};
use stoa_client::edge::failover::{self, ServerEndpoint};
use stoa_client::edge::proxy;
use stoa_client::proxy::Proxy;
use stoa_client::transaction::{PATH, TransactionResponseBody};
use stoa_client::{Api, ApiRequestError, Backoff, ObjectWatcher, TransactionOutcome, kubeconfig};
use stoa_manifests::accept::PlacementScores;
use stoa_manifests::bundle::Transaction;
use stoa_manifests::codec::{self, JsonFields};
use stoa_manifests::kinds::framework::ReleaseReason;
use stoa_manifests::kinds::{self, Framework};
use tokio::time::{Instant, sleep_until, timeout};

use self::lease::{BLOCKING_MAX, SchedulerLease};
use self::timer::RoundTimer;
use crate::request::DriverRequest;
use crate::session::DriverSession;
use crate::watched::WatchedKind;
use crate::{FrameworkScheduler, WatchableObject};

const BACKOFF: Backoff = Backoff::exponential(50, 2_000);

/// How long a starting driver tries to reach a server. An election takes two seconds.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// After this time a round starts without scores.
const SCORES_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest wait for the last write of an instance that stops.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Transactions in flight.
const CONCURRENCY: usize = 16;

/// Runs a [`FrameworkScheduler`] for a Framework.
#[derive(Clone)]
pub struct Driver {
    client: Client,
    namespace: String,
    framework: String,
    watched: Vec<WatchedKind>,
}

/// Why a driver cannot go on. Once it has started, it waits out any outage of the servers.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum DriverError {
    /// There is no kubeconfig, and the program does not run in a Pod.
    #[error("cannot find a cluster: set KUBECONFIG")]
    Config(#[source] Box<InferConfigError>),
    /// The Framework does not exist, or was deleted.
    #[error("the Framework {0} does not exist: create it with `scheduler: External`")]
    NoFramework(String),
    /// Stoa's own scheduler or a Mesos scheduler serves the Framework.
    #[error("the Framework {0} needs `scheduler: External`, and must not be a Mesos framework")]
    NotExternal(String),
    /// The Framework was torn down, for example after its `failoverTimeout`.
    #[error("the Framework {0} has ended: delete it and create it again")]
    Ended(String),
    /// The cluster does not have a kind that is [watched](Driver::watch).
    #[error("cannot watch {0}: create its CustomResourceDefinition")]
    NoKind(String, #[source] ApiRequestError),
    /// No server responded at the start, or one refused a credential or a permission.
    #[error(transparent)]
    Api(#[from] ApiRequestError),
}

impl Driver {
    /// Uses `$KUBECONFIG`, `~/.kube/config` or the Pod's service account, and their namespace. It fails
    /// over between all servers that a kubeconfig of Stoa lists.
    ///
    /// # Errors
    /// There are no usable credentials.
    pub async fn connect(framework: &str) -> Result<Self, DriverError> {
        let mut config = Config::infer()
            .await
            .map_err(|it| DriverError::Config(it.into()))?;
        let mut file = Kubeconfig::read().unwrap_or_default();
        let proxy = kubeconfig::take_proxy(&mut file, None)
            .map(|url| Proxy::parse(&url))
            .transpose();
        let proxy =
            proxy.map_err(|error| ApiRequestError::from(kube::Error::Service(error.into())))?;
        config.proxy_url = None;
        let servers =
            kubeconfig::with_alternates(&config.cluster_url, &kubeconfig::servers(&file, None));
        let endpoints = servers.into_iter().map(|url| {
            let proxy = proxy.clone().or_else(|| proxy::from_env(&url));
            let mut config = config.clone();
            config.cluster_url = url;
            ServerEndpoint { config, proxy }
        });
        let client = failover::client(endpoints.collect()).map_err(ApiRequestError::from)?;
        Ok(Self::new(client, framework))
    }

    /// Uses a client of your own, and its default namespace.
    #[must_use]
    pub fn new(client: Client, framework: &str) -> Self {
        Self {
            namespace: client.default_namespace().to_owned(),
            framework: framework.to_owned(),
            watched: Vec::new(),
            client,
        }
    }

    /// Sets the namespace of the Framework.
    #[must_use]
    pub fn namespace(self, namespace: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            ..self
        }
    }

    /// Also watches the objects of this kind in the Framework's namespace, such as ConfigMaps or a custom
    /// resource. [`Round::objects`](crate::Round::objects) shows them, and a change starts a round.
    #[must_use]
    pub fn watch<K: WatchableObject>(mut self) -> Self {
        let kind = WatchedKind::of::<K>();
        self.watched.retain(|other| other.id != kind.id);
        self.watched.push(kind);
        self
    }

    /// Calls the scheduler until it [finishes](crate::Round::finish), whenever this instance holds the Lease
    /// `scheduler-FRAMEWORK`. Another instance takes that over 15 seconds after its holder was killed or
    /// began to hang, and at once after an error or a panic. Without another, the scheduler shows as lost.
    ///
    /// On SIGTERM or SIGINT it releases the Lease, so that another instance takes over at once, and then the process
    /// exits with 128 plus the signal's number. A program that handles the signal itself uses [`Self::run_until`].
    ///
    /// # Errors
    /// The Framework is missing, ended or not external, a permission is missing, or a watched kind does not exist.
    pub fn run<'a>(
        &'a self,
        scheduler: &'a mut (dyn FrameworkScheduler + Send),
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        Box::pin(async move {
            // By then the program has installed its own handlers.
            self.read_framework(START_TIMEOUT).await?;
            signals::delay_exit(|signalled| self.run_until(scheduler, signalled)).await
        })
    }

    /// Like [`Self::run`], but leaves signals alone. Once `stop` completes, it releases the Lease and returns.
    ///
    /// # Errors
    /// As for `run`.
    pub fn run_until<'a>(
        &'a self,
        scheduler: &'a mut (dyn FrameworkScheduler + Send),
        stop: impl Future<Output = ()> + Send + 'a,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        Box::pin(async move {
            let framework = self.read_framework(START_TIMEOUT).await?;
            let mut lease = SchedulerLease::new(&self.client, &framework);
            let serving = Box::pin(self.serve_while_active(scheduler, &mut lease));
            // The panic continues once the Lease is released, and nothing calls the scheduler before.
            let (reason, ended) = tokio::select! {
                biased;
                () = stop => (ReleaseReason::Stopped, Ok(Ok(()))),
                ended = AssertUnwindSafe(serving).catch_unwind() => match ended {
                    Ok(Ok(())) => (ReleaseReason::Finished, ended),
                    Ok(Err(_)) | Err(_) => (ReleaseReason::Failed, ended),
                },
            };
            if lease.is_held() {
                let handover = DriverSession::new(&framework).handover();
                let _may_fail = timeout(HANDOVER_TIMEOUT, self.submit(&handover)).await;
            }
            lease.release(reason).await;
            ended.unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    async fn serve_while_active(
        &self,
        scheduler: &mut (dyn FrameworkScheduler + Send),
        lease: &mut SchedulerLease,
    ) -> Result<(), DriverError> {
        loop {
            lease.acquire().await?;
            tracing::info!(self.framework, "this instance is active");
            tokio::select! {
                biased;
                () = lease.hold() => {}
                ended = Box::pin(self.serve(scheduler)) => return ended,
            }
            // The cause may be an outage, which must not start a teardown.
            lease.release(ReleaseReason::Stopped).await;
            scheduler.on_warning("cannot renew the Lease; this instance is no longer active");
            lease.restart(&self.read_framework(Duration::MAX).await?);
        }
    }

    async fn read_framework(&self, timeout: Duration) -> Result<Framework, DriverError> {
        let api = Api::<Framework>::namespaced(self.client.clone(), &self.namespace);
        let name = format!("{}/{}", self.namespace, self.framework);
        let started = Instant::now();
        let mut backoff = BACKOFF;
        loop {
            match api
                .get(&self.framework)
                .await
                .map_err(ApiRequestError::from)
            {
                Ok(it) if it.status.as_ref().is_some_and(|own| own.ended_at.is_some()) => {
                    return Err(DriverError::Ended(name));
                }
                Ok(it)
                    if it.spec.scheduler == kinds::Scheduler::External
                        && it.spec.mesos.is_none() =>
                {
                    return Ok(it);
                }
                Ok(_) => return Err(DriverError::NotExternal(name)),
                Err(error) if error.is_not_found() => return Err(DriverError::NoFramework(name)),
                Err(error) if error.is_transient() && started.elapsed() < timeout => {
                    backoff.sleep().await
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn serve(
        &self,
        scheduler: &mut (dyn FrameworkScheduler + Send),
    ) -> Result<(), DriverError> {
        let mut session = DriverSession::new(&self.read_framework(Duration::MAX).await?);
        let namespace = Some(&*self.namespace);
        let own = format!("spec.framework={}", self.framework);
        let mut offers = ObjectWatcher::selected(&self.client, namespace, &own, BACKOFF);
        let mut tasks = ObjectWatcher::selected(&self.client, namespace, &own, BACKOFF);
        let mut groups = ObjectWatcher::selected(&self.client, namespace, "", BACKOFF);
        let mut reservations = ObjectWatcher::selected(&self.client, namespace, "", BACKOFF);
        let mut volumes = ObjectWatcher::selected(&self.client, namespace, "", BACKOFF);
        let mut others = watches::watch_all(&self.client, &self.namespace, &self.watched);
        for kind in &self.watched {
            session.await_list(*kind);
        }
        let mut timer = RoundTimer::new(Instant::now());
        while !session.is_finished {
            let watched = tokio::select! {
                next = offers.next() => next.map(|it| session.on_offer(&it)),
                next = tasks.next() => next.map(|it| session.on_task(&it, scheduler)),
                next = groups.next() => next.map(|it| session.on_group(&it)),
                next = reservations.next() => next.map(|it| session.on_reservation(&it)),
                next = volumes.next() => next.map(|it| session.on_volume(&it)),
                Some((kind, next)) = others.next() => match next {
                    // Without its first list there would be no rounds, and nobody would notice.
                    Err(error) if error.is_not_found() => return Err(DriverError::NoKind((kind.plural)(), error)),
                    next => next.map(|update| session.on_watched(kind, &update, scheduler)),
                },
                () = sleep_until(timer.due()) => {
                    let started = Instant::now();
                    self.run_round(&mut session, scheduler).await;
                    timer.on_round(started, session.round_time, Instant::now());
                    continue;
                }
            };
            match watched {
                Err(error) if error.code() == Some(403) => return Err(error.into()),
                // There are no rounds until every kind is listed, so the scheduler must learn why.
                Err(error) if !session.is_synced() => {
                    let text = stoa_client::error_chain(&error);
                    session.warn("no rounds yet", text, scheduler, Timestamp::now());
                }
                Err(_retried) => {}
                Ok(()) if session.has_task_end() => timer.on_task_end(Instant::now()),
                Ok(()) => timer.on_change(Instant::now()),
            }
        }
        Ok(())
    }

    async fn run_round(
        &self,
        session: &mut DriverSession,
        scheduler: &mut (dyn FrameworkScheduler + Send),
    ) {
        let now = Timestamp::now();
        let scores = if session.wants_scores(now) {
            self.read_scores().await.unwrap_or_default()
        } else {
            PlacementScores::default()
        };
        let scored = Instant::now();
        let mut requests = session.step(scheduler, scores, now);
        session.round_time = scored.elapsed();
        if session.round_time >= BLOCKING_MAX {
            scheduler.on_warning(&format!(
                "a round took {} s; after {} s it may outlast its Lease and its offers, and launch nothing",
                session.round_time.as_secs(), BLOCKING_MAX.as_secs()));
            // Another instance may be active by now. Then the Lease's deadline cancels the requests.
            tokio::task::yield_now().await;
        }
        while !requests.is_empty() {
            requests = self.send(requests, session, scheduler).await;
        }
    }

    /// Without scores, as during an election, the accept still checks the rules.
    async fn read_scores(&self) -> Option<PlacementScores> {
        let frameworks = kube::core::Request::new(Framework::url_path(&(), Some(&self.namespace)));
        let mut request = frameworks.get_subresource("scores", &self.framework).ok()?;
        *request.uri_mut() = format!("{}?agents=all", request.uri().path())
            .parse()
            .ok()?;
        let response = timeout(SCORES_TIMEOUT, stoa_client::request(&self.client, request))
            .await
            .ok()?;
        response
            .inspect_err(|error| tracing::debug!(%error, "cannot read the scores"))
            .ok()
    }

    /// Returns the requests to send next.
    async fn send(
        &self,
        requests: Vec<DriverRequest>,
        session: &mut DriverSession,
        scheduler: &mut (dyn FrameworkScheduler + Send),
    ) -> Vec<DriverRequest> {
        let submit = |request: DriverRequest| async move { (self.submit(&request).await, request) };
        let mut responses = stream::iter(requests)
            .map(submit)
            .buffer_unordered(CONCURRENCY);
        let mut retries = Vec::new();
        while let Some((outcome, request)) = responses.next().await {
            let now = Timestamp::now();
            match outcome {
                TransactionOutcome::Applied(ServerWarnings(warnings)) => {
                    session.on_applied(&request, now);
                    for text in warnings {
                        session.warn(&request.subject(), text, scheduler, now);
                    }
                }
                TransactionOutcome::Rejected(failure) => {
                    retries.extend(session.on_rejected(request, &failure, scheduler, now))
                }
                TransactionOutcome::Unknown(_) => {
                    unreachable!("it is retried until the lease is lost")
                }
            }
        }
        retries
    }

    async fn submit(&self, request: &DriverRequest) -> TransactionOutcome<ServerWarnings> {
        let transaction = Transaction::new(Vec::new(), request.operations.clone());
        stoa_client::submit_as(&self.client, PATH, transaction, BACKOFF, |_| true).await
    }
}

/// All that the driver needs of a transaction's result.
struct ServerWarnings(Vec<String>);

impl TransactionResponseBody for ServerWarnings {
    fn decode(json: &str) -> serde_json::Result<Self> {
        codec::from_str(JsonFields::of(json).value_of("warnings").unwrap_or("[]")).map(Self)
    }
}

/// This is what a `main` that returns the error prints.
impl std::fmt::Debug for DriverError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&stoa_client::error_chain(self))
    }
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Driver({}/{})", self.namespace, self.framework)
    }
}
