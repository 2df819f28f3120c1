//! Everything that a run needs before its start: files, volumes, environment, images, network and devices, and from
//! them the plans of its processes.
//!
//! Each part waits and tries again by itself where that helps. What is left of a run is taken back by `release`.

mod images;

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::fetch::sandbox::Sandbox;
use super::fetch::web::Pace;
use super::fetch::{Fetcher, Outcome};
use super::files::home::{Home, remove_tree};
use super::files::room::measure;
use super::files::run::RunDir;
use super::gpu::{Gpus, Places};
use super::image::Store;
use super::kernel::machine;
use super::network::Networks;
use super::turns::Turns;
use super::volume::{Connected, Prepared, Volumes};
use crate::image::shelf::Pressure;
use crate::network::{NetworkOptions, readdress};
use crate::room::{Floor, lack};
use crate::task::isolate::plans;
use crate::task::pod::{Gathered, NetworkMode, Pod};
use crate::task::{Cause, Event, Note, Obstacle, RunId, RunSpec};
use crate::volume::{addressed, references};

/// Pause between two looks at the disk, for the images' part.
const LOOK: Duration = Duration::from_secs(10);

/// Looks between two searches for images that nobody has used for long.
const LOOKS_SWEEP: u64 = 360;

/// What came of gathering.
#[derive(Debug)]
pub(crate) enum Gathering {
    /// Everything is there.
    There,
    /// The run is not wanted any more. Whoever stopped it tells why.
    Stopped,
    /// Something cannot be had.
    Failed(Cause),
}

/// Gathers what runs need, and takes it back.
pub(crate) struct Gatherer {
    home: Arc<Home>,
    pub(crate) fetcher: Fetcher,
    images: Arc<Store>,
    volumes: Arc<Volumes>,
    networks: Networks,
    gpus: Arc<Gpus>,
    /// The machine's own address.
    address: Option<IpAddr>,
    floor: Floor,
    events: mpsc::Sender<Event>,
    /// Who gathers for a run or takes back what it had, by its id.
    turns: Turns<()>,
}

/// What the agent knows and its operator says of images and networks.
#[derive(Clone)]
pub(crate) struct Supplies {
    /// Room to leave on the disk.
    pub(crate) floor: Floor,
    /// Registries that may speak plain HTTP.
    pub(crate) plain_registries: Vec<String>,
    /// Networks of runs' own.
    pub(crate) networks: NetworkOptions,
    /// The machine's own address, if it is known by a number.
    pub(crate) address: Option<IpAddr>,
    /// The way to the servers.
    pub(crate) client: Connected,
}

impl fmt::Debug for Gatherer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gatherer").finish_non_exhaustive()
    }
}

impl Default for Supplies {
    fn default() -> Self {
        Self {
            floor: Floor::of(0),
            plain_registries: Vec::new(),
            networks: NetworkOptions::default(),
            address: None,
            client: Connected::default(),
        }
    }
}

impl Gatherer {
    /// Takes up what a former agent had gathered.
    ///
    /// # Errors
    /// The agent's folders cannot be read or written.
    pub(crate) fn open(
        home: Arc<Home>,
        events: mpsc::Sender<Event>,
        supplies: Supplies,
    ) -> io::Result<Self> {
        let images = Store::open(home.clone())?;
        let volumes = Volumes::new(home.clone(), supplies.client).reporting(events.clone());
        Ok(Self {
            fetcher: Fetcher::new(home.clone(), supplies.floor, Pace::default()),
            images: Arc::new(
                images
                    .sparing(supplies.floor)
                    .trusting(supplies.plain_registries),
            ),
            volumes: Arc::new(volumes),
            networks: Networks::open(home.clone(), supplies.networks)?,
            gpus: Arc::new(Gpus::open(home.clone(), &Places::default())?),
            address: supplies.address,
            floor: supplies.floor,
            home,
            events,
            turns: Turns::default(),
        })
    }

    /// Gathers everything for a run and writes down how its processes are started. What is being made when the run is
    /// stopped is made to its end, so that [`Self::release`] finds all of it.
    pub(crate) async fn gather(&self, id: &RunId, stop: &CancellationToken) -> Gathering {
        let _turn = self.turns.enter(&id.to_string()).await;
        let gathering = self.all(id, stop).await;
        self.fetcher.end(id);
        if stop.is_cancelled() {
            Gathering::Stopped
        } else {
            gathering
        }
    }

