//! The permissions of a client of an agent's Mesos API.

use manifests::wire::{MesosAccessRequest, MesosAccessResponse, MesosGrant, MesosTaskPermission};

use super::{AuthRejection, CallerIdentity, LOCAL_USER, MesosAuthenticator};
use crate::context::AuthorizeFn;

impl MesosAuthenticator {
    /// Authenticates the client of an agent, and returns its permissions.
    ///
    /// # Errors
    /// The credentials cannot be verified right now.
    pub(crate) async fn review_agent_client(
        &self,
        authorize: &AuthorizeFn,
        authorization: Option<&str>,
        request: &MesosAccessRequest,
    ) -> Result<MesosAccessResponse, String> {
        let distrust_reason = request.distrust_reason.as_deref();
        match self.identify(authorization, distrust_reason).await {
            Ok((identity, _)) => {
                let grant = grant(&identity, authorize, &request.namespaces);
                Ok(MesosAccessResponse::Granted(grant))
            }
            Err(AuthRejection::Unauthenticated(message)) => {
                Ok(MesosAccessResponse::Unauthenticated(message))
            }
            Err(AuthRejection::Unavailable(error)) => Err(error),
        }
    }
}

fn grant(identity: &CallerIdentity, authorize: &AuthorizeFn, namespaces: &[String]) -> MesosGrant {
    let permissions = |namespace: &String| {
        let may = |verb, plural| identity.may(authorize, verb, plural, (namespace, ""));
        // Whoever may act as a framework decides what its sandboxes hold.
        let runs_frameworks = may("update", "frameworks");
        // A local client is root or the agent's user, who can enter every container anyway.
        let owns_host = runs_frameworks && identity.user == LOCAL_USER;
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
        user: identity.user.clone(),
        sees_agent: identity.may(authorize, "list", "agents", ("", "")),
        namespaces: namespaces.iter().map(permissions).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use manifests::wire::MesosTaskPermission::{Attach, Exec, Files, List};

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
            let grant = grant(
                identity,
                &authorize,
                &["default", "other"].map(str::to_owned),
            );
            assert_eq!(grant.namespaces["default"], in_default, "{rule}");
            assert_eq!(grant.namespaces["other"], elsewhere, "{rule}");
            assert!(!grant.sees_agent);
        }
    }
}
