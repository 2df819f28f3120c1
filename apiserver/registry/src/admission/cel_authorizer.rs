//! The `authorizer` variable of CEL expressions. It queries the authorizer that authorized the
//! request.

use std::sync::Arc;

use stoa_cel::{CelAuthzDecision, CelResourceAttributes};
use stoa_objects::user::{RequestAttributes, SERVICE_ACCOUNTS, User};

use crate::authorize::Authorizer;
use crate::rbac;

/// A user, and the authorizer to check their permissions with.
#[derive(Debug)]
pub(crate) struct AdmissionAuthorizer {
    /// The user.
    pub user: User,
    /// The authorizer.
    pub authorizer: Authorizer,
}

/// Returns the user of a service account.
pub(crate) fn service_account(namespace: &str, name: &str) -> User {
    User {
        name: rbac::service_account(namespace, name),
        groups: vec![
            SERVICE_ACCOUNTS.to_owned(),
            format!("{SERVICE_ACCOUNTS}:{namespace}"),
        ],
        ..User::default()
    }
}

impl stoa_cel::CelAuthorizer for AdmissionAuthorizer {
    fn service_account(&self, namespace: &str, name: &str) -> Arc<dyn stoa_cel::CelAuthorizer> {
        Arc::new(Self {
            user: service_account(namespace, name),
            authorizer: self.authorizer.clone(),
        })
    }

    fn check(&self, request: &CelResourceAttributes, verb: &str) -> CelAuthzDecision {
        let request = RequestAttributes {
            verb: verb.to_owned(),
            group: request.group.clone(),
            version: "*".to_owned(),
            resource: request.resource.clone(),
            subresource: request.subresource.clone(),
            namespace: request.namespace.clone(),
            name: request.name.clone(),
            field_selector: String::new(),
        };
        let reason = self.authorizer.allow_reason(&self.user, &request);
        self.decision(reason, &request.namespace)
    }

    fn check_path(&self, path: &str, verb: &str) -> CelAuthzDecision {
        let why = self.authorizer.path_allow_reason(&self.user, verb, path);
        self.decision(why, "")
    }
}

