//! `search?name=TEXT`: finds objects of all kinds by a part of their name.
//!
//! It reads only keys, and only those of the lists that the caller is authorised for.

use std::collections::BTreeSet;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;
use stoa_manifests::kinds::API_VERSION;
use stoa_objects::keys;
use stoa_objects::params::Params;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use stoa_objects::user::{RequestAttributes, User};
use stoa_registry::authorize::Authorizer;
use stoa_registry::read::ReadRevision;
use stoa_store::StoreView;
use tokio::task::spawn_blocking;

use super::self_service::bound_namespaces;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::response;
use crate::scope::ReadScope;

/// The most keys that one request reads, in all and of one kind. The second limit keeps a large kind
/// from hiding the others.
const KEYS_MAX: usize = 500_000;
const KIND_KEYS_MAX: usize = 150_000;

/// The most namespaces in which each kind is authorised separately.
const NAMESPACES_MAX: usize = 100;

/// The most kinds in a response, and the most objects of each.
const KINDS_MAX: usize = 20;
const ITEMS_MAX: usize = 5;

/// The longest namespace and name, with a slash between them.
const TEXT_BYTES_MAX: usize = 63 + 1 + 253;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct SearchResults {
    api_version: &'static str,
    kind: &'static str,
    /// The kind with the best match comes first.
    kinds: Vec<KindMatches>,
    /// False if a limit has kept some objects from being searched.
    complete: bool,
}

#[derive(Debug, Serialize)]
struct KindMatches {
    group: String,
    resource: String,
    kind: String,
    total: usize,
    items: BTreeSet<NameMatch>,
}

/// Sorts the best match first: a name that starts with the text, and then the shorter one.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct NameMatch {
    #[serde(skip)]
    rank: (bool, usize),
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
}

/// One request's search.
struct NameSearch {
    /// In lower case.
    text: String,
    /// Empty for all.
    namespace: String,
    user: User,
    authorizer: Authorizer,
    view: StoreView,
    keys_left: usize,
    is_complete: bool,
}

/// Responds with the matches.
pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
) -> Result<Response, StatusError> {
    let (namespace, text) = parse(&info.params)?;
    let search = NameSearch {
        text,
        namespace,
        user: info.user,
        view: context.engine.view(ReadRevision::Latest).await?,
        authorizer: context.engine.authorizer(),
        keys_left: KEYS_MAX,
        is_complete: true,
    };
    let registry = context.engine.registry();
    let results = spawn_blocking(move || search.run(registry.iter().map(AsRef::as_ref))).await;
    response::object(200, &results.map_err(StatusError::internal)?)
}

/// Returns the namespace and the text.
fn parse(params: &Params) -> Result<(String, String), StatusError> {
    let given = params
        .other("name")
        .unwrap_or_default()
        .to_ascii_lowercase();
    let only_name = Params {
        others: params
            .others
            .iter()
            .filter(|(key, _)| key == "name")
            .cloned()
            .collect(),
        ..Params::default()
    };
    if given.is_empty() || given.len() > TEXT_BYTES_MAX || *params != only_name {
        return Err(StatusError::bad_request(format!(
            "search takes only name=TEXT or name=NAMESPACE/TEXT, of 1 to {TEXT_BYTES_MAX} bytes"
        )));
    }
    let (namespace, text) = given.split_once('/').unwrap_or(("", &given));
    Ok((namespace.to_owned(), text.to_owned()))
}

impl NameSearch {
    fn run<'a>(mut self, resources: impl Iterator<Item = &'a ResourceDescriptor>) -> SearchResults {
        let namespaces = if self.namespace.is_empty() {
            bound_namespaces(&self.authorizer, &self.user, &self.view)
        } else {
            Vec::new()
        };
        let mut seen = BTreeSet::new();
        // The name of an Event only repeats that of its object.
        let searched = resources.filter(|one| one.serves("watch") && one.kind != "Event");
        let searched = searched.filter(|one| seen.insert((&one.group, &one.plural)));
        let mut kinds: Vec<_> = searched
            .map(|one| self.search_kind(one, &namespaces))
            .collect();
        kinds.retain(|kind| kind.total > 0);
        kinds.sort_by_key(|kind| kind.items.first().map(|best| best.rank));
        let complete = self.is_complete && kinds.len() <= KINDS_MAX;
        kinds.truncate(KINDS_MAX);
        SearchResults {
            api_version: API_VERSION,
            kind: "SearchResults",
            kinds,
            complete,
        }
    }

    /// Returns the lists of a resource that the user may read.
    fn allowed_lists(
        &mut self,
        resource: &ResourceDescriptor,
        namespaces: &[String],
    ) -> Vec<RequestAttributes> {
        let allowed = |namespace: &String| {
            let list = RequestAttributes {
                verb: "list".to_owned(),
                group: resource.group.clone(),
                version: resource.version.clone(),
                resource: resource.plural.clone(),
                namespace: namespace.clone(),
                ..RequestAttributes::default()
            };
            self.authorizer
                .allow_reason(&self.user, &list)
                .map(|_| list)
        };
        if !resource.namespaced {
            // A permission in a namespace does not reach these.
            if !self.namespace.is_empty() {
                return Vec::new();
            }
            return Vec::from_iter(allowed(&String::new()));
        }
        if let Some(list) = allowed(&self.namespace) {
            return vec![list];
        }
        let lists = namespaces
            .iter()
            .take(NAMESPACES_MAX)
            .filter_map(allowed)
            .collect();
        self.is_complete &= namespaces.len() <= NAMESPACES_MAX;
        lists
    }

    fn search_kind(&mut self, resource: &ResourceDescriptor, namespaces: &[String]) -> KindMatches {
        let mut found = KindMatches {
            group: resource.group.clone(),
            resource: resource.plural.clone(),
            kind: resource.kind.clone(),
            total: 0,
            items: BTreeSet::new(),
        };
        let floor = self.keys_left.saturating_sub(KIND_KEYS_MAX);
        for list in self.allowed_lists(resource, namespaces) {
            let namespace = Some(list.namespace.as_str()).filter(|name| !name.is_empty());
            let prefix = keys::list_prefix(resource, namespace);
            let scope = ReadScope::new(resource, &list);
            for (key, _) in self.view.keys(&prefix) {
                if self.keys_left == floor {
                    self.is_complete = false;
                    return found;
                }
                self.keys_left -= 1;
                if let Some(matched) = name_match(&key, &self.text)
                    && scope.contains(&key)
                {
                    found.total += 1;
                    found.items.insert(matched);
                }
                if found.items.len() > ITEMS_MAX {
                    found.items.pop_last();
                }
            }
        }
        found
    }
}

fn name_match(key: &[u8], text: &str) -> Option<NameMatch> {
    let parts = keys::parse(key)?;
    let at = parts.name.to_ascii_lowercase().find(text)?;
    Some(NameMatch {
        rank: (at > 0, parts.name.len()),
        name: parts.name.to_owned(),
        namespace: parts.namespace.map(str::to_owned),
    })
}
