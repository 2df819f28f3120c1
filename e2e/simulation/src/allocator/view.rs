//! The output of the `show` command: one line per object, ordered by name.

use std::collections::BTreeMap;

use serde_json::Value;
use stoa_controllers::model::ObjectKey;

use super::server::{ScenarioServer, key_of, parse_resources, state};

/// What a `show` command prints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShowView {
    /// Name, state and agent of every task.
    Tasks,
    /// Every offer, with its framework, agent and resources.
    Offers,
    /// The number of active tasks of each framework.
    Shares,
    /// Why each pending task is pending.
    Why,
    /// The whole explanation of one task.
    Details(ObjectKey),
    /// Events, in creation order.
    Events,
    /// Fields of one object's status, as JSON.
    Status {
        /// The resource name.
        resource: String,
        /// The object's key.
        key: ObjectKey,
        /// The status fields to print. Dots separate the parts of a path.
        fields: Vec<String>,
    },
}

impl ShowView {
    /// Renders the view as lines.
    #[must_use]
    pub fn render(&self, server: &ScenarioServer) -> Vec<String> {
        match self {
            Self::Tasks => server.all("tasks").map(task_line).collect(),
            Self::Offers => {
                let offers = server.all("offers");
                offers.map(|one| offer_line(server, one)).collect()
            }
            Self::Shares => shares(server),
            Self::Why => server.all("tasks").filter_map(why_line).collect(),
            Self::Details(task) => server.get("tasks", task).map(details).unwrap_or_default(),
            Self::Events => events(server),
            Self::Status {
                resource,
                key,
                fields,
            } => {
                let object = server.get(resource, key);
                let field = |name: &String| match object {
                    Some(object) => {
                        let found =
                            object["status"].pointer(&format!("/{}", name.replace('.', "/")));
                        found.unwrap_or(&Value::Null).to_string()
                    }
                    None => Value::Null.to_string(),
                };
                vec![fields.iter().map(field).collect::<Vec<_>>().join(" ")]
            }
        }
    }
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

fn task_line(task: &Value) -> String {
    let agent = task["spec"]["agent"].as_str().unwrap_or("-");
    format!("{} {} {agent}", name(task), state(task))
}

fn why_line(task: &Value) -> Option<String> {
    let why = task["status"]["waiting"]["summary"].as_str()?;
    Some(format!("{}: {why}", name(task)))
}

fn details(task: &Value) -> Vec<String> {
    let waiting = &task["status"]["waiting"];
    let labels = [
        ("summary", ""),
        ("waitsFor", "waits for "),
        ("earliestStart", "starts at "),
    ];
    let fields = labels
        .into_iter()
        .filter_map(|(field, label)| Some(format!("{label}{}", waiting[field].as_str()?)));
    let notes = waiting["notes"].as_array().into_iter().flatten();
    fields
        .chain(notes.filter_map(Value::as_str).map(str::to_owned))
        .collect()
}

/// Formats an offer. The pool is shown only if it is not the framework's default.
fn offer_line(server: &ScenarioServer, offer: &Value) -> String {
    let spec = &offer["spec"];
    let text = |field: &str| spec[field].as_str().unwrap_or_default();
    let framework = key_of(offer).sibling(text("framework"));
    let framework = server.get("frameworks", &framework);
    let further = framework.is_some_and(|of| of["spec"]["pool"] != spec["pool"]);
    let pool = further.then(|| format!(" for {}", text("pool")));
    let reservation = spec["reservation"].as_str().map(|r| format!(" of {r}"));
    let others = spec["sharedWith"].as_array().into_iter().flatten();
    let others = others.filter_map(Value::as_str);
    let frameworks: Vec<&str> = [text("framework")].into_iter().chain(others).collect();
    format!(
        "{}{} on {}: {}{} {}",
        frameworks.join(" or "),
        pool.unwrap_or_default(),
        text("agent"),
        parse_resources(&spec["resources"]).unwrap_or_default(),
        reservation.unwrap_or_default(),
        offer["status"]["phase"].as_str().unwrap_or("Open"),
    )
}

fn shares(server: &ScenarioServer) -> Vec<String> {
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for task in server.all("tasks").filter(|task| state(task).is_active()) {
        let framework = task["spec"]["framework"].as_str().unwrap_or_default();
        *counts.entry(framework).or_default() += 1;
    }
    let line = |(framework, count)| format!("{framework} {count}");
    counts.into_iter().map(line).collect()
}

/// Formats each Event as object, reason, count and message.
fn events(server: &ScenarioServer) -> Vec<String> {
    let mut events: Vec<&Value> = server.all("events").collect();
    events.sort_by_key(|event| name(event).rsplit('.').next().map(str::to_owned));
    let line = |event: &&Value| {
        let text = |field: &str| event[field].as_str().unwrap_or_default();
        let about = event["involvedObject"]["name"].as_str().unwrap_or_default();
        let (reason, count, message) = (text("reason"), &event["count"], text("message"));
        format!("{about} {reason} x{count}: {message}")
    };
    events.iter().map(line).collect()
}
