//! The scenario language. Each line has a command, a name and `field=value` pairs. `#` starts a
//! comment.
//!
//! | line | effect |
//! |---|---|
//! | `pool NAME weight= policy= ageing=1m reserve=2 placement=Pack limits=cpus:4 guarantees=cpus:2` | writes a pool; `reserve` is its reserve price |
//! | `agent NAME cpus= mem= cordoned full phase= cluster= block= csi-volumes= rack=r1` | writes an agent; `full` is disk pressure; `cluster` is the cluster it reported its runs to, `1` being the current one; other fields are attributes |
//! | `agent NAME drain deadline=1h away=1010..1060 taint=gpu:NoExecute reserve=POOL:cpus:2 can=Images` | an agent with a drain, a maintenance window (Unix seconds; scenarios start at 1000), a taint, a static reservation, or only these abilities |
//! | `agent NAME gpus=2 cards=A100,L4 disabled-gpus=0` | an agent that lists GPUs of these models, named by their index |
//! | `agent NAME idle=2`, `pool NAME revocable` | an agent that reports requested and idle CPUs, and a pool whose tasks may use them |
//! | `agentgroup NAME cpus= mem= min= max= idle=10s timeout=1m priority= borrowed taint= startup=TAINT pools=a,b consolidate=1m rack=r1` | writes an AgentGroup |
//! | `provision GROUP`, `provision GROUP ready`, `provision GROUP fail` | its provisioner renews its lease and stops the deleted hosts; the starting ones register, or fail |
//! | `provision GROUP untaint`, `provision GROUP ends=1120` | its agents lose their taints; its first host gets a notice |
//! | `framework NAME pool= policy= external pools=a,b suppressed suppress=a revived=1 total=cpus:2 timeout=5s shared` | writes a framework |
//! | `framework NAME pool= external mesos=GPU_RESOURCES failover=10s` | a Mesos framework with these capabilities |
//! | `framework NAME external wants=cpus:2 requests=cpus:2 count=3 minimum=cpus:2 tolerates=gpu` | declared or requested tasks, the minimum offer for its first pool, and a toleration. A pool takes `wants` and `tolerates` too |
//! | `connect NAME server=s1`, `disconnect NAME`, `end NAME` | a Mesos framework connects, disconnects or is torn down |
//! | `lease FRAMEWORK at=1 released` | its scheduler writes its Lease of 15 s; a renewal needs another `at`. `framework NAME teardown` sets `failoverTeardown` |
//! | `lease FRAMEWORK at=2 released=Failed annotated=1` | a release with a reason. With `annotated`, that is left over from the release at another time |
//! | `renew SERVER` | a server renews the Lease for its streams |
//! | `task NAME framework= cpus= count= priority= bid= lasts=30s constraint=rack:r1 restart= replace=30s` | writes tasks; `replace` is how long they wait for an unreachable agent, or `never` |
//! | `task NAME label=app:db near=app:db apart=app:db@rack spread=rack:1 tolerates=gpu image=app` | placement rules: affinity, anti-affinity, spread and tolerations; without `@`, the topology key is the agent; `everywhere` applies `apart` to all namespaces |
//! | `task NAME near=app:db within=team:a namespaces=a,b match=tier mismatch=tier` | the `namespaceSelector`, `namespaces`, `matchLabelKeys` and `mismatchLabelKeys` of `near` or `apart` |
//! | `task NAME spread=rack:1 taints=Honor affinity=Ignore domains=3` | the `nodeTaintsPolicy`, `nodeAffinityPolicy` and `minDomains` of `spread` |
//! | `group NAME framework= size= same cpus= last=4 in=zone prefers=rack` | writes a task group; `same` puts all members on one agent; `last` is the CPUs of the last member; `in` and `prefers` are its topology |
//! | `reservation NAME pool= count= exclusive drain from= expires=1060 select=rack:r1 cpus=` | writes a reservation |
//! | `reservation NAME starts=1030 framework=f` | a reservation with a start, or for one framework |
//! | `reservation NAME task=db lend`, `task NAME only=r`, `task NAME except=a,b` | a reservation of one task, and a task that names or refuses reservations |
//! | `pool NAME default=1m max=1h min=10s maxGracePeriod=5s cap=2 range=0.5..2 budget=10 period=1h` | time limits, a cap on running tasks, a weight that follows usage, a budget |
//! | `task NAME max=1m grace=5s success=a,b failure=c end=taskgroup/d` | a time limit, a grace period, and dependencies. A group takes the dependencies as a whole |
//! | `volume NAME agent= pool= size=1Gi`, `task NAME mounts=v` | writes a volume, and a task that mounts it |
//! | `pool NAME preempts fair lend defrag halflife=1h` | enables preemption by priority or down to fair shares, lending of the guarantee, or defragmentation; sets the half-life of past usage |
//! | `task NAME ttl=1m`, `framework NAME ttl=1m` | the lifetime after the end, and its default |
//! | `task NAME revocable` | a task that uses revocable resources |
//! | `budget NAME min=1 max=50% select=app:web` | writes a disruption budget |
//! | `quota NAME pods=2 requests.cpu=1` | writes a ResourceQuota. Only the real verbs enforce it |
//! | `namespace NAME pools=a,b label=team:a` | writes a namespace that is confined to these pools. Objects are in `default` unless named `NAMESPACE/NAME` |
//! | `pool NAME namespaces=a,b` | only these namespaces may use the pool |
//! | `edit NAME framework= cpus=` | changes a task; it takes the fields of `task` |
//! | `delete NAME kind=agents` | deletes an object, by default a task |
//! | `run NAME`, `finish NAME`, `fail NAME`, `killed NAME` | the agent reports the task's state |
//! | `accept AGENT tasks=a,b cpus= refuse=5 pool=p all by=e`, `decline AGENT refuse=5` | accepts or declines the agent's offer; `pool` selects the offer, `all` includes all matching offers, and `by` accepts as a framework that it is shared with |
//! | `choose TASK agent=n1 pool=p preempts offer`, `choose TASK` | its external scheduler chooses an agent, or withdraws the choice. `framework NAME external chooses` sets `suppressed` and `choosesAgents` |
//! | `beat a,b`, `silence a,b` | these agents sent a heartbeat just now, or ten seconds ago; all other Ready agents just now |
//! | `pass MS` | advances time |
//! | `leader EPOCH` | a new leader takes over |
//! | `restored ID` | records a restore as the cluster ID, which the next leader finds |
//! | `show tasks`, `offers`, `shares`, `why`, `events` | prints a view |
//! | `show details name=` | prints the whole explanation of one task |
//! | `show status kind= name= fields=a,b` | prints fields of one object's status |

