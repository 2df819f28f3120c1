//! Runs three members of a replicated store, each on an agent of its own with a Reservation and a Volume.
//!
//! `replicated_store FRAMEWORK run COMMAND...`, or `replicated_store FRAMEWORK uninstall`, which deletes the data.
//!
//! `COMMAND` is the store's program. It keeps its data in `./data`, and if that is empty, joins the members on the
//! agents in `$STORE_PEERS`. A member returns to its Volume after a crash or a drain. It is replaced if its Volume
//! is lost or deleted, or it has been down for `$STORE_REPLACE_AFTER`, by default `30m`.
#![allow(clippy::print_stdout, reason = "an example prints what it does")]

use std::collections::BTreeMap;
use std::error::Error;

use stoa_framework::jiff::{SignedDuration, Timestamp};
use stoa_framework::kinds::{Reservation, Task, VolumeObject, VolumePhase};
use stoa_framework::serde_json::{Value, from_value, json};
use stoa_framework::{Driver, FrameworkScheduler, ResourceExt, Round, TaskState, TaskUnit};

const MEMBERS: usize = 3;

/// Its value is the framework's name.
const LABEL: &str = "replicated-store/name";

/// The Volumes are the list of members. A member's three objects have the same name.
struct StoreScheduler {
    name: String,
    /// `None` uninstalls it.
    command: Option<Vec<String>>,
    replace_after: SignedDuration,
    /// A new instance of the scheduler starts these waits again, which is safe.
    down_since: BTreeMap<String, Timestamp>,
}

impl FrameworkScheduler for StoreScheduler {
    fn schedule(&mut self, round: &mut Round<'_>) {
        if self.command.is_none() {
            return self.uninstall(round);
        }
        let own = round.volumes().filter(|it| self.owns(*it));
        let members = Vec::from_iter(own.filter(|it| it.metadata.deletion_timestamp.is_none()));
        self.delete_leftovers(round);
        for member in &members {
            self.restart(round, member, &members);
        }
        let lost = self.lost_member(round, &members);
        if members.len() < MEMBERS || lost.is_some() {
            self.add_member(round, &members, lost);
        }
    }
}

impl StoreScheduler {
    /// Launches the member beside its Volume, unless it runs.
    fn restart(&self, round: &mut Round<'_>, member: &VolumeObject, all: &[&VolumeObject]) {
        let name = member.name_any();
        let mut unit = match round.pending.iter().position(|it| it.name() == name) {
            Some(at) => round.pending.remove(at),
            None if round.task(&name).is_none() => TaskUnit::new(self.task(&name, all)),
            None => return,
        };
        if round.reservation(&name).is_none() {
            unit.create(self.reservation(&name));
        }
        let agent = &member.spec.agent;
        let launch = unit.best_fit_by(&mut round.offers, |_, offer| {
            (offer.spec().agent == *agent).then_some(0.0)
        });
        if launch.is_err() {
            round.request_offers();
            round.wait(&unit, format!("waits for {agent}, which has its data"));
        }
    }

