//! The language: one command a line, a word, a name, and `field=value`. `#` begins a comment.
//!
//! | line | what happens |
//! |---|---|
//! | `pool NAME weight= policy= ageing=1m reserve=2 placement=Pack limits=cpus:4 guarantees=cpus:2` | the pool is written; `reserve`: its reserve price |
//! | `agent NAME cpus= mem= cordoned full phase= cluster= rack=r1` | the agent is written, `full` for its disk; `cluster`: the one that it has told its runs, of which `1` is the present; other fields are its attributes |
//! | `agent NAME drain deadline=1h away=1010..1060 taint=gpu:NoExecute reserve=POOL:cpus:2 can=Images` | the same for one that has only these abilities, is drained, is away for maintenance (seconds since 1970: scenarios begin at 1000), keeps tasks away, or holds resources for a pool |
//! | `framework NAME pool= policy= external pools=a,b suppressed suppress=a revived=1 total=cpus:2 timeout=5s shared` | the framework is written |
//! | `framework NAME pool= external mesos=GPU_RESOURCES failover=10s` | the same for one that speaks Mesos's API, with its capabilities |
//! | `connect NAME server=s1`, `disconnect NAME`, `end NAME` | the stream of such a framework begins or ends; the framework is ended |
//! | `renew SERVER` | a server renews the Lease for its streams |
//! | `task NAME framework= cpus= count= priority= bid= lasts=30s constraint=rack:r1 restart= replace=30s` | tasks are written; `replace`: for how long they wait for a silent agent, or `never` |
//! | `task NAME label=app:db near=app:db apart=app:db@rack spread=rack:1 tolerates=gpu image=app` | what tasks ask of their place, beside the fields above; without `@`, an agent is the place; `everywhere`: `apart` means all namespaces |
//! | `group NAME framework= size= same cpus=` | the group is written; `same`: all on one agent |
//! | `reservation NAME pool= count= exclusive drain from= expires=1060 select=rack:r1 cpus=` | the reservation is written |
//! | `pool NAME preempts lend defrag` | its tasks stop those of lower priority; its guarantee is lent; its tasks move so that larger ones fit |
//! | `task NAME revocable` | the same on what others leave unused |
//! | `budget NAME min=1 max=50% select=app:web` | a disruption budget is written |
//! | `namespace NAME pools=a,b` | the namespace is written, confined to these pools. Objects are in `default`, unless named `NAMESPACE/NAME` |
//! | `pool NAME namespaces=a,b` | only these namespaces may use the pool |
//! | `delete NAME kind=agents` | an object is deleted, a task unless `kind=` says otherwise |
//! | `run NAME`, `finish NAME`, `fail NAME`, `killed NAME` | the agent reports the task |
//! | `accept AGENT tasks=a,b cpus= refuse=5 pool=p all by=e`, `decline AGENT refuse=5` | the agent's offer is answered; `pool`: the one for this pool, `all`: with all like it, `by`: by a framework that it is shared with |
//! | `beat a,b`, `silence a,b` | these agents were heard just now, or ten seconds ago, the others that are Ready just now |
//! | `pass MS` | time passes |
//! | `leader EPOCH` | another leader takes over |
//! | `show tasks`, `offers`, `shares`, `why`, `events` | adds to the output |
//! | `show status kind= name= fields=a,b` | adds fields of one object's status |

use std::str::FromStr;

use manifests::kinds::agent::DISK_PRESSURE;
use manifests::lifecycle::TaskState;
use serde_json::{Value, json};

use super::budget::budget;
use super::fields::{Fields, number, value};
use super::mesos::News;
use super::pools::{namespace, pool};
use super::problem::{Error, Problem};
use super::view::View;
use super::wishes::{taints, wishes};
use crate::model::Key;
use crate::ops;
use crate::world::SORTS;

/// The namespace of names that are not written as `NAMESPACE/NAME`.
const NAMESPACE: &str = "default";

/// How long an agent was silent that `silence` names.
const SILENCE_MS: u64 = 10_000;

/// The commands of a scenario, each with its line.
#[derive(Clone, Debug, PartialEq)]
pub struct Scenario {
    /// In order.
    pub commands: Vec<(usize, Command)>,
}

