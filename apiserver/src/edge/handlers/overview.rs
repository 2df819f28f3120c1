//! Serves `/apis/stoa.dev/v1/overview`. Every user may request it, and gets the sections whose objects
//! they may read.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use futures::FutureExt;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::resources::Resources;
use stoa_objects::keys;
use stoa_objects::params::Params;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use stoa_objects::user::RequestAttributes;
use stoa_store::StoreView;
use tokio::task::JoinHandle;

use super::live_response::{self, LiveSource};
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::live::{IndexCache, KeyFeed, SharedIndex};
use crate::members::{self, ReplicaLag};
use crate::object_index::ObjectIndex;
use crate::overview::Overview;
use crate::overview::agents::{AgentChanges, AgentIndex, AgentTile};
use crate::overview::events::LatestEvents;
use crate::overview::pools::PoolIndex;
use crate::overview::tasks::TaskSums;

/// How often the replicas are queried. Their state is not in the store, so it cannot be watched.
const REPLICAS_INTERVAL: Duration = Duration::from_secs(2);

/// Responds with the overview, and for a watch with its changes.
pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    let namespace = parse_namespace(&info.params)?;
    let authorizer = context.engine.authorizer();
    let mut withheld = BTreeMap::new();
    let mut guards = Vec::new();
    for (section, needs) in sections(info.verb, namespace.as_deref()) {
        let mut denials = needs
            .iter()
            .map(|need| authorizer.authorize(&info.user, need));
        if let Some(denial) = denials.find_map(Result::err) {
            withheld.insert(section, denial.message().to_owned());
        } else if info.verb == "watch" {
            let grants = needs
                .into_iter()
                .map(|need| info.grant.with_attributes(need));
            guards.extend(grants.map(|grant| context.reauthorizer.register(grant)));
        }
    }
    let is_watch = info.verb == "watch";
    let open = || OverviewSource::new(&context, namespace.as_deref(), withheld, is_watch);
    live_response::respond(&context, (info, request), guards, open).await
}

fn parse_namespace(params: &Params) -> Result<Option<String>, StatusError> {
    let namespace = params.other("namespace");
    let supported = Params {
        watch: params.watch,
        timeout_seconds: params.timeout_seconds,
        others: Vec::from_iter(namespace.map(|name| ("namespace".to_owned(), name.to_owned()))),
        ..Params::default()
    };
    if supported != *params {
        return Err(StatusError::bad_request(
            "the overview takes only the parameters namespace, watch and timeoutSeconds",
        ));
    }
    let namespace = namespace.filter(|name| !name.is_empty());
    match namespace.and_then(stoa_manifests::names::dns_label) {
        Some(problem) => Err(StatusError::bad_request(format!("namespace: {problem}"))),
        None => Ok(namespace.map(str::to_owned)),
    }
}