impl AdmissionAuthorizer {
    fn decision(&self, allow_reason: Option<String>, namespace: &str) -> CelAuthzDecision {
        let allowed = allow_reason.is_some();
        let reason = allow_reason
            .unwrap_or_else(|| self.authorizer.missing_roles_note(&self.user, namespace));
        CelAuthzDecision {
            allowed,
            reason: reason.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_cel::{CelProgram, CostBudget, Value};
    use stoa_objects::keys::ObjectKeyParts;

    use super::*;
    use crate::rbac::parse::RbacObject;
    use crate::rbac::{GROUP, RbacIndex};

    /// `ann` may get Secrets in namespace `a`, and the path `/status`. The service account `robot`
    /// of namespace `a` may list Nodes. `bob` is bound to a role that does not exist.
    fn authorizer() -> Authorizer {
        let piece = |plural: &str, namespace: Option<&str>, object: serde_json::Value| {
            let parts = ObjectKeyParts {
                group: GROUP,
                plural,
                namespace,
                name: object["metadata"]["name"].as_str().unwrap(),
            };
            Arc::new(RbacObject::parse(&parts, &object).unwrap())
        };
        let bound = |role: &str, kind: &str, subject: &str, name: &str| {
            json!({
                "metadata": {"name": format!("{role}-binding")}, "roleRef": {"kind": kind, "name": role},
                "subjects": [{"kind": subject, "name": name, "namespace": "a"}],
            })
        };
        let rules = RbacIndex::from_objects(&[
            piece(
                "roles",
                Some("a"),
                json!({"metadata": {"name": "reader"}, "rules": [
                    {"apiGroups": [""], "resources": ["secrets", "secrets/x"], "verbs": ["get"], "resourceNames": ["s"]},
                ]}),
            ),
            piece(
                "clusterroles",
                None,
                json!({"metadata": {"name": "watcher"}, "rules": [
                    {"nonResourceURLs": ["/status"], "verbs": ["get"]},
                ]}),
            ),
            piece(
                "clusterroles",
                None,
                json!({"metadata": {"name": "lister"}, "rules": [
                    {"apiGroups": [""], "resources": ["nodes"], "verbs": ["list"]},
                ]}),
            ),
            piece(
                "rolebindings",
                Some("a"),
                bound("reader", "Role", "User", "ann"),
            ),
            piece(
                "clusterrolebindings",
                None,
                bound("watcher", "ClusterRole", "User", "ann"),
            ),
            piece(
                "clusterrolebindings",
                None,
                bound("lister", "ClusterRole", "ServiceAccount", "robot"),
            ),
            piece(
                "clusterrolebindings",
                None,
                bound("lost", "ClusterRole", "User", "bob"),
            ),
        ]);
        Authorizer::with_roles(Arc::new(rules))
    }

    fn evaluate(user: &str, text: &str) -> Result<serde_json::Value, String> {
        let subject = AdmissionAuthorizer {
            user: User::new(user, "people"),
            authorizer: authorizer(),
        };
        let names = vec![("authorizer", Value::authorizer(Arc::new(subject)))];
        let program = CelProgram::compile(text, &["authorizer"]).unwrap();
        let value = CostBudget::default().run(|meter| program.run(&names, meter)?.to_json(meter));
        value.map_err(|error| error.to_string())
    }

    const SECRETS: &str = "authorizer.group('').resource('secrets')";

    const READS: &str =
        "RBAC: allowed by RoleBinding \"reader-binding/a\" of Role \"reader\" to User \"ann\"";

    const WATCHES: &str = "RBAC: allowed by ClusterRoleBinding \"watcher-binding\" of ClusterRole \"watcher\" to User \"ann\"";

    const LISTS: &str = "RBAC: allowed by ClusterRoleBinding \"lister-binding\" of ClusterRole \"lister\" \
                         to ServiceAccount \"robot/a\"";

    const LOST: &str = "RBAC: clusterrole.rbac.authorization.k8s.io \"lost\" not found";

    /// The user, the expression after `authorizer`, whether it is allowed, and the reason.
    const CHECKS: [(&str, &str, bool, &str); 14] = [
        (
            "ann",
            "group('').resource('secrets').namespace('a').name('s').check('get')",
            true,
            READS,
        ),
        (
            "ann",
            "group('').resource('secrets').namespace('a').name('t').check('get')",
            false,
            "",
        ),
        (
            "ann",
            "group('').resource('secrets').namespace('a').name('s').name('').check('get')",
            false,
            "",
        ),
        (
            "ann",
            "group('').resource('secrets').namespace('b').name('s').check('get')",
            false,
            "",
        ),
        (
            "ann",
            "group('').resource('secrets').name('s').check('get')",
            false,
            "",
        ),
        (
            "ann",
            "group('').resource('secrets').namespace('a').name('s').check('list')",
            false,
            "",
        ),
        (
            "ann",
            "group('x').resource('secrets').namespace('a').name('s').check('get')",
            false,
            "",
        ),
        (
            "ann",
            "group('').resource('secrets').subresource('x').namespace('a').name('s').check('get')",
            true,
            READS,
        ),
        (
            "ann",
            "group('').resource('secrets').fieldSelector('a=b').labelSelector('c').check('get')",
            false,
            "",
        ),
        ("ann", "path('/status').check('get')", true, WATCHES),
        ("ann", "path('/status').check('post')", false, ""),
        (
            "ann",
            "serviceAccount('a', 'robot').group('').resource('nodes').check('list')",
            true,
            LISTS,
        ),
        (
            "ann",
            "serviceAccount('b', 'robot').group('').resource('nodes').check('list')",
            false,
            "",
        ),
        (
            "bob",
            "group('').resource('nodes').check('list')",
            false,
            LOST,
        ),
    ];

    #[test]
    fn checks() {
        for (user, question, allowed, reason) in CHECKS {
            let decision = format!("authorizer.{question}");
            let text = format!("[dyn({decision}.allowed()), dyn({decision}.reason())]");
            let expected = json!([allowed, reason]);
            assert_eq!(evaluate(user, &text), Ok(expected), "{user} {question}");
            let failed = format!("{decision}.errored() || {decision}.error() != ''");
            assert_eq!(evaluate(user, &failed), Ok(json!(false)));
        }
    }

    #[test]
    fn invalid_authorizer_calls() {
        let check = format!("{SECRETS}.check('get').allowed()");
        let spent = "operation cancelled: actual cost limit exceeded";
        for (text, problem) in [
            ("authorizer.path('')", "path must not be empty"),
            ("authorizer.path('  ')", "path must not be empty"),
            (
                "authorizer.group('').resource(' ')",
                "resource must not be empty",
            ),
            (
                "authorizer.serviceAccount('a', 'A')",
                "Invalid service account name",
            ),
            (
                "authorizer.serviceAccount('a.b', 'c')",
                "Invalid service account namespace",
            ),
            ("authorizer == authorizer", "no such overload"),
            ("string(dyn(authorizer))", "no such overload"),
            ("dyn(authorizer).check('get')", "no such overload"),
            (&*format!("{check} || {check} || {check}"), spent),
        ] {
            assert_eq!(evaluate("ann", text), Err(problem.to_owned()), "{text}");
        }
        assert_eq!(
            evaluate("ann", &format!("{check} || {check}")),
            Ok(json!(false))
        );
    }
}
