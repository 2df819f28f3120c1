//! The Ingress: its watch, and the events about what it cannot serve. A request passes `connection.rs`,
//! `forward.rs`, `admission.rs`, `auth.rs`, `send.rs` and `backend.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::networking::v1::Ingress;
use stoa_client::ListWatchUpdate;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use self::access_log::AccessLog;
pub use self::access_log::open_access_log;
use self::pool::BackendPools;
use self::restrictions::NetworkRestrictions;
use self::secrets::IngressSecrets;
use super::ambient::lock;
use super::events::{REPEAT_INTERVAL, ServiceEventRecorder};
use super::handle::ServicesHandle;
use super::limiter::{ShareLimiter, SharePermit, SocketCapacity};
use super::net::TaskScope;
use super::saved_file::SavedFile;
use super::watch::follow;
use crate::ingress::IngressConfig;
use crate::ingress::classes::IngressClasses;
use crate::ingress::hosts::IngressTable;
use crate::ingress::rules::IngressPathRule;
use crate::ingress::warnings::{WARNING_DELAY, warnings};
use crate::outage::OutageReports;
use crate::route::ServiceId;
use crate::table::RoutingTable;

mod access_log;
mod admission;
mod auth;
mod auth_target;
mod backend;
mod certificates;
mod client;
mod client_certificates;
mod connection;
mod external_name;
mod failures;
mod forward;
mod interim;
mod passthrough;
mod pool;
mod progress;
mod restrictions;
mod routing;
mod saved;
mod secrets;
mod send;

/// Maximum number of clients of both listeners. One namespace gets at most half.
pub(super) const CONNECTIONS: SocketCapacity = SocketCapacity {
    max: 16_384,
    divisor: 8,
};

/// How many connections to backends there may be for each of those: HTTP/2 clients need several.
pub(super) const BACKENDS_PER_CONNECTION: usize = 2;

/// Maximum number of passwords that are hashed at a time. One namespace gets at most half.
const PASSWORD_CHECKS_MAX: usize = 256;

/// How long a backend may be silent by default, also on an upgraded connection.
const BACKEND_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// The listeners of the Ingress.
#[derive(Debug)]
pub struct IngressOptions {
    /// For plain HTTP.
    pub http: Option<TcpListener>,
    /// For HTTPS.
    pub https: Option<TcpListener>,
    /// The operator's settings.
    pub config: IngressConfig,
    /// Where the Ingresses and their Secrets are kept for a restart without servers.
    pub state_file: Option<PathBuf>,
}

/// What the listeners and the background tasks share. Locks are taken in the order of the fields.
#[derive(Debug)]
struct IngressContext {
    table: Mutex<IngressTable>,
    handle: ServicesHandle,
    secrets: IngressSecrets,
    restrictions: NetworkRestrictions,
    config: IngressConfig,
    https_port: Option<u16>,
    access_log: Option<AccessLog>,
    password_checks: ShareLimiter,
    pools: BackendPools,
    connections: ShareLimiter,
    backend_connections: ShareLimiter,
    /// By the namespace and name of an Ingress, because a correction replaces its record.
    outages: Mutex<BTreeMap<(String, String), OutageReports>>,
    events: ServiceEventRecorder,
    /// The namespaces whose Ingresses must be checked for problems.
    unchecked: Mutex<BTreeSet<String>>,
    has_unchecked: Notify,
    /// Changes when the copy on disk may be outdated.
    unsaved: watch::Sender<()>,
    scope: TaskScope,
}

/// Serves the Ingresses of the built-in class until the future is dropped. Without a listener, it
/// returns at once.
pub fn run_ingress(
    handle: ServicesHandle,
    client: kube::Client,
    mut options: IngressOptions,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if options.http.is_none() && options.https.is_none() {
            return;
        }
        let file = options.state_file.take().map(|path| SavedFile {
            path,
            is_sensitive: true,
        });
        let (scope, _guard) = TaskScope::new();
        let context =
            IngressContext::start(handle, scope, client.clone(), options, CONNECTIONS.get());
        if let Some(file) = file {
            if let Some(saved) = file.load().await {
                context.restore(saved);
            }
            context.scope.spawn(Arc::clone(&context).keep_saved(file));
        }
        tokio::join!(
            Box::pin(follow(&client, |update| context.apply(update))),
            Box::pin(follow(&client, |update| context
                .change_classes(|all| all.apply_class(update)))),
            Box::pin(follow(&client, |update| context
                .change_classes(|all| all.apply_parameters(update)))),
        );
    })
}

