//! The audit policy: the first rule that matches a request determines its record.

use serde::Deserialize;
use stoa_objects::user::{AGENTS, CONTROLLERS, RequestAttributes, SERVERS, User};

/// How much of a request is recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum AuditLevel {
    /// No record.
    #[default]
    None,
    /// User, request, time and result.
    Metadata,
    /// Also the request's body.
    Request,
    /// Also the response body.
    RequestResponse,
}

/// `kind: Policy` of `audit.k8s.io/v1`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AuditPolicy {
    api_version: String,
    kind: String,
    #[serde(default)]
    /// Accepted in the file but ignored.
    metadata: Ignored,
    rules: Vec<AuditRule>,
    #[serde(default)]
    omit_stages: Vec<AuditStage>,
    #[serde(default)]
    omit_managed_fields: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Ignored;

impl<'de> Deserialize<'de> for Ignored {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        serde::de::IgnoredAny::deserialize(deserializer).map(|_| Self)
    }
}

/// When a record is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum AuditStage {
    /// Before the request is processed. Never recorded, because nothing is known about it yet.
    RequestReceived,
    /// When a watch starts its response.
    ResponseStarted,
    /// When the response is complete.
    ResponseComplete,
    /// After the server panicked.
    Panic,
}

impl AuditStage {
    /// Its name in the record.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::RequestReceived => "RequestReceived",
            Self::ResponseStarted => "ResponseStarted",
            Self::ResponseComplete => "ResponseComplete",
            Self::Panic => "Panic",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct AuditRule {
    level: AuditLevel,
    users: Vec<String>,
    user_groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<GroupResources>,
    namespaces: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    omit_stages: Vec<AuditStage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

/// The request that the policy is evaluated for.
#[derive(Clone, Copy, Debug)]
pub enum AuditedRequest<'a> {
    /// A request on a resource.
    Resource(&'a RequestAttributes),
    /// A non-resource request: a verb such as `get`, and the path.
    Path(&'a str, &'a str),
}

/// The result of evaluating the audit policy for one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuditDecision {
    /// The audit level.
    pub level: AuditLevel,
    /// True to omit the `ResponseStarted` record of a watch.
    pub omits_start: bool,
    /// True to omit the `ResponseComplete` record.
    pub omits_end: bool,
    /// True to leave `metadata.managedFields` out of bodies.
    pub omits_managed_fields: bool,
}

impl AuditPolicy {
    /// Parses a policy file.
    ///
    /// # Errors
    /// A message that says why the policy is invalid.
    pub fn parse(yaml: &str) -> Result<Self, String> {
        let policy: Self = serde_saphyr::from_str(yaml).map_err(|error| error.to_string())?;
        if policy.api_version != "audit.k8s.io/v1" || policy.kind != "Policy" {
            return Err(format!(
                "expected apiVersion audit.k8s.io/v1 and kind Policy, found {} and {}",
                policy.api_version, policy.kind
            ));
        }
        if policy.rules.is_empty() {
            return Err("a policy needs at least one rule".to_owned());
        }
        for (n, rule) in policy.rules.iter().enumerate() {
            rule.validate()
                .map_err(|why| format!("rules[{n}]: {why}"))?;
        }
        Ok(policy)
    }

    /// The default policy: records every write by a user and every read of a Secret, without
    /// bodies. The cluster's own components are not audited; Events record what they do.
    #[must_use]
    pub fn builtin() -> Self {
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let rule = AuditRule::default;
        let secrets = GroupResources {
            resources: words(&["secrets", "serviceaccounts/token"]),
            ..GroupResources::default()
        };
        Self {
            api_version: "audit.k8s.io/v1".to_owned(),
            kind: "Policy".to_owned(),
            metadata: Ignored,
            rules: vec![
                AuditRule {
                    user_groups: words(&[CONTROLLERS, SERVERS, AGENTS]),
                    ..rule()
                },
                AuditRule {
                    level: AuditLevel::Metadata,
                    resources: vec![secrets],
                    ..rule()
                },
                AuditRule {
                    level: AuditLevel::Metadata,
                    verbs: words(&["create", "update", "patch", "delete", "deletecollection"]),
                    ..rule()
                },
            ],
            omit_stages: vec![AuditStage::ResponseStarted],
            omit_managed_fields: true,
        }
    }