/// Each section, and the permissions that it needs.
fn sections(verb: &str, namespace: Option<&str>) -> [(&'static str, Vec<RequestAttributes>); 6] {
    let need =
        |verb: &str, group: &str, resource: &str, namespace: Option<&str>| RequestAttributes {
            verb: verb.to_owned(),
            group: group.to_owned(),
            version: "v1".to_owned(),
            resource: resource.to_owned(),
            namespace: namespace.unwrap_or_default().to_owned(),
            ..RequestAttributes::default()
        };
    let read = |resource, namespace| need(verb, GROUP, resource, namespace);
    [
        // An agent's use is a sum over the tasks of all namespaces.
        ("agents", vec![read("agents", None), read("tasks", None)]),
        ("pools", vec![read("resourcepools", None)]),
        ("tasks", vec![read("tasks", namespace)]),
        ("waiting", vec![read("tasks", namespace)]),
        ("events", vec![need(verb, "", "events", namespace)]),
        ("replicas", vec![need("list", GROUP, "members", None)]),
    ]
}

/// The inputs of the sections that are not withheld, and what was sent of them.
struct OverviewSource {
    context: Arc<ApiContext>,
    is_watch: bool,
    /// Until the first message.
    withheld: Option<BTreeMap<&'static str, String>>,
    /// For the tiles, and for the total of which pools have shares.
    agents: Option<WatchedIndex<AgentIndex>>,
    /// The tasks of all namespaces, for the tiles.
    bound_tasks: Option<WatchedIndex<TaskSums>>,
    pools: Option<WatchedIndex<PoolIndex>>,
    tasks: Option<WatchedIndex<TaskSums>>,
    events: Option<(KeyFeed, Arc<ResourceDescriptor>, LatestEvents)>,
    replicas: Option<JoinHandle<Option<Vec<ReplicaLag>>>>,
    /// The sections that the next message has, apart from those that are computed for it.
    unsent: Overview,
    sent: Overview,
    /// The tiles that were sent, and the generation of their sums.
    tiles: (Arc<Vec<AgentTile>>, u64),
    total: Resources,
}

struct WatchedIndex<I> {
    feed: KeyFeed,
    index: Arc<SharedIndex<I>>,
}

impl<I: ObjectIndex + Default> WatchedIndex<I> {
    fn open(
        context: &ApiContext,
        cache: &IndexCache<I>,
        plural: &str,
        namespace: Option<&str>,
    ) -> Option<Self> {
        let resource = context.engine.registry().by_plural(GROUP, plural)?;
        Some(Self {
            feed: KeyFeed::new(&context.hub, &resource, namespace),
            index: cache.open_default(&resource, namespace),
        })
    }

    /// Calls `read` if the objects have changed, or if `is_due`.
    async fn read<T: Send + 'static>(
        this: &mut Option<Self>,
        (context, is_due): (&ApiContext, bool),
        read: impl FnOnce(&I, &StoreView) -> T + Send + 'static,
    ) -> Result<Option<T>, StatusError> {
        let Some(Self { feed, index }) = this else {
            return Ok(None);
        };
        match feed.take() {
            None if !is_due => Ok(None),
            changed => index
                .read(&context.engine, &context.live, changed, read)
                .await
                .map(Some),
        }
    }
}

impl OverviewSource {
    fn new(
        context: &Arc<ApiContext>,
        namespace: Option<&str>,
        withheld: BTreeMap<&'static str, String>,
        is_watch: bool,
    ) -> Self {
        let live = &context.live;
        let has = |section| !withheld.contains_key(section);
        let tasks = |namespace| WatchedIndex::open(context, &live.tasks, "tasks", namespace);
        let agents = || WatchedIndex::open(context, &live.agents, "agents", None);
        let pools = || WatchedIndex::open(context, &live.pools, "resourcepools", None);
        let events = context.engine.registry().by_plural("", "events");
        let events = if has("events")
            && let Some(resource) = events
        {
            let latest = LatestEvents::new(keys::list_prefix(&resource, namespace));
            let feed = KeyFeed::new(&context.hub, &resource, namespace);
            Some((feed, resource, latest))
        } else {
            None
        };
        Self {
            context: Arc::clone(context),
            is_watch,
            agents: (has("agents") || has("pools")).then(agents).flatten(),
            bound_tasks: has("agents").then(|| tasks(None)).flatten(),
            pools: has("pools").then(pools).flatten(),
            tasks: has("tasks").then(|| tasks(namespace)).flatten(),
            events,
            replicas: has("replicas").then(|| query_replicas(context, Duration::ZERO)),
            withheld: Some(withheld),
            unsent: Overview::default(),
            sent: Overview::default(),
            tiles: (Arc::default(), 0),
            total: Resources::default(),
        }
    }