use std::str::FromStr;

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_controllers::object_cache::RESOURCE_TYPES;
use stoa_controllers::txn;
use stoa_manifests::kinds::AgentChoice;
use stoa_manifests::kinds::agent::DISK_PRESSURE;
use stoa_manifests::lifecycle::TaskState;

use super::agent_groups::{ProvisionCommand, agent_group};
use super::budget::budget;
use super::fields::{CommandFields, invalid_value, parse_number};
use super::mesos::MesosSimEvent;
use super::placement_rules::{constraint, placement_rules, taints};
use super::pools::{framework, namespace, pool, volume};
use super::problem::{Error, ScenarioProblem};
use super::task_groups::group;
use super::view::ShowView;

/// Default namespace for names without a `NAMESPACE/` prefix.
const NAMESPACE: &str = "default";

/// The time since an agent's last heartbeat, as reported by the scenario command `silence`.
const SILENCE_MS: u64 = 10_000;

/// The commands of a scenario, each with its line number.
#[derive(Clone, Debug, PartialEq)]
pub struct SimScenario {
    /// The commands in script order.
    pub commands: Vec<(usize, ScenarioCommand)>,
}

/// One parsed scenario line.
#[derive(Clone, Debug, PartialEq)]
pub enum ScenarioCommand {
    /// Applies objects, as a user would.
    Write {
        /// The API resource name of the objects, such as `tasks`.
        resource: &'static str,
        /// The objects.
        objects: Vec<Value>,
    },
    /// Applies a merge patch to a task.
    Edit(ObjectKey, Value),
    /// Deletes an object.
    Delete(String, ObjectKey),
    /// An agent reports a task's state.
    Report(ObjectKey, TaskState),
    /// An external framework accepts or declines an agent's open offer.
    Reply(OfferReply),
    /// An external scheduler chooses the agent of a task, or withdraws its choice.
    Choose(ObjectKey, Option<AgentChoice>),
    /// An event of a Mesos framework.
    Mesos(MesosSimEvent),
    /// A step of the provisioner of an AgentGroup.
    Provision(ProvisionCommand),
    /// These agents sent their last heartbeat this many milliseconds ago.
    Heartbeats(Vec<String>, u64),
    /// Advances time by this many milliseconds.
    AdvanceTime(u64),
    /// A new leader takes over with this epoch.
    NewLeader(u64),
    /// Prints a view.
    Show(ShowView),
}