    async fn all(&self, id: &RunId, stop: &CancellationToken) -> Gathering {
        let failed = |message: String| Gathering::Failed(Cause::NotPrepared { message });
        let spec = match self.home.run(id).spec() {
            Ok(spec) => spec.unwrap_or_default(),
            Err(error) => return failed(format!("the agent cannot read the run: {error}")),
        };
        if !spec.files.is_empty() {
            match self.fetcher.fetch(id, stop.clone(), &self.events).await {
                Outcome::There => {
                    if let Err(error) = self.chown_fetched(id, &spec).await {
                        return failed(format!(
                            "cannot give the fetched files to the user of the namespace: {error}"
                        ));
                    }
                }
                Outcome::Stopped => return Gathering::Stopped,
                Outcome::Failed(message) => {
                    return Gathering::Failed(Cause::NotFetched { message });
                }
            }
        }
        let Some(pod) = &spec.pod else {
            return Gathering::There;
        };
        if matches!(self.home.run(id).claimed(), Ok(Some(_))) {
            // A supervisor of the last agent was quicker. What its processes use must not be made anew.
            return Gathering::There;
        }
        let outcome = Box::pin(self.surroundings(id, &spec, pod, stop)).await;
        outcome.map_or_else(Gathering::Failed, |()| Gathering::There)
    }

    /// Gives the fetched files to the user of the run's namespace, unless its command has started and has them.
    async fn chown_fetched(&self, id: &RunId, spec: &RunSpec) -> io::Result<()> {
        let Some(user) = spec.namespace_user.as_ref().and_then(|user| user.id) else {
            return Ok(());
        };
        if self.home.run(id).claimed()?.is_some() {
            return Ok(());
        }
        let sandbox = self.home.sandbox(id);
        let done = spawn_blocking(move || Sandbox::open(&sandbox)?.give_to(user));
        done.await.map_err(io::Error::other).flatten()
    }

    async fn surroundings(
        &self,
        id: &RunId,
        spec: &RunSpec,
        pod: &Pod,
        stop: &CancellationToken,
    ) -> Result<(), Cause> {
        // Secrets among the volumes open the registries.
        let prepared = self.prepare(id, spec, pod, stop).await?;
        let images = self.images(id, pod, &prepared.pull_secrets, stop).await?;
        let mut gathered = Gathered {
            images,
            volumes: prepared.volumes,
            env: prepared.env,
            ports: pod.ports.clone(),
            changes: self.home.run(id).changes(),
            profiles: self.profiles(pod)?,
            ..Gathered::default()
        };
        self.equip(id, spec, &mut gathered)?;
        if pod.network != NetworkMode::Host {
            let attached = self.networks.attach(id, pod, &pod.ports).await;
            let attached = attached.map_err(|words| missing(Obstacle::Surroundings, words))?;
            if let Some(gateway) = attached.gateway {
                let all = gathered.env.values_mut();
                all.for_each(|env| readdress(env, gateway));
            }
            gathered.network = Some(attached);
        }
        let own = gathered.network.as_ref().and_then(|own| own.address);
        addressed(&mut gathered.env, self.address, own);
        let wrong = |words| missing(Obstacle::Surroundings, words);
        let plans = plans(spec, &gathered, &machine::abilities()).map_err(wrong)?;
        let dir = self.home.run(id);
        let written = dir
            .write_gathered(&gathered)
            .and_then(|()| dir.write_plans(&plans));
        written.map_err(|e| wrong(format!("the agent cannot write down the run's plans: {e}")))
    }

    /// Gives the run its GPUs.
    fn equip(&self, id: &RunId, spec: &RunSpec, gathered: &mut Gathered) -> Result<(), Cause> {
        let count = spec.asked.map_or(0, |asked| asked.gpus);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let given = self.gpus.take(id, count);
        let given = given.map_err(|words| missing(Obstacle::Surroundings, words))?;
        for env in gathered.env.values_mut() {
            env.extend(given.env.clone());
        }
        (gathered.devices, gathered.mounts) = (given.devices, given.mounts);
        Ok(())
    }

    async fn prepare(
        &self,
        id: &RunId,
        spec: &RunSpec,
        pod: &Pod,
        stop: &CancellationToken,
    ) -> Result<Prepared, Cause> {
        let told = self.teller(id, |words| Note::Obstacle(Obstacle::Config, words));
        let prepared = self.volumes.prepare(id, spec, pod, &told, stop).await;
        prepared.map_err(|words| missing(Obstacle::Config, words))
    }

    /// The seccomp profiles that the run names, from the agent's folder `seccomp`.
    fn profiles(&self, pod: &Pod) -> Result<BTreeMap<String, String>, Cause> {
        let folder = self.home.root().join("seccomp");
        let texts = pod.profiles().into_iter().map(|name| {
            let file = folder.join(name);
            let text = fs::read_to_string(&file).map_err(|error| {
                let message = format!(
                    "cannot read the seccomp profile {}: {error}",
                    file.display()
                );
                missing(Obstacle::Surroundings, message)
            })?;
            Ok((name.to_owned(), text))
        });
        texts.collect()
    }

