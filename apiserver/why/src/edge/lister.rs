//! `ScopedLister`: lists objects in one namespace, or in all in which the user may.

use std::collections::{BTreeMap, BTreeSet};

use kube::{Client, Resource, ResourceExt};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use stoa_client::ApiRequestError;

use super::read::{self, ReadResult};
use crate::url::path_segment;

/// Lists kinds in some namespaces, and records those that the user may not list.
pub(super) struct ScopedLister<'a> {
    pub(super) client: &'a Client,
    /// `/namespaces/NAME` for each namespace, or one empty text for all.
    pub(super) scopes: Vec<String>,
    /// By plural.
    pub(super) forbidden: BTreeMap<String, ApiRequestError>,
    /// The plurals of the kinds that had more objects than were read.
    pub(super) cut: BTreeSet<String>,
}

impl<'a> ScopedLister<'a> {
    pub(super) async fn new(client: &'a Client, namespace: Option<&str>) -> ReadResult<Self> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct VisibleNamespaces {
            namespaces: Vec<String>,
            all_namespaces: bool,
        }

        let scope = |name: &str| format!("/namespaces/{}", path_segment(name));
        let scopes = match namespace {
            Some(name) => vec![scope(name)],
            None => {
                let visible: VisibleNamespaces =
                    read::get(client, &read::stoa_collection(None, "selfnamespaces")).await?;
                if visible.all_namespaces || visible.namespaces.is_empty() {
                    vec![String::new()]
                } else {
                    visible.namespaces.iter().map(|name| scope(name)).collect()
                }
            }
        };
        Ok(Self {
            client,
            scopes,
            forbidden: BTreeMap::new(),
            cut: BTreeSet::new(),
        })
    }

    /// Visits all objects, but of Pods and Tasks only those that are not healthy and have not succeeded.
    pub(super) async fn for_each<K: DeserializeOwned>(
        &mut self,
        version: &str,
        plural: &str,
        visit: impl FnMut(K),
    ) -> ReadResult<()> {
        let query = match plural {
            "pods" | "tasks" => "?omitHealthy=true",
            _ => "",
        };
        self.scan((version, plural), query, usize::MAX, visit).await
    }

    /// Visits the objects that the query selects, and stops after the page that reaches `max`.
    pub(super) async fn scan<K: DeserializeOwned>(
        &mut self,
        (version, plural): (&str, &str),
        query: &str,
        mut max: usize,
        mut visit: impl FnMut(K),
    ) -> ReadResult<()> {
        let root = if version == "v1" { "api" } else { "apis" };
        for scope in &self.scopes {
            let path = format!("/{root}/{version}{scope}/{plural}{query}");
            match read::for_some(self.client, &path, &mut max, &mut visit).await {
                Err(error) if error.code() == Some(403) => {
                    _ = self.forbidden.insert(plural.to_owned(), error)
                }
                Err(error) => return Err(error),
                Ok(is_complete) => self.cut.extend((!is_complete).then(|| plural.to_owned())),
            }
        }
        Ok(())
    }

    /// Returns true if the kind was listed in all namespaces.
    pub(super) fn has_listed_all(&self, plural: &str) -> bool {
        self.scopes == [""] && !self.forbidden.contains_key(plural)
    }

    /// Names the kinds that the user may not list.
    pub(super) fn forbidden_note(&self) -> Option<String> {
        let plurals = Vec::from_iter(self.forbidden.keys().cloned()).join(", ");
        (!plurals.is_empty()).then(|| format!("{plurals}: no permission to list them"))
    }

    /// Lists a kind, grouped by namespace and `key`.
    pub(super) async fn grouped<K: DeserializeOwned + Resource>(
        &mut self,
        version: &str,
        plural: &str,
        key: fn(&K) -> Option<String>,
    ) -> ReadResult<BTreeMap<(String, String), Vec<K>>> {
        let mut all = BTreeMap::<_, Vec<K>>::new();
        let add = |object: K| {
            let key = (
                object.namespace().unwrap_or_default(),
                key(&object).unwrap_or_default(),
            );
            all.entry(key).or_default().push(object);
        };
        self.for_each(version, plural, add).await?;
        Ok(all)
    }
}