/// An external framework's response to an offer.
#[derive(Clone, Debug, PartialEq)]
pub struct OfferReply {
    /// The agent whose resources are offered.
    pub agent: String,
    /// The offer's pool. `None` matches an offer for any pool.
    pub pool: Option<String>,
    /// Whether the reply also covers the agent's other open offers with the same framework and pool.
    pub all: bool,
    /// `accept` or `decline`.
    pub verb: &'static str,
    /// The request body.
    pub body: Value,
}

impl FromStr for SimScenario {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let mut commands = Vec::new();
        for (index, line) in text.lines().enumerate() {
            let line = line.split('#').next().unwrap_or_default();
            let mut words = line.split_whitespace();
            let Some(word) = words.next() else { continue };
            let command = command(word, words.next(), CommandFields::new(words));
            let command = command.map_err(|problem| Error::new(index + 1, problem))?;
            commands.push((index + 1, command));
        }
        Ok(Self { commands })
    }
}

fn command(
    word: &str,
    name: Option<&str>,
    mut fields: CommandFields<'_>,
) -> Result<ScenarioCommand, ScenarioProblem> {
    let name = name.ok_or_else(|| ScenarioProblem::Missing(format!("the word after `{word}`")))?;
    let from = &mut fields;
    let command = match word {
        "pool" => write("resourcepools", "ResourcePool", name, &pool(from)?),
        "agent" => agent(name, from)?,
        "agentgroup" => write("agentgroups", "AgentGroup", name, &agent_group(from)?),
        "provision" => ScenarioCommand::Provision(ProvisionCommand::new(name, from)?),
        "framework" => {
            let mut spec = framework(from)?;
            spec["taskTtlAfterFinished"] = from.text("ttl").into();
            spec["failoverTeardown"] = from.flag("teardown").into();
            write("frameworks", "Framework", name, &spec)
        }
        "lease" => ScenarioCommand::Write {
            resource: "leases",
            objects: vec![from.scheduler_lease(&key("frameworks", name))?],
        },
        "task" => tasks(name, from)?,
        "edit" => ScenarioCommand::Edit(key("tasks", name), json!({ "spec": task(from)? })),
        "group" => write("taskgroups", "TaskGroup", name, &group(from)?),
        "reservation" => write("reservations", "Reservation", name, &reservation(from)?),
        "volume" => write("volumes", "Volume", name, &volume(from)?),
        "budget" => ScenarioCommand::Write {
            resource: "poddisruptionbudgets",
            objects: vec![budget(NAMESPACE, name, from)?],
        },
        "namespace" => namespace(name, from)?,
        "quota" => quota(name, from),
        "delete" => {
            let resource = from.text("kind").unwrap_or("tasks");
            ScenarioCommand::Delete(resource.to_owned(), key(resource, name))
        }
        "run" => ScenarioCommand::Report(key("tasks", name), TaskState::Running),
        "finish" => ScenarioCommand::Report(key("tasks", name), TaskState::Finished),
        "fail" => ScenarioCommand::Report(key("tasks", name), TaskState::Failed),
        "killed" => ScenarioCommand::Report(key("tasks", name), TaskState::Killed),
        "accept" => offer_reply("accept", name, from)?,
        "decline" => offer_reply("decline", name, from)?,
        "choose" => ScenarioCommand::Choose(key("tasks", name), choice(from)),
        "connect" => {
            let server = from.text("server").unwrap_or("s1").to_owned();
            ScenarioCommand::Mesos(MesosSimEvent::Connected(key("frameworks", name), server))
        }
        "disconnect" => {
            ScenarioCommand::Mesos(MesosSimEvent::Disconnected(key("frameworks", name)))
        }
        "end" => ScenarioCommand::Mesos(MesosSimEvent::TornDown(key("frameworks", name))),
        "renew" => ScenarioCommand::Mesos(MesosSimEvent::LeaseRenewed(name.to_owned())),
        "beat" => ScenarioCommand::Heartbeats(names(name), 0),
        "silence" => ScenarioCommand::Heartbeats(names(name), SILENCE_MS),
        "pass" => ScenarioCommand::AdvanceTime(parse_number(name)?),
        "leader" => ScenarioCommand::NewLeader(parse_number(name)?),
        "restored" => restored(name),
        "show" => ScenarioCommand::Show(view(name, from)?),
        _unknown => {
            return Err(ScenarioProblem::UnknownWord {
                word: word.to_owned(),
                known: "pool, agent, agentgroup, provision, framework, lease, task, group, reservation, volume, budget, namespace, quota, delete, \
                        run, finish, fail, killed, accept, decline, connect, disconnect, end, renew, beat, \
                        silence, pass, leader, restored, show"
                    .to_owned(),
            });
        }
    };
    fields.finish()?;
    Ok(command)
}