    /// Returns true if no request from this user can ever be recorded.
    #[must_use]
    pub fn ignores(&self, user: Option<&User>) -> bool {
        let is_unconditional = |rule: &AuditRule| {
            let lists = [&rule.verbs, &rule.namespaces, &rule.non_resource_urls];
            rule.resources.is_empty() && lists.iter().all(|list| list.is_empty())
        };
        let mut rules = self.rules.iter().filter(|rule| rule.matches_user(user));
        let first = rules.find(|rule| rule.level != AuditLevel::None || is_unconditional(rule));
        first.is_none_or(|rule| rule.level == AuditLevel::None)
    }

    /// Evaluates the policy for a request.
    #[must_use]
    pub fn decide(&self, user: Option<&User>, request: AuditedRequest<'_>) -> AuditDecision {
        let Some(rule) = self.rules.iter().find(|rule| rule.matches(user, request)) else {
            return AuditDecision::default();
        };
        let omits = |stage| self.omit_stages.contains(&stage) || rule.omit_stages.contains(&stage);
        AuditDecision {
            level: rule.level,
            omits_start: omits(AuditStage::ResponseStarted),
            omits_end: omits(AuditStage::ResponseComplete),
            omits_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        }
    }
}

impl AuditRule {
    fn validate(&self) -> Result<(), String> {
        let on_resources = !self.resources.is_empty() || !self.namespaces.is_empty();
        if on_resources && !self.non_resource_urls.is_empty() {
            return Err(
                "nonResourceURLs cannot be combined with resources or namespaces; use two rules"
                    .to_owned(),
            );
        }
        let odd = |url: &&String| {
            let star = url.find('*');
            url.as_str() != "*" && !url.starts_with('/')
                || star.is_some_and(|at| at + 1 < url.len())
        };
        match self.non_resource_urls.iter().find(odd) {
            Some(url) => Err(format!(
                "nonResourceURLs: {url:?} must begin with a slash and may contain * only at the end"
            )),
            None => Ok(()),
        }
    }

    fn matches_user(&self, user: Option<&User>) -> bool {
        let name = user.map_or("system:anonymous", |user| user.name.as_str());
        let in_group = |group: &String| match user {
            Some(user) => user.is_in(group),
            None => group == "system:unauthenticated",
        };
        list_matches(&self.users, name)
            && (self.user_groups.is_empty() || self.user_groups.iter().any(in_group))
    }

    fn matches(&self, user: Option<&User>, request: AuditedRequest<'_>) -> bool {
        if !self.matches_user(user) {
            return false;
        }
        match request {
            AuditedRequest::Resource(attributes) => {
                list_matches(&self.verbs, &attributes.verb)
                    && self.non_resource_urls.is_empty()
                    && list_matches(&self.namespaces, &attributes.namespace)
                    && (self.resources.is_empty()
                        || self.resources.iter().any(|one| one.matches(attributes)))
            }
            AuditedRequest::Path(verb, path) => {
                list_matches(&self.verbs, verb)
                    && self.resources.is_empty()
                    && self.namespaces.is_empty()
                    && (self.non_resource_urls.is_empty()
                        || self
                            .non_resource_urls
                            .iter()
                            .any(|url| url_matches(url, path)))
            }
        }
    }
}

impl GroupResources {
    fn matches(&self, request: &RequestAttributes) -> bool {
        self.group == request.group
            && (self.resources.is_empty()
                || self
                    .resources
                    .iter()
                    .any(|own| resource_matches(own, request)))
            && list_matches(&self.resource_names, &request.name)
    }
}

/// `pods`, `pods/log`, `pods/*`, `*/status` or `*`.
fn resource_matches(pattern: &str, request: &RequestAttributes) -> bool {
    if pattern == "*" {
        return true;
    }
    let (resource, subresource) = pattern.split_once('/').unwrap_or((pattern, ""));
    (resource == "*" || resource == request.resource)
        && (subresource == "*" || subresource == request.subresource)
}

fn url_matches(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => path.starts_with(start),
        None => path == pattern,
    }
}