    async fn update_agents_and_pools(&mut self) -> Result<(), StatusError> {
        let context = &*self.context;
        let read = |index: &AgentIndex, _: &StoreView| (index.tiles(), index.total().clone());
        let agents = WatchedIndex::read(&mut self.agents, (context, false), read).await?;
        let (tiles, total) = agents.unzip();
        let total = total.filter(|total| *total != self.total);
        let is_due = total.is_some();
        self.total = total.unwrap_or_else(|| self.total.clone());
        let total = self.total.clone();
        let read = move |index: &PoolIndex, _: &StoreView| index.shares(&total);
        self.unsent.pools = WatchedIndex::read(&mut self.pools, (context, is_due), read).await?;

        let is_due = tiles.is_some();
        let (sent, generation) = self.tiles.clone();
        let read = move |sums: &TaskSums, _: &StoreView| {
            let is_outdated = sums.generation != generation;
            let mut tiles = tiles.or_else(|| is_outdated.then(|| sent.to_vec()))?;
            tiles.iter_mut().for_each(|tile| tile.set_load(sums));
            let changes = AgentChanges::between(&sent, &tiles);
            Some((changes, (Arc::new(tiles), sums.generation)))
        };
        let tiles = WatchedIndex::read(&mut self.bound_tasks, (context, is_due), read).await?;
        if let Some((changes, tiles)) = tiles.flatten() {
            let is_sent = self.withheld.is_some() || changes != AgentChanges::default();
            (self.unsent.agents, self.tiles) = (is_sent.then_some(changes), tiles);
        }
        Ok(())
    }

    async fn update_events(&mut self) -> Result<(), StatusError> {
        if let Some((feed, resource, latest)) = &mut self.events
            && let Some(changed) = feed.take()
        {
            let mut next = latest.clone();
            let view = self.context.store().view();
            let update = move || (Some(next.update(changed, &view)), next);
            (self.unsent.events, *latest) = self.context.live.run(resource, update).await?;
        }
        Ok(())
    }
}

impl LiveSource for OverviewSource {
    async fn next_line(&mut self) -> Result<Option<Bytes>, StatusError> {
        self.update_agents_and_pools().await?;
        let read =
            |sums: &TaskSums, view: &StoreView| (sums.states(), sums.waiting(|key| view.get(key)));
        let tasks = WatchedIndex::read(&mut self.tasks, (&self.context, false), read).await?;
        (self.unsent.tasks, self.unsent.waiting) = tasks.unzip();
        self.update_events().await?;
        // An unreachable replica takes seconds to time out, which must not delay a watch.
        if let Some(query) = &mut self.replicas
            && (query.is_finished() || !self.is_watch)
        {
            self.unsent.replicas = query.await.ok().flatten();
            self.replicas = self
                .is_watch
                .then(|| query_replicas(&self.context, REPLICAS_INTERVAL));
        }
        let mut message = std::mem::take(&mut self.unsent);
        message.keep_changed(&mut self.sent);
        message.withheld = self.withheld.take();
        if message == Overview::default() {
            return Ok(None);
        }
        let mut line = serde_json::to_vec(&message).map_err(StatusError::internal)?;
        line.push(b'\n');
        Ok(Some(line.into()))
    }

    async fn changed(&mut self) {
        poll_fn(|cx| {
            if let Some(query) = &mut self.replicas
                && let Poll::Ready(replicas) = query.poll_unpin(cx)
            {
                self.unsent.replicas = replicas.ok().flatten();
                self.replicas = Some(query_replicas(&self.context, REPLICAS_INTERVAL));
                return Poll::Ready(());
            }
            let feeds = [
                self.agents.as_mut().map(|one| &mut one.feed),
                self.bound_tasks.as_mut().map(|one| &mut one.feed),
                self.pools.as_mut().map(|one| &mut one.feed),
                self.tasks.as_mut().map(|one| &mut one.feed),
                self.events.as_mut().map(|(feed, ..)| feed),
            ];
            if feeds
                .into_iter()
                .flatten()
                .any(|feed| feed.poll_changed(cx).is_ready())
            {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}

fn query_replicas(context: &ApiContext, delay: Duration) -> JoinHandle<Option<Vec<ReplicaLag>>> {
    let store = context.store().clone();
    tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        Some(members::lags(&store.members().await.ok()?))
    })
}