    /// Returns a member to replace, but only while all others run: they have the only copies then.
    fn lost_member<'a>(
        &mut self,
        round: &Round<'_>,
        members: &[&'a VolumeObject],
    ) -> Option<&'a VolumeObject> {
        self.down_since
            .retain(|name, _| !is_up(round, name) && round.volume(name).is_some());
        let down = members.iter().filter(|it| !is_up(round, &it.name_any()));
        let [only] = Vec::from_iter(down)[..] else {
            return None;
        };
        let since = *self
            .down_since
            .entry(only.name_any())
            .or_insert(round.now());
        let is_lost = only.status.iter().any(|it| it.phase == VolumePhase::Lost)
            || round.now().duration_since(since) >= self.replace_after;
        (is_lost && members.len() == MEMBERS).then_some(only)
    }

    /// Creates a member, and deletes the lost one in the same transaction.
    fn add_member(
        &self,
        round: &mut Round<'_>,
        members: &[&VolumeObject],
        lost: Option<&VolumeObject>,
    ) {
        let mut names = (0..).map(|n| format!("{}-{n}", self.name));
        let is_free = |it: &String| {
            round.volume(it).is_none()
                && round.task(it).is_none()
                && round.reservation(it).is_none()
        };
        let name = names.find(is_free).expect("the names are endless");
        let peers = Vec::from_iter(members.iter().copied().filter(|it| Some(*it) != lost));
        let mut unit = TaskUnit::new(self.task(&name, &peers));
        unit.create(self.reservation(&name));
        unit.create(self.volume(&name));
        lost.inspect(|it| unit.delete(*it));
        let launch = unit.best_fit_by(&mut round.offers, |_, offer| {
            let is_apart = peers.iter().all(|it| it.spec.agent != offer.spec().agent);
            is_apart.then_some(0.0)
        });
        round.request_offers();
        match launch {
            Ok(()) => println!("adding {name}"),
            Err(_) => round.wait(&unit, "waits for an agent without another member"),
        }
    }

    /// Deletes the Task and the Reservation of each former member.
    fn delete_leftovers(&self, round: &mut Round<'_>) {
        let is_former = |name: String| {
            round
                .volume(&name)
                .is_none_or(|it| it.metadata.deletion_timestamp.is_some())
        };
        let tasks = Vec::from_iter(
            round
                .tasks()
                .filter(|it| self.owns(*it) && is_former(it.name_any())),
        );
        let reservations = round
            .reservations()
            .filter(|it| self.owns(*it) && is_former(it.name_any()));
        for reservation in Vec::from_iter(reservations) {
            round.delete(reservation);
        }
        tasks.into_iter().for_each(|it| round.delete(it));
    }

    fn uninstall(&mut self, round: &mut Round<'_>) {
        round
            .volumes()
            .filter(|it| self.owns(*it))
            .for_each(|it| round.delete(it));
        self.delete_leftovers(round);
        for volume in round.volumes() {
            let name = volume.name_any();
            if self.owns(volume) && self.down_since.insert(name.clone(), round.now()).is_none() {
                let agent = &volume.spec.agent;
                println!(
                    "waiting for {agent} to delete volume/{name}; if it never returns, delete agent/{agent} and the Volume's finalizer"
                );
            }
        }
        let has_objects = round.volumes().any(|it| self.owns(it))
            || round.tasks().any(|it| self.owns(it))
            || round.reservations().any(|it| self.owns(it));
        if !has_objects {
            round.finish();
        }
    }

    fn owns(&self, object: &impl ResourceExt) -> bool {
        object.labels().get(LABEL) == Some(&self.name)
    }

    fn manifest(&self, name: &str, spec: &Value) -> Value {
        json!({"metadata": {"name": name, "labels": {LABEL: self.name}}, "spec": spec})
    }

    fn task(&self, name: &str, peers: &[&VolumeObject]) -> Task {
        let peers = Vec::from_iter(peers.iter().map(|it| &*it.spec.agent));
        let spec = json!({
            "command": self.command,
            "env": {"STORE_PEERS": peers.join(" ")},
            "resources": {"cpus": "1", "mem": "256Mi"},
            "restartPolicy": "Always",
            "volumes": [{"name": "data", "persistent": {"name": name}}],
            "volumeMounts": [{"name": "data", "mountPath": "data"}],
        });
        from_value(self.manifest(name, &spec)).expect("a valid Task")
    }

    /// Only the member's task may use it, so no other can take the place of a member that is down.
    fn reservation(&self, name: &str) -> Reservation {
        let spec = json!({"pool": "", "task": name, "resources": {"cpus": "1", "mem": "256Mi"}});
        from_value(self.manifest(name, &spec)).expect("a valid Reservation")
    }

    /// The launch fills in the agent and the pool.
    fn volume(&self, name: &str) -> VolumeObject {
        let spec = json!({"agent": "", "pool": "", "size": "64Mi"});
        from_value(self.manifest(name, &spec)).expect("a valid Volume")
    }
}

/// Give the task a readiness probe that passes once the member has caught up.
fn is_up(round: &Round<'_>, name: &str) -> bool {
    let status = round.task(name).and_then(|it| it.status.as_ref());
    status.is_some_and(|it| it.state == TaskState::Running && it.ready != Some(false))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args = Vec::from_iter(std::env::args().skip(1));
    let (name, command) = match &args[..] {
        [name, verb] if verb == "uninstall" => (name, None),
        [name, verb, command @ ..] if verb == "run" && !command.is_empty() => {
            (name, Some(command.to_vec()))
        }
        _ => return Err("usage: replicated_store FRAMEWORK (run COMMAND... | uninstall)".into()),
    };
    let replace_after = std::env::var("STORE_REPLACE_AFTER");
    let mut store = StoreScheduler {
        name: name.clone(),
        command,
        replace_after: replace_after.as_deref().unwrap_or("30m").parse()?,
        down_since: BTreeMap::new(),
    };
    Ok(Driver::connect(name).await?.run(&mut store).await?)
}
