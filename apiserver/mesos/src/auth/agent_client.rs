//! The permissions of a client of an agent's Mesos API.

use stoa_manifests::wire::{MesosGrant, MesosTaskPermission};

use super::{AuthRejection, CallerIdentity, LOCAL_USER, MesosAuthenticator};
use crate::context::AuthorizeFn;

impl MesosAuthenticator {
    /// Authenticates the client of an agent. The inner error is the message for a 401.
    ///
    /// # Errors
    /// The credentials cannot be verified right now.
    pub(crate) async fn identify_agent_client(
        &self,
        authorization: Option<&str>,
        distrust_reason: Option<&str>,
    ) -> Result<Result<CallerIdentity, String>, String> {
        match self.identify(authorization, distrust_reason).await {
            Ok((identity, _)) => Ok(Ok(identity)),
            Err(AuthRejection::Unauthenticated(message)) => Ok(Err(message)),
            Err(AuthRejection::Unavailable(error)) => Err(error),
        }
    }
}

impl CallerIdentity {
    /// Returns the permissions at an agent that has tasks of these namespaces.
    pub(crate) fn agent_grant(&self, authorize: &AuthorizeFn, namespaces: &[String]) -> MesosGrant {
        let permissions = |namespace: &String| {
            let may = |verb, plural| self.may(authorize, verb, plural, (namespace, ""));
            // Whoever may act as a framework decides what its sandboxes hold.
            let runs_frameworks = may("update", "frameworks");
            // A local client is root or the agent's user, who can enter every container anyway.
            let owns_host = runs_frameworks && self.user == LOCAL_USER;
            let may_exec = owns_host || may("create", "tasks/exec");
            let all = [
                (MesosTaskPermission::List, may("list", "tasks")),
                (MesosTaskPermission::Files, runs_frameworks || may_exec),
                (MesosTaskPermission::Exec, may_exec),
                (
                    MesosTaskPermission::Attach,
                    owns_host || may("create", "tasks/attach"),
                ),
            ];
            let granted = all
                .into_iter()
                .filter_map(|(one, is_granted)| is_granted.then_some(one));
            (namespace.clone(), granted.collect())
        };
        MesosGrant {
            user: self.user.clone(),
            sees_agent: self.may(authorize, "list", "agents", ("", "")),
            namespaces: namespaces.iter().map(permissions).collect(),
            resources_by_role: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use stoa_manifests::wire::MesosTaskPermission::{Attach, Exec, Files, List};

    use super::*;

    #[test]
    fn each_permission_needs_its_own_rule() {
        let jane = CallerIdentity::user("jane".to_owned(), Vec::new());
        let local = CallerIdentity::local();
        for (identity, rule, in_default, elsewhere) in [
            (&jane, "list tasks", &[List][..], &[List][..]),
            (&jane, "get tasks/log", &[], &[]),
            (&jane, "update frameworks", &[Files], &[Files]),
            (&jane, "create tasks/exec", &[Files, Exec], &[Files, Exec]),
            (&jane, "create tasks/attach", &[Attach], &[Attach]),
            (&local, "update frameworks", &[Files, Exec, Attach], &[]),
            (&local, "list tasks", &[List], &[]),
        ] {
            let authorize: AuthorizeFn =
                Arc::new(move |_, _, verb, plural, _| format!("{verb} {plural}") == rule);
            let grant = identity.agent_grant(&authorize, &["default", "other"].map(str::to_owned));
            assert_eq!(grant.namespaces["default"], in_default, "{rule}");
            assert_eq!(grant.namespaces["other"], elsewhere, "{rule}");
            assert!(!grant.sees_agent);
        }
    }
}