/// One thing that happens.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Objects are written as a person applies them.
    Write {
        /// Plural of their kind.
        resource: &'static str,
        /// The objects.
        objects: Vec<Value>,
    },
    /// An object is deleted.
    Delete(String, Key),
    /// An agent reports a task.
    Report(Key, TaskState),
    /// An external framework answers the open offer of an agent.
    Answer(Reply),
    /// Something happens to a framework that speaks Mesos's API.
    Mesos(News),
    /// These agents were last heard so many milliseconds ago.
    Heard(Vec<String>, u64),
    /// Milliseconds pass.
    Pass(u64),
    /// Another leader takes over, in this term.
    Lead(u64),
    /// A view is added to the output.
    Show(View),
}

/// How an external framework answers an offer.
#[derive(Clone, Debug, PartialEq)]
pub struct Reply {
    /// Whose resources are offered.
    pub agent: String,
    /// For which pool; `None`: any.
    pub pool: Option<String>,
    /// All offers like it are answered with it.
    pub all: bool,
    /// `accept` or `decline`.
    pub verb: &'static str,
    /// What it says.
    pub body: Value,
}

impl FromStr for Scenario {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let mut commands = Vec::new();
        for (index, line) in text.lines().enumerate() {
            let line = line.split('#').next().unwrap_or_default();
            let mut words = line.split_whitespace();
            let Some(word) = words.next() else { continue };
            let command = command(word, words.next(), Fields::new(words));
            let command = command.map_err(|problem| Error::new(index + 1, problem))?;
            commands.push((index + 1, command));
        }
        Ok(Self { commands })
    }
}

fn command(word: &str, name: Option<&str>, mut fields: Fields<'_>) -> Result<Command, Problem> {
    let name = name.ok_or_else(|| Problem::Missing(format!("the word after `{word}`")))?;
    let from = &mut fields;
    let command = match word {
        "pool" => write("resourcepools", "ResourcePool", name, &pool(from)?),
        "agent" => agent(name, from)?,
        "framework" => write("frameworks", "Framework", name, &framework(from)?),
        "task" => tasks(name, from)?,
        "group" => write("taskgroups", "TaskGroup", name, &group(from)?),
        "reservation" => write("reservations", "Reservation", name, &reservation(from)?),
        "budget" => Command::Write {
            resource: "poddisruptionbudgets",
            objects: vec![budget(NAMESPACE, name, from)?],
        },
        "namespace" => namespace(name, from),
        "delete" => {
            let resource = from.text("kind").unwrap_or("tasks");
            Command::Delete(resource.to_owned(), key(resource, name))
        }
        "run" => Command::Report(key("tasks", name), TaskState::Running),
        "finish" => Command::Report(key("tasks", name), TaskState::Finished),
        "fail" => Command::Report(key("tasks", name), TaskState::Failed),
        "killed" => Command::Report(key("tasks", name), TaskState::Killed),
        "accept" => answer("accept", name, from)?,
        "decline" => answer("decline", name, from)?,
        "connect" => {
            let server = from.text("server").unwrap_or("s1").to_owned();
            Command::Mesos(News::Connected(key("frameworks", name), server))
        }
        "disconnect" => Command::Mesos(News::Disconnected(key("frameworks", name))),
        "end" => Command::Mesos(News::Ended(key("frameworks", name))),
        "renew" => Command::Mesos(News::Renewed(name.to_owned())),
        "beat" => Command::Heard(names(name), 0),
        "silence" => Command::Heard(names(name), SILENCE_MS),
        "pass" => Command::Pass(number(name)?),
        "leader" => Command::Lead(number(name)?),
        "show" => Command::Show(view(name, from)?),
        _unknown => {
            return Err(Problem::Word {
                word: word.to_owned(),
                known: "pool, agent, framework, task, group, reservation, budget, namespace, delete, run, \
                        finish, fail, killed, accept, decline, connect, disconnect, end, renew, beat, \
                        silence, pass, leader, show"
                    .to_owned(),
            });
        }
    };
    fields.end()?;
    Ok(command)
}

fn names(list: &str) -> Vec<String> {
    list.split(',').map(str::to_owned).collect()
}

/// Agents, for instance, are in no namespace.
fn key(resource: &str, name: &str) -> Key {
    let mut sorts = SORTS.iter().filter(|sort| sort.plural == resource);
    let global = sorts.any(|sort| !sort.namespaced);
    Key::parse(name).unwrap_or_else(|| Key::new(if global { "" } else { NAMESPACE }, name))
}

fn object(resource: &str, kind: &str, name: &str, spec: &Value) -> Value {
    let key = key(resource, name);
    let mut metadata = json!({ "name": &*key.name });
    if !key.namespace.is_empty() {
        metadata["namespace"] = (*key.namespace).into();
    }
    json!({ "apiVersion": "stoa.dev/v1", "kind": kind, "metadata": metadata, "spec": spec })
}

