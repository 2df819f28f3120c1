//! The rules of all Ingresses by host. One namespace owns a host, so that one tenant cannot take the
//! requests of another. The servers mark the Ingresses of all others as waiting.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use kube::core::ObjectMeta;
use serde::{Deserialize, Serialize};
use stoa_client::ListWatchUpdate;
use stoa_client::reflector::{Reflector, WatchedChange, WatchedKey, watched_key};
use stoa_manifests::ingress::{BasicAuth, ClientCertificateAuth, ProblemEffect};
use stoa_manifests::wire::{ANY_HOST, DEFAULT_HOST, is_builtin_ingress};

use super::classes::{DEFAULT_CLASS, IngressClasses};
use super::host_settings::VirtualHostSettings;
use super::locations::HostLocations;
use super::path;
use super::rules::{IngressPathRule, IngressRecord, IngressTarget, PathKind};

/// The Ingresses of the built-in class. An update recomputes only the hosts that it touches.
#[derive(Debug, Default)]
pub(crate) struct IngressTable {
    pub(super) ingresses: Reflector<Arc<IngressRecord>>,
    /// The Ingresses that name each host and do not wait for it, oldest first. The watch shows the
    /// changes of one transaction singly, so several namespaces can have one. The first then decides.
    claims: BTreeMap<String, BTreeSet<(i64, WatchedKey)>>,
    pub(super) hosts: BTreeMap<String, VirtualHost>,
    /// The objects that `ingresses` are made of, for the copy on disk.
    sources: Reflector<Arc<Ingress>>,
    is_restored: bool,
    pub(crate) classes: IngressClasses,
}

/// What the Ingresses of the owning namespace say about one host.
#[derive(Debug, Default)]
pub(super) struct VirtualHost {
    pub(super) namespace: String,
    pub(super) settings: Arc<VirtualHostSettings>,
    /// In the order of the Ingress specification.
    pub(super) paths: Vec<Arc<IngressPathRule>>,
    /// Set if an annotation needs them.
    locations: Option<HostLocations>,
    has_access_rules: bool,
    default_backend: Option<Arc<IngressPathRule>>,
    /// A rule of an Ingress whose problem closes the whole host. It then matches every path.
    closing: Option<Arc<IngressPathRule>>,
    /// The name of each Secret with that of its Ingress, oldest first.
    secrets: Vec<(String, String)>,
    /// The class whose default certificate it gets: that of the oldest Ingress that wants one, or else of the oldest.
    class: String,
    /// Whether an Ingress lists it under `tls` without a Secret.
    wants_default_certificate: bool,
}

/// A Secret, and what it is used as.
pub(crate) type SecretKey = (WatchedKey, SecretUse);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum SecretUse {
    Certificate,
    Passwords { is_map: bool },
    ClientCa,
}

impl IngressTable {
    /// Applies an update, and returns the namespaces whose warnings may have changed.
    pub(crate) fn apply(&mut self, update: &ListWatchUpdate<Ingress>) -> BTreeSet<String> {
        self.sources.apply(update, source);
        let convert = |ingress: &Ingress| IngressRecord::new(ingress).map(Arc::new);
        let changes = self.ingresses.apply(update, convert);
        self.on_changes(changes)
    }

    /// Returns `None` until the first list is complete.
    pub(crate) fn snapshot(&self) -> Option<Vec<Arc<Ingress>>> {
        Some(self.sources.synced_records()?.values().cloned().collect())
    }

    /// Fills an empty table. The first list replaces this content.
    pub(crate) fn restore(&mut self, snapshot: Vec<Arc<Ingress>>) {
        let records = snapshot.into_iter().filter_map(|ingress| {
            let record = IngressRecord::new(&ingress)?;
            Some((watched_key(&ingress.metadata), Arc::new(record)))
        });
        let changes = self.ingresses.replace(records.collect());
        self.on_changes(changes);
        self.is_restored = true;
    }

