//! `Driver`: connects a scheduler to the servers.
#![expect(clippy::disallowed_methods, reason = "this module reads the clock")]

mod lease;

use std::time::Duration;

use client::edge::failover::{self, ServerEndpoint};
use client::edge::proxy;
use client::proxy::Proxy;
use client::transaction::{PATH, WrittenObjects};
use client::{Api, ApiRequestError, Backoff, ObjectWatcher, TransactionOutcome, kubeconfig};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use kube::config::{InferConfigError, Kubeconfig};
use kube::{Client, Config};
use manifests::bundle::Transaction;
use manifests::kinds::{self, Framework};
use tokio::time::{Instant, sleep_until};

use self::lease::SchedulerLease;
use crate::FrameworkScheduler;
use crate::request::DriverRequest;
use crate::session::DriverSession;

const BACKOFF: Backoff = Backoff::exponential(50, 2_000);

/// How long a starting driver tries to reach a server. An election takes two seconds.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The time between a change and its round, in which more changes arrive.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// The longest time between two rounds. A backoff ends without a change.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// Transactions in flight.
const CONCURRENCY: usize = 16;

/// Runs a [`FrameworkScheduler`] for a Framework.
#[derive(Clone)]
pub struct Driver {
    client: Client,
    namespace: String,
    framework: String,
}

/// Why a driver cannot go on. Once it has started, it waits out any outage of the servers.
#[derive(Debug, thiserror::Error)]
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

    /// Calls the scheduler until it [finishes](crate::Round::finish), whenever this instance holds the Lease
    /// `scheduler-FRAMEWORK`. Another instance takes that over 15 seconds after its holder was killed.
    ///
    /// # Errors
    /// The Framework is missing, ended or not external, or a permission is missing.
    pub fn run<'a>(
        &'a self,
        scheduler: &'a mut (dyn FrameworkScheduler + Send),
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        Box::pin(async move {
            let mut framework = self.read_framework(START_TIMEOUT).await?;
            loop {
                let mut lease = SchedulerLease::new(&self.client, &framework);
                lease.acquire().await?;
                tracing::info!(self.framework, "this instance is active");
                let ended = tokio::select! {
                    biased;
                    () = lease.hold() => None,
                    ended = Box::pin(self.serve(scheduler)) => Some(ended),
                };
                lease.release().await;
                if let Some(ended) = ended {
                    return ended;
                }
                tracing::warn!(self.framework, "cannot renew the lease; no longer active");
                framework = self.read_framework(Duration::MAX).await?;
            }
        })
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
        let mut due = Instant::now();
        let mut delay = BATCH_DELAY;
        while !session.is_finished {
            let watched = tokio::select! {
                next = offers.next() => next.map(|it| session.on_offer(&it)),
                next = tasks.next() => next.map(|it| session.on_task(&it, scheduler)),
                next = groups.next() => next.map(|it| session.on_group(&it)),
                next = reservations.next() => next.map(|it| session.on_reservation(&it)),
                () = sleep_until(due) => {
                    let started = Instant::now();
                    let requests = session.step(scheduler, Timestamp::now());
                    // Rounds take at most half of the time, so that the watches keep up.
                    delay = started.elapsed().max(BATCH_DELAY);
                    self.send(requests, &mut session, scheduler).await;
                    due = Instant::now() + delay.max(ROUND_INTERVAL);
                    continue;
                }
            };
            match watched {
                Err(error) if error.code() == Some(403) => return Err(error.into()),
                Err(_retried) => {}
                Ok(()) => due = due.min(Instant::now() + delay),
            }
        }
        Ok(())
    }

    async fn send(
        &self,
        requests: Vec<DriverRequest>,
        session: &mut DriverSession,
        scheduler: &mut (dyn FrameworkScheduler + Send),
    ) {
        let submit = |request: DriverRequest| async move {
            let transaction = Transaction::new(Vec::new(), request.operations.clone());
            let outcome = client::submit_as::<WrittenObjects>(
                &self.client,
                PATH,
                transaction,
                BACKOFF,
                |_| true,
            );
            (request, outcome.await)
        };
        let mut responses = stream::iter(requests)
            .map(submit)
            .buffer_unordered(CONCURRENCY);
        while let Some((request, outcome)) = responses.next().await {
            match outcome {
                TransactionOutcome::Applied(_) => session.on_applied(&request, Timestamp::now()),
                TransactionOutcome::Rejected(failure) => {
                    session.on_rejected(&request, &failure, scheduler, Timestamp::now())
                }
                TransactionOutcome::Unknown(_) => {
                    unreachable!("it is retried until the lease is lost")
                }
            }
        }
    }
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Driver({}/{})", self.namespace, self.framework)
    }
}