impl IngressContext {
    fn start(
        handle: ServicesHandle,
        scope: TaskScope,
        client: kube::Client,
        options: IngressOptions,
        connections_max: usize,
    ) -> Arc<Self> {
        let backends_max = connections_max * BACKENDS_PER_CONNECTION;
        let node = handle.table().node().to_owned();
        let context = Arc::new(Self {
            table: Mutex::default(),
            pools: BackendPools::default(),
            restrictions: NetworkRestrictions::default(),
            https_port: options
                .https
                .as_ref()
                .and_then(|it| it.local_addr().ok())
                .map(|it| it.port()),
            access_log: options.config.access_log.clone().map(AccessLog::spawn),
            config: options.config,
            password_checks: ShareLimiter::new(
                "Ingress password checks",
                PASSWORD_CHECKS_MAX,
                &handle,
            ),
            connections: ShareLimiter::new("Ingress connections", connections_max, &handle),
            backend_connections: ShareLimiter::new(
                "Ingress backend connections",
                backends_max,
                &handle,
            ),
            events: ServiceEventRecorder::spawn(handle.clone(), client.clone()),
            handle,
            secrets: IngressSecrets::default(),
            outages: Mutex::default(),
            unchecked: Mutex::default(),
            has_unchecked: Notify::new(),
            unsaved: watch::Sender::new(()),
            scope,
        });
        let scope = &context.scope;
        let shared = || Arc::clone(&context);
        scope.spawn(shared().report_problems());
        scope.spawn(shared().follow_routes());
        if let Some(listener) = options.http {
            scope.spawn(shared().listen(listener, None));
        }
        if let Some(listener) = options.https {
            scope.spawn(shared().listen(listener, Some(certificates::shared_config(shared()))));
        }
        scope.spawn(Box::pin(restrictions::follow_restrictions(
            shared(),
            client.clone(),
        )));
        scope.spawn(secrets::keep_loaded(shared(), client, node));
        context
    }

    fn apply(&self, update: &ListWatchUpdate<Ingress>) {
        let namespaces = lock(&self.table).apply(update);
        let is_removal = matches!(
            update,
            ListWatchUpdate::Deleted(_) | ListWatchUpdate::Synced(_)
        );
        if is_removal {
            let mut counted = self.handle.ingress_counters();
            counted.retain(|_, counters| Arc::strong_count(counters) > 1);
            lock(&self.outages).retain(|key, _| counted.contains_key(key));
        }
        if is_removal || !namespaces.is_empty() {
            self.secrets.changed.notify_one();
            self.unsaved.send_replace(());
            self.check_later(namespaces);
        }
    }

    fn change_classes(&self, change: impl FnOnce(&mut IngressClasses)) {
        change(&mut lock(&self.table).classes);
        self.secrets.changed.notify_one();
        self.unsaved.send_replace(());
    }

    /// Returns a permit of the rule's namespace, or warns its Service that there is none.
    fn permit(&self, limiter: &ShareLimiter, rule: &IngressPathRule) -> Option<SharePermit> {
        let service = ServiceId::new(&rule.origin.namespace, rule.backend.service());
        self.events.acquire_or_warn(limiter, &service)
    }

    fn check_later(&self, namespaces: impl IntoIterator<Item = String>) {
        lock(&self.unchecked).extend(namespaces);
        self.has_unchecked.notify_one();
    }

    async fn follow_routes(self: Arc<Self>) {
        let mut subscription = self.handle.subscribe_when(RoutingTable::is_usable);
        let mut sweeps = tokio::time::interval(pool::SWEEP_INTERVAL);
        loop {
            tokio::select! {
                _ = sweeps.tick() => self.pools.close_unused(),
                changes = subscription.next() => for (port, route) in changes.ports {
                    self.pools.prune(&port, route.as_deref());
                    self.check_later([port.service.namespace]);
                },
            }
        }
    }

    async fn report_problems(self: Arc<Self>) {
        self.handle.synced().await;
        let mut with_problems = BTreeSet::new();
        let mut repeat = tokio::time::interval(REPEAT_INTERVAL);
        loop {
            let mut namespaces = tokio::select! {
                () = self.has_unchecked.notified() => BTreeSet::new(),
                _ = repeat.tick() => std::mem::take(&mut with_problems),
            };
            namespaces.append(&mut lock(&self.unchecked));
            sleep(WARNING_DELAY).await;
            for namespace in namespaces {
                let table = lock(&self.table);
                for warning in warnings(&table, &self.handle.table(), &namespace) {
                    with_problems.insert(namespace.clone());
                    self.events.report(warning);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