    fn on_changes(&mut self, changes: Vec<WatchedChange<Arc<IngressRecord>>>) -> BTreeSet<String> {
        let mut touched = BTreeSet::new();
        let mut namespaces = BTreeSet::new();
        for (key, before) in changes {
            let after = self.ingresses.records().get(&key);
            for (record, is_current) in [(before.as_ref(), false), (after, true)] {
                let Some(record) = record else { continue };
                namespaces.insert(key.0.clone());
                for host in &record.hosts {
                    let claims = self.claims.entry(host.to_owned()).or_default();
                    let claim = (record.created_s, key.clone());
                    if is_current {
                        claims.insert(claim);
                    } else {
                        claims.remove(&claim);
                    }
                    touched.insert(host.to_owned());
                }
            }
        }
        let claims = touched.iter().filter_map(|host| self.claims.get(host));
        namespaces.extend(claims.flatten().map(|(_, key)| key.0.clone()));
        for host in touched {
            if let Some(merged) = self.merge(&host) {
                self.hosts.insert(host, merged);
            } else {
                self.hosts.remove(&host);
                self.claims.remove(&host);
            }
        }
        namespaces
    }

    pub(crate) const fn is_synced(&self) -> bool {
        self.ingresses.is_synced()
    }

    /// Returns true if the table is complete, though perhaps as of the agent's last run.
    pub(crate) const fn is_usable(&self) -> bool {
        self.is_synced() || self.is_restored
    }

    /// Returns the rule for a request. `path` is in normal form.
    pub(crate) fn rule(&self, host: &str, path: &str) -> Option<&Arc<IngressPathRule>> {
        let find = |path: &str| {
            // Only the request's own host ends the search with its default.
            let by_path = self.serving(host).enumerate().find_map(|(index, host)| {
                let found = || {
                    host.rule(path)
                        .filter(|rule| index == 0 || rule.host != DEFAULT_HOST)
                };
                host.closing.as_ref().or_else(found)
            });
            by_path.or_else(|| {
                self.serving(host)
                    .find_map(|host| host.default_backend.as_ref())
            })
        };
        // A backend may merge slashes and drop parameters, and must not then see a path that is restricted.
        let found = find(path);
        let Some(plain) = path::with_plain_slashes(path) else {
            return found;
        };
        match (
            found,
            find(&plain).filter(|rule| rule.origin.is_restricted()),
        ) {
            (Some(one), Some(other)) if one.origin.is_restricted() => {
                // No one rule enforces the access rules of both.
                let is_same = one.origin.settings.access == other.origin.settings.access;
                if is_same && !other.origin.is_closed() {
                    found
                } else {
                    None
                }
            }
            (_, restricted) => restricted.or(found),
        }
    }

    /// Returns the namespace that gets the requests for a host, and its settings for all of them.
    pub(crate) fn settings_of(&self, host: &str) -> Option<(&str, &Arc<VirtualHostSettings>)> {
        let own = self.matching(host).next()?;
        Some((&own.namespace, &own.settings))
    }

    /// Whether the host has locations, and nginx would refuse the path or read it unlike its normal form.
    pub(crate) fn is_ambiguous(&self, host: &str, sent: &str, normal: &str) -> bool {
        !path::is_plain(sent)
            && self.matching(host).any(|host| host.locations.is_some())
            && path::decode(sent).is_none_or(|it| Some(it) != path::decode(normal))
    }

    /// Whether an Ingress names this host, or a wildcard for it.
    pub(crate) fn names(&self, host: &str) -> bool {
        self.hosts.contains_key(host)
            || wildcard(host).is_some_and(|name| self.hosts.contains_key(&name))
    }

    /// Returns the Secrets that may hold the certificate for a host, best first. As in ingress-nginx, the
    /// default one is for any host, also an unknown one.
    pub(crate) fn secrets_of(&self, host: &str) -> impl Iterator<Item = WatchedKey> {
        let own = self.matching(host).flat_map(|host| {
            let secrets = host.secrets.iter();
            secrets.map(|(secret, _)| (host.namespace.clone(), secret.clone()))
        });
        let class = self
            .matching(host)
            .next()
            .map_or(DEFAULT_CLASS, |host| &host.class);
        own.chain(self.classes.certificate(class))
    }