    /// Tells the run's people something from a place that cannot wait. A word that finds no room is dropped: the
    /// next one says more.
    fn teller(&self, id: &RunId, note: fn(String) -> Note) -> impl Fn(String) + Send + Sync {
        let (id, events) = (id.clone(), self.events.clone());
        move |words| {
            let _busy = events.try_send(Event::Noted(id.clone(), note(words)));
        }
    }

    async fn note(&self, id: &RunId, note: Note) {
        // The main loop is gone only when the agent stops.
        let _stopping = self.events.send(Event::Noted(id.clone(), note)).await;
    }

    /// Takes back what a run that is over had of the machine. Doing it again does no harm.
    pub(crate) async fn release(&self, id: &RunId) {
        if !self.has_surroundings(id) {
            return;
        }
        let _turn = self.turns.enter(&id.to_string()).await;
        if let Err(error) = self.networks.release(id).await {
            warn!(run = %id, %error, "cannot take back its network; the agent's next start will");
        }
        let (run, volumes, images) = (id.clone(), self.volumes.clone(), self.images.clone());
        let (gpus, dir) = (self.gpus.clone(), self.home.run(id));
        let released = spawn_blocking(move || {
            gpus.release(&run);
            images.release(&run);
            let forgotten = forget(&dir);
            let released = volumes.release(&run);
            // Nobody can look at them any more, and they may be large.
            remove_tree(&dir.changes()).and(released).and(forgotten)
        });
        if let Err(error) = released.await.map_err(io::Error::other).flatten() {
            warn!(run = %id, %error, "cannot remove its volumes; the agent tries again later");
        }
    }

    /// Brings volumes up to date, and removes what nobody uses any more, for ever.
    pub(crate) async fn keep(self: Arc<Self>) {
        let volumes = self.volumes.clone().keep();
        tokio::join!(self.networks.tidy(), volumes, self.sweep());
    }

    /// Removes images that nobody has used for long, or all that no run uses while the disk is short of room.
    async fn sweep(&self) {
        for look in 0_u64.. {
            tokio::time::sleep(LOOK).await;
            let (images, home, floor) = (self.images.clone(), self.home.clone(), self.floor);
            let swept = spawn_blocking(move || {
                let is_short =
                    measure(home.root()).is_ok_and(|now| lack(now, floor, true).is_some());
                if is_short {
                    images.sweep(Pressure::Disk);
                } else if look.is_multiple_of(LOOKS_SWEEP) {
                    images.sweep(Pressure::None);
                }
            });
            if let Err(error) = swept.await {
                warn!(%error, "the search for unused images broke off");
            }
        }
    }

    /// False for a plain command, which leaves nothing beside its files.
    fn has_surroundings(&self, id: &RunId) -> bool {
        let spec = self.home.run(id).spec();
        spec.map_or(true, |spec| spec.is_some_and(|spec| spec.pod.is_some()))
    }
}

/// Removes Secrets from the records of a run that is over. The records stay for days.
fn forget(dir: &RunDir) -> io::Result<()> {
    let pod = dir.spec()?.and_then(|spec| spec.pod);
    if pod.is_none_or(|pod| references(&pod).secrets.is_empty()) {
        return Ok(());
    }
    if let Some(mut gathered) = dir.gathered()? {
        gathered.env.clear();
        dir.write_gathered(&gathered)?;
    }
    if let Some(mut plans) = dir.plans()? {
        for plan in &mut plans {
            plan.env.clear();
            // Arguments may hold variables.
            plan.command.clear();
        }
        dir.write_plans(&plans)?;
    }
    Ok(())
}

/// Something cannot be had: a sentence for the task's people, and what kind of thing it is.
fn missing(obstacle: Obstacle, message: String) -> Cause {
    Cause::NotGathered { obstacle, message }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn gathering_ends_before_anything_is_taken_back() {
        let root = tempfile::tempdir().unwrap();
        let home = Arc::new(Home::open(root.path()).unwrap());
        let (events, _inbox) = mpsc::channel(64);
        let gatherer = Gatherer::open(home.clone(), events, Supplies::default()).unwrap();
        let id = RunId::new("u", 0).unwrap();
        // Without a server, nobody knows what it holds.
        let volume = json!({"name": "v", "configMap": {"name": "c"}});
        let pod = serde_json::from_value(json!({"members": [], "volumes": [volume]}));
        let spec = RunSpec {
            pod: Some(pod.unwrap()),
            ..RunSpec::default()
        };
        home.run(&id).create(&spec).unwrap();
        let stop = CancellationToken::new();
        let mut gathering = std::pin::pin!(gatherer.gather(&id, &stop));
        assert!(gathering.as_mut().now_or_never().is_none());
        let turn = || gatherer.turns.enter("u.0").now_or_never();
        assert!(turn().is_none());
        stop.cancel();
        assert!(matches!(gathering.await, Gathering::Stopped));
        assert!(turn().is_some());
        gatherer.release(&id).await;
    }
}