fn restored(cluster: &str) -> ScenarioCommand {
    let status = json!({ "cluster": cluster, "restore": { "at": txn::format_micro_time(0) } });
    let state = json!({
        "apiVersion": "stoa.dev/v1", "kind": "RecoveryState", "metadata": { "name": "cluster" },
        "spec": {}, "status": status,
    });
    ScenarioCommand::Write {
        resource: "recoverystates",
        objects: vec![state],
    }
}

fn quota(name: &str, from: &mut CommandFields<'_>) -> ScenarioCommand {
    let resource = "resourcequotas";
    let spec = json!({ "hard": from.take_remaining() });
    let mut quota = object(resource, "ResourceQuota", name, &spec);
    quota["apiVersion"] = "v1".into();
    let objects = vec![quota];
    ScenarioCommand::Write { resource, objects }
}

fn names(list: &str) -> Vec<String> {
    list.split(',').map(str::to_owned).collect()
}

/// Builds the key for a name, with an empty namespace for cluster-scoped kinds such as agents.
fn key(resource: &str, name: &str) -> ObjectKey {
    let mut resource_types = RESOURCE_TYPES
        .iter()
        .filter(|resource_type| resource_type.plural == resource);
    let global = resource_types.any(|resource_type| !resource_type.namespaced);
    ObjectKey::parse(name)
        .unwrap_or_else(|| ObjectKey::new(if global { "" } else { NAMESPACE }, name))
}

fn object(resource: &str, kind: &str, name: &str, spec: &Value) -> Value {
    let key = key(resource, name);
    let mut metadata = json!({ "name": &*key.name });
    if !key.namespace.is_empty() {
        metadata["namespace"] = (*key.namespace).into();
    }
    json!({ "apiVersion": "stoa.dev/v1", "kind": kind, "metadata": metadata, "spec": spec })
}

fn write(resource: &'static str, kind: &str, name: &str, spec: &Value) -> ScenarioCommand {
    let objects = vec![object(resource, kind, name, spec)];
    ScenarioCommand::Write { resource, objects }
}

