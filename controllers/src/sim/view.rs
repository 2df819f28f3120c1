//! What `show` shows: a line for each object, in the order of their names.

use std::collections::BTreeMap;

use serde_json::Value;

use super::server::{Server, exact, key_of, state};
use crate::model::Key;

/// Something to look at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum View {
    /// Name, state and agent of every task.
    Tasks,
    /// Every offer: to whom, of which agent, how much.
    Offers,
    /// How many active tasks each framework has.
    Shares,
    /// Why tasks wait.
    Why,
    /// Events, in the order they were first written.
    Events,
    /// Fields of one object's status, as JSON.
    Status {
        /// Plural of its kind.
        resource: String,
        /// Its name.
        key: Key,
        /// Which fields.
        fields: Vec<String>,
    },
}

impl View {
    /// The view as lines.
    #[must_use]
    pub fn of(&self, server: &Server) -> Vec<String> {
        match self {
            Self::Tasks => server.all("tasks").map(task).collect(),
            Self::Offers => {
                let offers = server.all("offers");
                offers.map(|one| offer(server, one)).collect()
            }
            Self::Shares => shares(server),
            Self::Why => server.all("tasks").filter_map(why).collect(),
            Self::Events => events(server),
            Self::Status {
                resource,
                key,
                fields,
            } => {
                let object = server.get(resource, key);
                let field = |name: &String| match object {
                    Some(object) => object["status"][name].to_string(),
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

fn task(task: &Value) -> String {
    let agent = task["spec"]["agent"].as_str().unwrap_or("-");
    format!("{} {} {agent}", name(task), state(task))
}

fn why(task: &Value) -> Option<String> {
    let why = task["status"]["waiting"]["summary"].as_str()?;
    Some(format!("{}: {why}", name(task)))
}

/// The pool is named where it is not the framework's first.
fn offer(server: &Server, offer: &Value) -> String {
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
        exact(&spec["resources"]).unwrap_or_default(),
        reservation.unwrap_or_default(),
        offer["status"]["phase"].as_str().unwrap_or("Open"),
    )
}

fn shares(server: &Server) -> Vec<String> {
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for task in server.all("tasks").filter(|task| state(task).is_active()) {
        let framework = task["spec"]["framework"].as_str().unwrap_or_default();
        *counts.entry(framework).or_default() += 1;
    }
    let line = |(framework, count)| format!("{framework} {count}");
    counts.into_iter().map(line).collect()
}

/// Object, reason, how often, and what is said.
fn events(server: &Server) -> Vec<String> {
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
