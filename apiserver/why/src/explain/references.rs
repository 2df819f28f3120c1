//! Relates the errors of a container to its variables, Secrets, ServiceAccount, image and host.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ConfigMap, Container, Pod, Secret};
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use kube::ResourceExt;
use stoa_manifests::wire::ArchivedImage;

use super::hosts::{is_connection_error, is_lookup_error};
use super::log_line::LogLine;
use super::{first_names, nearest_name};
use crate::finding::{Finding, ObjectName, finding};

/// The variables of a container by name. The values of Secrets are left empty.
pub(crate) type ContainerVariables = BTreeMap<String, String>;

/// Returns the names of the ConfigMaps from which the container gets variables.
pub(crate) fn config_map_names(container: &Container) -> BTreeSet<&str> {
    let single = container.env.iter().flatten().filter_map(|variable| {
        Some(
            &*variable
                .value_from
                .as_ref()?
                .config_map_key_ref
                .as_ref()?
                .name,
        )
    });
    let whole = container.env_from.iter().flatten();
    single
        .chain(whole.filter_map(|source| Some(&*source.config_map_ref.as_ref()?.name)))
        .collect()
}

/// Returns the variables that the container's spec and these ConfigMaps give it.
pub(crate) fn variables(container: &Container, maps: &[ConfigMap]) -> ContainerVariables {
    let data = |name: &str| {
        maps.iter()
            .find(|map| map.name_any() == name)?
            .data
            .as_ref()
    };
    let mut all = ContainerVariables::new();
    for source in container.env_from.iter().flatten() {
        let prefix = source.prefix.as_deref().unwrap_or_default();
        let pairs = source
            .config_map_ref
            .iter()
            .filter_map(|reference| data(&reference.name))
            .flatten();
        all.extend(pairs.map(|(key, value)| (format!("{prefix}{key}"), value.clone())));
    }

    for variable in container.env.iter().flatten() {
        let key = variable
            .value_from
            .as_ref()
            .and_then(|source| source.config_map_key_ref.as_ref());
        let value = variable
            .value
            .as_ref()
            .or_else(|| data(&key?.name)?.get(&key?.key));
        all.insert(variable.name.clone(), value.cloned().unwrap_or_default());
    }
    all
}