fn write(resource: &'static str, kind: &str, name: &str, spec: &Value) -> Command {
    let objects = vec![object(resource, kind, name, spec)];
    Command::Write { resource, objects }
}

fn agent(name: &str, from: &mut Fields<'_>) -> Result<Command, Problem> {
    let (resources, cordoned) = (from.resources()?, from.flag("cordoned"));
    let phase = from.text("phase").unwrap_or("Ready");
    let cluster = from.text("cluster");
    let abilities = from.text("can").map(names);
    let full = from
        .flag("full")
        .then(|| json!({ "type": DISK_PRESSURE, "status": "True" }));
    let drain = from.flag("drain");
    let drain = drain.then(|| json!({ "deadline": from.text("deadline") }));
    let away = from.text("away").map(away).transpose()?;
    let taints = taints(from);
    let reserved = from.text("reserve").map(reserved).transpose()?;
    let mut spec = json!({
        "unschedulable": cordoned,
        "maintenance": away.into_iter().collect::<Vec<_>>(),
        "taints": taints,
        "reserved": reserved.into_iter().collect::<Vec<_>>(),
        "attributes": from.rest(),
    });
    if let Some(drain) = drain {
        spec["drain"] = drain;
    }
    let mut agent = object("agents", "Agent", name, &spec);
    agent["status"] = json!({ "phase": phase, "allocatable": resources, "cluster": cluster });
    agent["status"]["abilities"] = json!(abilities);
    agent["status"]["conditions"] = full.into_iter().collect();
    Ok(Command::Write {
        resource: "agents",
        objects: vec![agent],
    })
}

/// `away=1010..1060`, in seconds since 1970.
fn away(text: &str) -> Result<Value, Problem> {
    let pair = text.split_once("..");
    let (from, until) = pair.ok_or_else(|| value(text, "two times, as in `1010..1060`"))?;
    Ok(json!({ "from": second(from)?, "until": second(until)? }))
}

/// A time as objects have it.
fn second(text: &str) -> Result<String, Problem> {
    let seconds: u64 = number(text)?;
    Ok(ops::time(seconds.saturating_mul(1_000)))
}

/// `reserve=eng:cpus:2`
fn reserved(text: &str) -> Result<Value, Problem> {
    let mut parts = text.splitn(3, ':');
    let (pool, name, amount) = (parts.next(), parts.next(), parts.next());
    let amount = amount.ok_or_else(|| value(text, "a pool and an amount, as in `eng:cpus:2`"))?;
    let resources = json!({ name.unwrap_or_default(): amount });
    Ok(json!({ "pool": pool, "resources": resources }))
}

fn framework(from: &mut Fields<'_>) -> Result<Value, Problem> {
    let scheduler = if from.flag("external") {
        "External"
    } else {
        "Builtin"
    };
    let list = |text: Option<&str>| -> Vec<String> {
        let words = text.into_iter().flat_map(|text| text.split(','));
        let words = words.filter(|word| !word.is_empty());
        words.map(str::to_owned).collect()
    };
    let mesos = from.text("mesos").map(|capabilities| {
        let capabilities = list(Some(capabilities)).into_iter();
        let capabilities = capabilities.map(|capability| json!({ "type": capability }));
        json!({ "capabilities": capabilities.collect::<Vec<_>>() })
    });
    Ok(json!({
        "pool": from.needed("pool")?,
        "pools": list(from.text("pools")),
        "scheduler": scheduler,
        "policy": from.text("policy"),
        "offerTimeout": from.text("timeout"),
        "failoverTimeout": from.text("failover"),
        "mesos": mesos,
        "demand": {
            "suppressed": from.flag("suppressed"),
            "suppressedPools": list(from.text("suppress")),
            "shared": from.flag("shared"),
            "revived": from.number("revived", 0)?,
            "total": from.amounts("total")?,
        },
    }))
}

fn task(from: &mut Fields<'_>) -> Result<Value, Problem> {
    let constraint = from.text("constraint").map(constraint).transpose()?;
    let unreachable = from.text("replace").map(|after| match after {
        "never" => json!({ "wait": true }),
        after => json!({ "replaceAfter": after }),
    });
    Ok(json!({
        "framework": from.text("framework").unwrap_or_default(),
        "command": ["true"],
        "image": from.text("image"),
        "resources": from.resources()?,
        "priority": from.number("priority", 0)?,
        "bid": from.text("bid").map(number::<f64>).transpose()?,
        "expectedDuration": from.text("lasts"),
        "revocable": from.flag("revocable"),
        "constraints": constraint.into_iter().collect::<Vec<_>>(),
        "restartPolicy": from.text("restart").unwrap_or("Never"),
        "unreachable": unreachable,
    }))
}