    /// Whether an Ingress lists the host under `tls`, and it or its class names a certificate.
    pub(crate) fn has_certificate(&self, host: &str) -> bool {
        self.matching(host).any(|host| {
            !host.secrets.is_empty()
                || host.wants_default_certificate && self.classes.certificate(&host.class).is_some()
        })
    }

    /// Returns every Secret in use, with the name of an Ingress that names it, or an empty one for a class's.
    pub(crate) fn secrets(&self) -> BTreeMap<SecretKey, String> {
        let of_classes = self.classes.certificates();
        let mut all = BTreeMap::from_iter(
            of_classes.map(|name| ((name, SecretUse::Certificate), String::new())),
        );
        for host in self.hosts.values() {
            for (secret, ingress) in &host.secrets {
                all.insert(
                    (
                        (host.namespace.clone(), secret.clone()),
                        SecretUse::Certificate,
                    ),
                    ingress.clone(),
                );
            }
        }
        for ((namespace, name), record) in self.ingresses.records().iter() {
            if let Some(auth) = &record.origin.settings.access.basic {
                all.insert(SecretUse::passwords(namespace, auth), name.clone());
            }
            if let Some(auth) = &record.origin.settings.client_certificates {
                all.insert(SecretUse::client_ca(namespace, auth), name.clone());
            }
        }
        all
    }

    /// Returns the entries that apply to a host, most specific first. A request never falls through
    /// to another namespace, which would then see its cookies.
    fn matching<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a VirtualHost> {
        let found = (0..4).filter_map(move |step| match step {
            0 => self.hosts.get(host),
            1 => self.hosts.get(&wildcard(host)?),
            2 => self.hosts.get(ANY_HOST),
            _ => self.hosts.get(DEFAULT_HOST),
        });
        let mut owner = None;
        found.filter(move |host| *owner.get_or_insert(&host.namespace) == &host.namespace)
    }

    /// Returns those of them whose rules a request may use. Only the first one's client certificates are checked.
    fn serving<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a VirtualHost> {
        let mut first = None;
        self.matching(host)
            .filter(move |host| first.get_or_insert(&host.settings).covers(&host.settings))
    }

    fn merge(&self, host: &str) -> Option<VirtualHost> {
        let claims = self.claims.get(host)?;
        let (_, (owner, _)) = claims.first()?;
        let mut merged = VirtualHost {
            namespace: owner.clone(),
            ..VirtualHost::default()
        };
        let mut canaries = Vec::new();
        let mut with_rules = Vec::new();
        let mut records = Vec::new();
        for (_, key) in claims.iter().filter(|(_, key)| key.0 == *owner) {
            let record = self.ingresses.records().get(key)?;
            records.push(&**record);
            let wants_default = record.hosts_without_secret.contains(host);
            if merged.class.is_empty() || wants_default && !merged.wants_default_certificate {
                merged.class.clone_from(&record.origin.class);
                merged.wants_default_certificate = wants_default;
            }
            let settings = &record.origin.settings;
            let paths = record.paths.iter().filter(|rule| rule.host == host);
            if settings.effect() == Some(ProblemEffect::HostsClosed) {
                merged.closing = Some(Arc::new(IngressPathRule::without_backend(&record.origin)));
            }
            let secrets = record.certificates.iter().filter(|(own, _)| own == host);
            merged
                .secrets
                .extend(secrets.map(|(_, secret)| (secret.clone(), key.1.clone())));
            if settings.canary.is_some() {
                canaries.extend(paths);
                continue;
            }
            with_rules.extend(record.rule_hosts.contains(host).then_some(&**record));
            merged.paths.extend(paths.cloned().map(Arc::new));
            if merged.default_backend.is_none() {
                merged.default_backend.clone_from(&record.default_backend);
            }
        }
        for canary in canaries {
            if let Some(rule) = merged
                .paths
                .iter_mut()
                .find(|rule| rule.has_path_of(canary))
            {
                Arc::make_mut(rule)
                    .canary
                    .get_or_insert_with(|| Box::new(canary.clone()));
            }
        }
        merged.settings = Arc::new(VirtualHostSettings::new(host, &records));
        merged.order(host, &with_rules, self.hosts.get(host));
        Some(merged)
    }
}