/// Names a variable that the container has instead of one that it misses.
pub(crate) fn misspelt_variable(
    line: &LogLine<'_>,
    variables: &ContainerVariables,
) -> Option<Finding> {
    let is_missing = line.says(&[
        "keyerror",
        "not set",
        "missing",
        "required",
        "unbound variable",
    ]);
    if !is_missing {
        return None;
    }

    let mut wanted = line.words.iter().filter(|word| {
        let is_name = word
            .chars()
            .all(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'));
        is_name && word.contains('_') && !variables.contains_key(**word)
    });
    wanted.find_map(|wanted| {
        let near = nearest_name(wanted, variables.keys().map(String::as_str))?;
        Some(finding!(
            VariableMisspelt,
            "its spec sets ${near}, not ${wanted}",
            near,
            wanted
        ))
    })
}

/// Returns the Pod's ServiceAccount, if the line says that the API has refused it a request.
pub(crate) fn refused_account<'a>(line: &LogLine<'_>, pod: &'a Pod) -> Option<&'a str> {
    let name = pod
        .spec
        .as_ref()?
        .service_account_name
        .as_deref()
        .unwrap_or("default");
    let user = format!("system:serviceaccount:{}:{name}", pod.namespace()?);
    line.says(&[&format!("user {user} cannot")]).then_some(name)
}

/// Returns the namespaces in which a binding names a ServiceAccount of this name.
fn bound_namespaces<'a>(binding: &'a RoleBinding, name: &'a str) -> impl Iterator<Item = &'a str> {
    let subjects = binding.subjects.iter().flatten();
    let named =
        subjects.filter(move |subject| subject.kind == "ServiceAccount" && subject.name == name);
    named.filter_map(|subject| {
        subject
            .namespace
            .as_deref()
            .or(binding.metadata.namespace.as_deref())
    })
}

/// Whether a binding names the ServiceAccount with this name and namespace.
pub(crate) fn binds(binding: &RoleBinding, (name, namespace): (&str, &str)) -> bool {
    bound_namespaces(binding, name).any(|bound| bound == namespace)
}

/// Names a binding for a ServiceAccount of the same name in another namespace.
pub(crate) fn namesake_binding(
    all: &[RoleBinding],
    (name, namespace): (&str, &str),
) -> Option<Finding> {
    // Every namespace has an account of that name.
    if name == "default" {
        return None;
    }

    all.iter().find_map(|binding| {
        let other = bound_namespaces(binding, name).next()?;
        let scope = if binding.metadata.namespace.is_none() {
            "cluster"
        } else {
            ""
        };
        Some(finding!(
            PermissionMissing,
            "{scope}rolebinding/{binding} names the account {name} of the namespace {other}, not \
             of {namespace}",
            scope,
            binding = binding.name_any(),
            name,
            other,
            namespace
        ))
    })
}

/// Says that the Role's rule for a refused `create` has `resourceNames`.
pub(crate) fn named_rule(role: &Role, line: &LogLine<'_>) -> Option<Finding> {
    let resource = line.word_after(&["cannot create resource"])?;
    let mut rules = role.rules.iter().flatten();
    let is_named = rules.any(|rule| {
        rule.verbs.iter().any(|verb| verb == "create")
            && rule
                .resources
                .iter()
                .flatten()
                .any(|listed| listed == resource)
            && rule
                .resource_names
                .as_ref()
                .is_some_and(|names| !names.is_empty())
    });
    is_named.then(|| {
        finding!(
            PermissionMissing,
            "the rule of {role} for {resource} has resourceNames, with which it never allows \
             create; add a rule without them",
            role = ObjectName::new("role", &role.name_any()),
            resource
        )
    })
}

/// Says which of the namespace's RoleBindings name a ServiceAccount of that namespace.
pub(crate) fn account_note(name: &str, bindings: &[RoleBinding]) -> Finding {
    let of_account = bindings.iter().filter(|binding| {
        binds(
            binding,
            (
                name,
                binding.metadata.namespace.as_deref().unwrap_or_default(),
            ),
        )
    });
    let roles: Vec<_> = of_account
        .map(|binding| format!("the {} {}", binding.role_ref.kind, binding.role_ref.name))
        .collect();
    if roles.is_empty() {
        finding!(
            PermissionMissing,
            "it runs as the ServiceAccount {name}, which no RoleBinding of this namespace names; \
             add one, or set serviceAccountName",
            name
        )
    } else {
        finding!(
            PermissionMissing,
            "it runs as the ServiceAccount {name}, which has {roles} in this namespace, and that \
             does not allow this request",
            name,
            roles = first_names(&roles)
        )
    }
}

/// Names the loaded images that differ from `image` only in their tag or registry, or by a typo.
pub(crate) fn loaded_alternative(image: &str, loaded: &[ArchivedImage]) -> Option<Finding> {
    fn short(name: &str) -> &str {
        let name = name.trim_start_matches("docker.io/");
        name.trim_start_matches("library/")
            .trim_end_matches(":latest")
    }
    fn repository(name: &str) -> Option<&str> {
        name.rsplit('/').next()?.split([':', '@']).next()
    }

    let names = loaded.iter().map(|image| short(&image.name));
    if names.clone().any(|name| name == short(image)) {
        return None;
    }
    let near = nearest_name(repository(image)?, names.clone().filter_map(repository))?;
    let near = names.filter(|name| repository(name) == Some(near));
    let near = Vec::from_iter(near.map(str::to_owned));
    Some(finding!(
        ImageMisspelt,
        "the image {image} is not loaded, but {near} is",
        image,
        near = first_names(&near)
    ))
}

/// Returns what the task lacks on its host, if that causes errors like these.
pub(crate) fn missing_on_host(not_enforced: &[String], errors: &[LogLine<'_>]) -> Vec<Finding> {
    let is_about_users = errors.iter().any(|line| {
        line.says(&[
            "operation not permitted",
            "invalid argument",
            "chown",
            "setgid",
            "setgroups",
            "setuid",
        ])
    });
    let is_about_network = errors.iter().any(|line| {
        is_lookup_error(line)
            || is_connection_error(line)
            || line.says(&["unreachable", "enetunreach"])
    });
    let is_denied = errors.iter().any(|line| line.says(&["permission denied"]));

    // The agent reports each entry as `FEATURE: DETAIL`.
    let missing = not_enforced
        .iter()
        .filter_map(|entry| match entry.split_once(": ")? {
            ("users", detail) if is_about_users => Some(detail),
            ("uplink", detail) if is_about_network => Some(detail),
            ("exec", detail) if is_denied => Some(detail),
            _ => None,
        });
    missing
        .map(|text| finding!(NotEnforced, "on its agent, {text}", text))
        .collect()
}

/// Returns true if the line may be about a password or a token with a stray character.
pub(crate) fn is_about_credentials(line: &LogLine<'_>) -> bool {
    line.says(&[
        "access denied",
        "authentication",
        "credentials",
        "invalid header",
        "login",
        "password",
        "token",
        "unauthorized",
        "wrongpass",
    ])
}

/// Returns the names of the Secrets from which the container gets variables.
pub(crate) fn secret_names(container: &Container) -> BTreeSet<&str> {
    let single =
        container.env.iter().flatten().filter_map(|variable| {
            Some(&*variable.value_from.as_ref()?.secret_key_ref.as_ref()?.name)
        });
    let whole = container
        .env_from
        .iter()
        .flatten()
        .filter_map(|source| Some(&*source.secret_ref.as_ref()?.name));
    single.chain(whole).collect()
}

/// Says that a running container has read its variables before this Secret changed.
pub(crate) fn outdated_note(pod: &Pod, container: &str, secret: &Secret) -> Option<Finding> {
    let status = super::pod::containers(pod).find(|status| status.name == container)?;
    let started = status
        .state
        .as_ref()?
        .running
        .as_ref()?
        .started_at
        .as_ref()?;
    let writes = secret.metadata.managed_fields.iter().flatten();
    let of_data = writes.filter(|entry| {
        let has = |field| {
            entry
                .fields_v1
                .as_ref()
                .is_some_and(|all| all.0.get(field).is_some())
        };
        has("f:data") || has("f:stringData")
    });
    let changed = of_data.filter_map(|entry| entry.time.as_ref()).max()?;
    (changed > started).then(|| {
        finding!(
            VariablesOutdated,
            "{secret} has changed since the container read its variables from it; restart the Pod",
            secret = ObjectName::new("secret", &secret.name_any())
        )
    })
}

/// Names the keys that the container uses as variables, and whose one line ends with a line break.
pub(crate) fn newline_note(container: &Container, secret: &Secret) -> Option<Finding> {
    let name = secret.name_any();
    let is_used = |key: &str| {
        let mut single = container
            .env
            .iter()
            .flatten()
            .filter_map(|variable| variable.value_from.as_ref()?.secret_key_ref.as_ref());
        let mut whole = container
            .env_from
            .iter()
            .flatten()
            .filter_map(|source| source.secret_ref.as_ref());
        single.any(|reference| reference.name == name && reference.key == key)
            || whole.any(|reference| reference.name == name)
    };
    let keys: Vec<String> = secret
        .data
        .iter()
        .flatten()
        .filter(|(key, value)| {
            value
                .0
                .strip_suffix(b"\n")
                .is_some_and(|line| !line.contains(&b'\n'))
                && is_used(key)
        })
        .map(|(key, _)| key.clone())
        .collect();
    (!keys.is_empty()).then(|| {
        finding!(
            SecretEndsWithNewline,
            "the value of {keys} in {secret} ends with a newline, which becomes part of the \
             variable; encode it with `echo -n`",
            keys = first_names(&keys),
            secret = ObjectName::new("secret", &name)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::text_of;
    use crate::workload::fixtures::{read, rows};

    #[test]
    fn a_loaded_image_of_nearly_that_name_is_named() {
        let loaded = [read(
            "{name: 'docker.io/library/api:dev', archive: a, sizeBytes: 1, loadedAt: '2026-01-01T00:00:00Z'}",
        )];
        let table = "
            api | the image api is not loaded, but api:dev is
            localhost/api:dev | the image localhost/api:dev is not loaded, but api:dev is
            api:dev |
            redis |";
        for [image, wanted] in rows(table) {
            assert_eq!(text_of(loaded_alternative(image, &loaded)), wanted);
        }
    }

    #[test]
    fn a_missing_variable_is_compared_with_those_of_the_spec() {
        let container = read("envFrom: [{prefix: DB_, configMapRef: {name: m}}]");
        let all = variables(&container, &[read("{metadata: {name: m}, data: {URI: x}}")]);
        let note = |line| misspelt_variable(&LogLine::new(line), &all);
        assert_eq!(
            note("KeyError: 'DB_URL'").unwrap(),
            "its spec sets $DB_URI, not $DB_URL"
        );
        assert_eq!(note("KeyError: 'API_KEY'"), None);
    }

    #[test]
    fn the_host_is_blamed_only_for_errors_that_it_causes() {
        let lacks = ["users: a", "uplink: b"].map(str::to_owned);
        let notes = |line| text_of(missing_on_host(&lacks, &[LogLine::new(line)]));
        assert_eq!(notes("chown: /a: Invalid argument"), "on its agent, a");
        assert_eq!(notes("bad address 'a.example.com'"), "on its agent, b");
        assert_eq!(notes("KeyError: 'A'"), "");
    }

    #[test]
    fn only_the_pods_own_account_is_blamed() {
        let pod = read("{metadata: {namespace: n}, spec: {}}");
        let refused = |name| {
            let line =
                format!("pods is forbidden: User \"system:serviceaccount:n:{name}\" cannot list");
            refused_account(&LogLine::new(&line), &pod)
        };
        assert_eq!(
            [refused("default"), refused("other")],
            [Some("default"), None]
        );
    }

    #[test]
    fn a_refusal_is_compared_with_bindings_and_roles() {
        let binding = read(
            "{metadata: {name: b}, subjects: [{kind: ServiceAccount, name: sa, namespace: x}]}",
        );
        assert!(binds(&binding, ("sa", "x")) && !binds(&binding, ("sa", "y")));
        let note = namesake_binding(&[binding], ("sa", "y")).unwrap();
        assert!(
            note.text().starts_with("clusterrolebinding/b names"),
            "{note}"
        );
        let role = read("rules: [{verbs: [create], resources: [leases], resourceNames: [a]}]");
        let note = |text| named_rule(&role, &LogLine::new(text));
        assert!(note(r#"cannot create resource "leases""#).is_some());
        assert_eq!(note(r#"cannot create resource "pods""#), None);
    }

    #[test]
    fn only_a_used_line_with_a_line_break_is_named() {
        let secret = read(
            "{metadata: {name: s}, data: {line: YQo=, pem: YQpiCg==, plain: YQ==, unused: YQo=}}",
        );
        let variable =
            |key| format!("{{name: V, valueFrom: {{secretKeyRef: {{name: s, key: {key}}}}}}}");
        let container = read(&format!(
            "env: [{}]",
            ["line", "pem", "plain"].map(variable).join(", ")
        ));
        let note = newline_note(&container, &secret).unwrap();
        assert!(
            note.text()
                .starts_with("the value of line in secret/s ends"),
            "{note}"
        );
    }

    #[test]
    fn a_secret_that_changed_after_the_start_is_named() {
        let pod = read(
            "status: {containerStatuses: [{name: c, state: {running: {startedAt: '2030-01-02T00:00:00Z'}}}]}",
        );
        for (day, field, is_named) in [
            (3, "data", true),
            (1, "data", false),
            (3, "metadata", false),
        ] {
            let secret = read(&format!(
                "metadata: {{name: db, managedFields: [{{time: '2030-01-0{day}T00:00:00Z', fieldsV1: {{'f:{field}': {{}}}}}}]}}"
            ));
            assert_eq!(
                outdated_note(&pod, "c", &secret).is_some(),
                is_named,
                "{day} {field}"
            );
        }
    }
}