fn agent(name: &str, from: &mut CommandFields<'_>) -> Result<ScenarioCommand, ScenarioProblem> {
    let (resources, cordoned) = (from.resources()?, from.flag("cordoned"));
    let phase = from.text("phase").unwrap_or("Ready");
    let (cluster, block) = (from.text("cluster"), from.text("block"));
    let csi_volumes = from
        .text("csi-volumes")
        .and_then(|it| it.parse::<i32>().ok());
    let abilities = names(from.text("can").unwrap_or("Images,Mounts,Users,Seccomp"));
    let cards = from.text("cards").map(names);
    let disabled_gpus = from.text("disabled-gpus").map(names);
    let full = from
        .flag("full")
        .then(|| json!({ "type": DISK_PRESSURE, "status": "True" }));
    let drain = from.flag("drain");
    let drain = drain.then(|| json!({ "deadline": from.text("deadline") }));
    let away = from.text("away").map(maintenance_window).transpose()?;
    let (taints, idle) = (taints(from), from.text("idle"));
    let reserved = from.text("reserve").map(static_reservation).transpose()?;
    let mut spec = json!({
        "unschedulable": cordoned,
        "maintenance": away.into_iter().collect::<Vec<_>>(),
        "taints": taints,
        "reserved": reserved.into_iter().collect::<Vec<_>>(),
        "attributes": from.take_remaining(),
    });
    if let Some(drain) = drain {
        spec["drain"] = drain;
    }
    let mut agent = object("agents", "Agent", name, &spec);
    agent["status"] = json!({ "phase": phase, "allocatable": resources, "cluster": cluster });
    if let Some(cpus) = idle {
        agent["status"]["revocable"]["cpus"] = cpus.into();
    }
    if let Some(limit) = csi_volumes {
        let plugin = json!({ "driver": "example.com", "nodeId": name, "maxVolumes": limit });
        agent["status"]["csiPlugins"] = json!([plugin]);
    }
    if let Some(models) = cards {
        agent["spec"]["disabledGpus"] = json!(disabled_gpus.unwrap_or_default());
        let cards = models.iter().enumerate();
        agent["status"]["gpuCards"] = cards
            .map(|(name, model)| json!({ "name": name.to_string(), "model": model }))
            .collect();
    }
    agent["status"]["podCidr"] = json!(block);
    agent["status"]["abilities"] = json!(abilities);
    agent["status"]["conditions"] = full.into_iter().collect();
    Ok(ScenarioCommand::Write {
        resource: "agents",
        objects: vec![agent],
    })
}

/// Parses `away=1010..1060`, in Unix seconds.
fn maintenance_window(text: &str) -> Result<Value, ScenarioProblem> {
    let pair = text.split_once("..");
    let (from, until) = pair.ok_or_else(|| invalid_value(text, "two times, as in `1010..1060`"))?;
    Ok(json!({ "from": parse_unix_time(from)?, "until": parse_unix_time(until)? }))
}

/// Converts Unix seconds to an RFC 3339 time.
pub(super) fn parse_unix_time(text: &str) -> Result<String, ScenarioProblem> {
    let seconds: u64 = parse_number(text)?;
    Ok(txn::format_time(seconds.saturating_mul(1_000)))
}

/// Parses `reserve=eng:cpus:2`.
fn static_reservation(text: &str) -> Result<Value, ScenarioProblem> {
    let mut parts = text.splitn(3, ':');
    let (pool, name, amount) = (parts.next(), parts.next(), parts.next());
    let amount =
        amount.ok_or_else(|| invalid_value(text, "a pool and an amount, as in `eng:cpus:2`"))?;
    let resources = json!({ name.unwrap_or_default(): amount });
    Ok(json!({ "pool": pool, "resources": resources }))
}

pub(super) fn task(from: &mut CommandFields<'_>) -> Result<Value, ScenarioProblem> {
    let constraint = from.text("constraint").map(constraint).transpose()?;
    let unreachable = from.text("replace").map(|after| match after {
        "never" => json!({ "wait": true }),
        after => json!({ "replaceAfter": after }),
    });
    let after = ["success", "failure", "end"].into_iter();
    let after = after.filter_map(|end| Some((end, names(from.text(end)?))));
    Ok(json!({
        "after": Some(after.collect::<Value>()).filter(|it| *it != json!({})),
        "maxRunTime": from.text("max"),
        "killPolicy": from.text("grace").map(|grace| json!({ "gracePeriod": grace })),
        "framework": from.text("framework").unwrap_or_default(),
        "command": ["true"],
        "image": from.text("image"),
        "resources": from.resources()?,
        "priority": from.number("priority", 0)?,
        "bid": from.text("bid").map(parse_number::<f64>).transpose()?,
        "ttlAfterFinished": from.text("ttl"),
        "expectedDuration": from.text("lasts"),
        "revocable": from.flag("revocable"),
        "network": from.flag("bridge").then(|| json!({ "mode": "Bridge" })),
        "constraints": constraint.into_iter().collect::<Vec<_>>(),
        "restartPolicy": from.text("restart").unwrap_or("Never"),
        "unreachable": unreachable,
        "reservationAffinity": reservation_affinity(from),
    }))
}

/// Parses `only=r` or `except=a,b`.
fn reservation_affinity(from: &mut CommandFields<'_>) -> Option<Value> {
    let only = from.text("only").map(|name| json!({ "only": name }));
    only.or_else(|| Some(json!({ "except": names(from.text("except")?) })))
}