/// `rack:r1,r2` wants one of these values, `rack!:r1` any other.
fn constraint(text: &str) -> Result<Value, Problem> {
    let (attribute, values) = text
        .split_once(':')
        .ok_or_else(|| value(text, "an attribute and its values, as in `rack:r1,r2`"))?;
    let (attribute, operator) = match attribute.strip_suffix('!') {
        Some(attribute) => (attribute, "NotIn"),
        None => (attribute, "In"),
    };
    let values: Vec<&str> = values.split(',').collect();
    Ok(json!({ "attribute": attribute, "operator": operator, "values": values }))
}

/// With `count=` the names are `NAME-1`, `NAME-2`, and so on.
fn tasks(name: &str, from: &mut Fields<'_>) -> Result<Command, Problem> {
    let (count, mut spec) = (from.number("count", 0_u32)?, task(from)?);
    let labels = wishes(from, &mut spec)?;
    let names = match count {
        0 => vec![name.to_owned()],
        _many => (1..=count).map(|n| format!("{name}-{n}")).collect(),
    };
    let one = |name: &String| {
        let mut task = object("tasks", "Task", name, &spec);
        task["metadata"]["labels"] = labels.clone();
        task
    };
    Ok(Command::Write {
        resource: "tasks",
        objects: names.iter().map(one).collect(),
    })
}

fn group(from: &mut Fields<'_>) -> Result<Value, Problem> {
    let size: u32 = number(from.needed("size")?)?;
    let placement = if from.flag("same") {
        "SameAgent"
    } else {
        "Spread"
    };
    let member = task(from)?;
    let members = (1..=size).map(|n| json!({ "name": n.to_string(), "spec": member }));
    Ok(json!({
        "framework": member["framework"],
        "placement": placement,
        "tasks": members.collect::<Vec<_>>(),
    }))
}

fn reservation(from: &mut Fields<'_>) -> Result<Value, Problem> {
    Ok(json!({
        "pool": from.needed("pool")?,
        "count": from.number("count", 1_u32)?,
        "exclusive": from.flag("exclusive"),
        "drain": from.flag("drain"),
        "from": from.text("from"),
        "expiresAt": from.text("expires").map(second).transpose()?,
        "agentSelector": { "matchAttributes": selector(from)? },
        "resources": from.resources()?,
    }))
}

/// `select=rack:r1`
fn selector(from: &mut Fields<'_>) -> Result<Value, Problem> {
    let Some(text) = from.text("select") else {
        return Ok(json!({}));
    };
    let pair = text.split_once(':');
    let (name, wanted) =
        pair.ok_or_else(|| value(text, "an attribute and its value, as in `rack:r1`"))?;
    Ok(json!({ name: wanted }))
}

fn answer(verb: &'static str, agent: &str, from: &mut Fields<'_>) -> Result<Command, Problem> {
    let refuse_s = from.number("refuse", 5.0_f64)?;
    let names = from.text("tasks").unwrap_or_default();
    let names = names.split(',').filter(|name| !name.is_empty());
    let (pool, all) = (from.text("pool").map(str::to_owned), from.flag("all"));
    let by = from.text("by");
    let spec = task(from)?;
    let tasks = names.map(|name| json!({ "metadata": { "name": name }, "spec": spec }));
    Ok(Command::Answer(Reply {
        agent: agent.to_owned(),
        pool,
        all,
        verb,
        body: json!({ "tasks": tasks.collect::<Vec<_>>(), "refuseSeconds": refuse_s, "framework": by }),
    }))
}

fn view(what: &str, from: &mut Fields<'_>) -> Result<View, Problem> {
    Ok(match what {
        "tasks" => View::Tasks,
        "offers" => View::Offers,
        "shares" => View::Shares,
        "why" => View::Why,
        "events" => View::Events,
        "status" => {
            let (resource, name) = (from.needed("kind")?, from.needed("name")?);
            let fields = from.needed("fields")?.split(',');
            View::Status {
                resource: resource.to_owned(),
                key: key(resource, name),
                fields: fields.map(str::to_owned).collect(),
            }
        }
        _unknown => {
            return Err(Problem::Word {
                word: what.to_owned(),
                known: "tasks, offers, shares, why, events, status".to_owned(),
            });
        }
    })
}