/// An empty list means everything.
fn list_matches(words: &[String], word: &str) -> bool {
    words.is_empty() || words.iter().any(|own| own == word)
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_objects::user::MASTERS;

    fn attributes(verb: &str, resource: &str) -> RequestAttributes {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        RequestAttributes {
            verb: verb.into(),
            resource: resource.into(),
            subresource: subresource.into(),
            namespace: "a".into(),
            name: "x".into(),
            ..RequestAttributes::default()
        }
    }

    #[test]
    fn first_matching_rule_wins() {
        let policy = "
apiVersion: audit.k8s.io/v1
kind: Policy
metadata: {name: p}
omitStages: [RequestReceived]
rules:
- {level: None, users: [bob], verbs: [get]}
- {level: RequestResponse, resources: [{group: '', resources: [configmaps], resourceNames: [x]}], namespaces: [a]}
- {level: Request, resources: [{resources: ['*/status', secrets]}], omitStages: [ResponseStarted]}
- {level: None, nonResourceURLs: ['/healthz*']}
- {level: Metadata}
";
        let policy = AuditPolicy::parse(policy).unwrap();
        let bob = User::new("bob", "g");
        let eve = User::new("eve", MASTERS);
        for (user, verb, resource, level) in [
            (&bob, "get", "configmaps", AuditLevel::None),
            (&eve, "get", "configmaps", AuditLevel::RequestResponse),
            (&bob, "update", "configmaps", AuditLevel::RequestResponse),
            (&eve, "update", "configmaps/status", AuditLevel::Request),
            (&eve, "get", "secrets", AuditLevel::Request),
            (&eve, "get", "leases", AuditLevel::Metadata),
        ] {
            let found = policy.decide(
                Some(user),
                AuditedRequest::Resource(&attributes(verb, resource)),
            );
            assert_eq!(found.level, level, "{} {verb} {resource}", user.name);
        }
        let path = |path| policy.decide(None, AuditedRequest::Path("get", path)).level;
        assert_eq!(
            (path("/healthz/ping"), path("/version")),
            (AuditLevel::None, AuditLevel::Metadata)
        );
        let start = policy.decide(
            Some(&eve),
            AuditedRequest::Resource(&attributes("watch", "secrets")),
        );
        assert!(start.omits_start && !start.omits_end);
    }

    #[test]
    fn builtin_policy() {
        let policy = AuditPolicy::builtin();
        let eve = User::new("eve", "g");
        let agent = User::new("stoa:agent:a", AGENTS);
        for (user, verb, resource, level) in [
            (&eve, "get", "tasks", AuditLevel::None),
            (&eve, "get", "secrets", AuditLevel::Metadata),
            (&eve, "patch", "tasks", AuditLevel::Metadata),
            (
                &eve,
                "create",
                "serviceaccounts/token",
                AuditLevel::Metadata,
            ),
            (&agent, "patch", "tasks/status", AuditLevel::None),
        ] {
            let found = policy.decide(
                Some(user),
                AuditedRequest::Resource(&attributes(verb, resource)),
            );
            assert_eq!(found.level, level, "{} {verb} {resource}", user.name);
        }
    }

    #[test]
    fn invalid_policies() {
        for (rules, why) in [
            ("[]", "at least one rule"),
            ("[{level: Loud}]", "Loud"),
            ("[{level: None, verb: [get]}]", "verb"),
            ("[{nonResourceURLs: [x]}]", "rules[0]"),
            ("[{nonResourceURLs: ['/a*b']}]", "rules[0]"),
            ("[{nonResourceURLs: ['*'], namespaces: [a]}]", "two rules"),
        ] {
            let text = format!("{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: {rules}}}");
            let error = AuditPolicy::parse(&text).unwrap_err();
            assert!(error.contains(why), "{rules}: {error}");
        }
        assert!(AuditPolicy::parse("{apiVersion: v1, kind: Policy, rules: [{}]}").is_err());
    }
}