/// Builds the command that writes tasks. With `count=`, their names are `NAME-1`, `NAME-2`, and so
/// on.
fn tasks(name: &str, from: &mut CommandFields<'_>) -> Result<ScenarioCommand, ScenarioProblem> {
    let (count, mut spec) = (from.number("count", 0_u32)?, task(from)?);
    let labels = placement_rules(from, &mut spec)?;
    if let Some(volume) = from.text("mounts") {
        spec["volumes"] = json!([{ "name": "data", "persistent": { "name": volume } }]);
        spec["volumeMounts"] = json!([{ "name": "data", "mountPath": "data" }]);
    }
    let names = match count {
        0 => vec![name.to_owned()],
        _many => (1..=count).map(|n| format!("{name}-{n}")).collect(),
    };
    let one = |name: &String| {
        let mut task = object("tasks", "Task", name, &spec);
        task["metadata"]["labels"] = labels.clone();
        task
    };
    Ok(ScenarioCommand::Write {
        resource: "tasks",
        objects: names.iter().map(one).collect(),
    })
}

fn reservation(from: &mut CommandFields<'_>) -> Result<Value, ScenarioProblem> {
    Ok(json!({
        "pool": from.required("pool")?,
        "count": from.number("count", 1_u32)?,
        "exclusive": from.flag("exclusive"),
        "drain": from.flag("drain"),
        "from": from.text("from"),
        "framework": from.text("framework"),
        "task": from.text("task"),
        "lend": from.flag("lend"),
        "startsAt": from.text("starts").map(parse_unix_time).transpose()?,
        "expiresAt": from.text("expires").map(parse_unix_time).transpose()?,
        "agentSelector": { "matchAttributes": selector(from)? },
        "resources": from.resources()?,
    }))
}

/// Parses `select=rack:r1`.
fn selector(from: &mut CommandFields<'_>) -> Result<Value, ScenarioProblem> {
    let Some(text) = from.text("select") else {
        return Ok(json!({}));
    };
    let pair = text.split_once(':');
    let (name, wanted) =
        pair.ok_or_else(|| invalid_value(text, "an attribute and its value, as in `rack:r1`"))?;
    Ok(json!({ name: wanted }))
}

fn choice(from: &mut CommandFields<'_>) -> Option<AgentChoice> {
    Some(AgentChoice {
        agent: from.text("agent")?.to_owned(),
        pool: from.text("pool").map(str::to_owned),
        may_preempt: from.flag("preempts"),
        as_offer: from.flag("offer"),
    })
}

fn offer_reply(
    verb: &'static str,
    agent: &str,
    from: &mut CommandFields<'_>,
) -> Result<ScenarioCommand, ScenarioProblem> {
    let refuse_s = from.number("refuse", 5.0_f64)?;
    let names = from.text("tasks").unwrap_or_default();
    let names = names.split(',').filter(|name| !name.is_empty());
    let (pool, all) = (from.text("pool").map(str::to_owned), from.flag("all"));
    let by = from.text("by");
    let spec = task(from)?;
    let tasks = names.map(|name| json!({ "metadata": { "name": name }, "spec": spec }));
    Ok(ScenarioCommand::Reply(OfferReply {
        agent: agent.to_owned(),
        pool,
        all,
        verb,
        body: json!({ "tasks": tasks.collect::<Vec<_>>(), "refuseSeconds": refuse_s, "framework": by }),
    }))
}

fn view(what: &str, from: &mut CommandFields<'_>) -> Result<ShowView, ScenarioProblem> {
    Ok(match what {
        "tasks" => ShowView::Tasks,
        "offers" => ShowView::Offers,
        "shares" => ShowView::Shares,
        "why" => ShowView::Why,
        "details" => ShowView::Details(key("tasks", from.required("name")?)),
        "events" => ShowView::Events,
        "status" => {
            let (resource, name) = (from.required("kind")?, from.required("name")?);
            let fields = from.required("fields")?.split(',');
            ShowView::Status {
                resource: resource.to_owned(),
                key: key(resource, name),
                fields: fields.map(str::to_owned).collect(),
            }
        }
        _unknown => {
            return Err(ScenarioProblem::UnknownWord {
                word: what.to_owned(),
                known: "tasks, offers, shares, why, details, events, status".to_owned(),
            });
        }
    })
}