impl VirtualHost {
    /// Sorts the rules, and builds the locations. `records` have a rule for the host, and come oldest first.
    fn order(&mut self, name: &str, records: &[&IngressRecord], previous: Option<&Self>) {
        if records.iter().any(|record| record.origin.needs_locations()) {
            // As in ingress-nginx, the oldest Ingress has the paths without a rule.
            let default = if name != ANY_HOST
                && let Some(oldest) = records.first()
            {
                let rule = oldest.default_backend.as_deref().cloned();
                Some(Arc::new(IngressPathRule {
                    host: DEFAULT_HOST.to_owned(),
                    ..rule.unwrap_or_else(|| IngressPathRule::without_backend(&oldest.origin))
                }))
            } else {
                None
            };
            let previous = previous.and_then(|host| host.locations.as_ref());
            self.locations = Some(HostLocations::new(&self.paths, default.as_ref(), previous));
            self.has_access_rules = records.iter().any(|record| record.origin.is_restricted());
            self.paths
                .sort_by(|a, b| b.written_path.cmp(&a.written_path));
        }
        // The sort is stable, so the oldest of equal rules comes first.
        self.paths
            .sort_by_key(|rule| Reverse((rule.kind == PathKind::Exact, rule.path.len())));
    }

    fn rule(&self, path: &str) -> Option<&Arc<IngressPathRule>> {
        let specified = || self.paths.iter().find(|rule| rule.matches(path));
        let Some(locations) = &self.locations else {
            return specified();
        };
        let Some(found) = path::decode(path).and_then(|path| locations.find(&path)) else {
            return specified();
        };
        let redirects = &found.origin.settings.redirects;
        if redirects.all.is_some() || redirects.app_root.is_some() && path == "/" {
            return Some(found);
        }
        // nginx can hide a rule behind a wider location. That must neither open its path, nor end in 404.
        let has_no_backend = found.backend == IngressTarget::None;
        if !has_no_backend && !self.has_access_rules || found.origin.is_restricted() {
            return Some(found);
        }
        specified()
            .filter(|rule| has_no_backend || rule.origin.is_restricted())
            .or(Some(found))
    }
}

impl SecretUse {
    pub(crate) fn client_ca(namespace: &str, auth: &ClientCertificateAuth) -> SecretKey {
        ((namespace.to_owned(), auth.secret.clone()), Self::ClientCa)
    }

    pub(crate) fn passwords(namespace: &str, auth: &BasicAuth) -> SecretKey {
        (
            (namespace.to_owned(), auth.secret.clone()),
            Self::Passwords {
                is_map: auth.is_map,
            },
        )
    }
}

/// Returns the parts of a built-in Ingress that its record depends on.
fn source(ingress: &Ingress) -> Option<Arc<Ingress>> {
    let own = is_builtin_ingress(ingress).then_some(&ingress.metadata)?;
    let mut annotations = own.annotations.clone().unwrap_or_default();
    annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
    Some(Arc::new(Ingress {
        metadata: ObjectMeta {
            namespace: own.namespace.clone(),
            name: own.name.clone(),
            uid: own.uid.clone(),
            creation_timestamp: own.creation_timestamp.clone(),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        },
        spec: ingress.spec.clone(),
        status: None,
    }))
}

fn wildcard(host: &str) -> Option<String> {
    let (_, parent) = host
        .split_once('.')
        .filter(|(label, _)| !label.is_empty())?;
    Some(format!("*.{parent}"))
}
