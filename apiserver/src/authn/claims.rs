//! The claims of a service account's token, as in pkg/serviceaccount/claims.go.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use stoa_objects::keys;
use stoa_objects::user::User;

/// Prefix of every service account's user name.
pub(crate) const PREFIX: &str = "system:serviceaccount:";

/// Group of all service accounts. With `:NAMESPACE` appended: of those in one namespace.
pub(crate) const GROUP: &str = "system:serviceaccounts";

/// Key in a user's `extra` for the id of the token.
const CREDENTIAL_ID_KEY: &str = "authentication.kubernetes.io/credential-id";

/// The key of the user's extra value that names the Pod to which a token is bound.
pub(crate) const POD_NAME_KEY: &str = "authentication.kubernetes.io/pod-name";

/// The claims.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenClaims {
    /// Its audiences.
    pub aud: Vec<String>,
    /// The expiry time in Unix seconds. If `None`, the token is valid as long as its Secret
    /// contains it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exp: Option<u64>,
    /// The issue time in Unix seconds.
    pub iat: u64,
    /// Its issuer.
    pub iss: String,
    /// Its id.
    pub jti: String,
    /// The start of validity in Unix seconds.
    pub nbf: u64,
    /// The user.
    pub sub: String,
    /// The objects that it depends on.
    #[serde(rename = "kubernetes.io")]
    pub objects: TokenObjects,
}

/// The objects that a token depends on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenObjects {
    /// Their namespace.
    pub namespace: String,
    /// The account.
    pub serviceaccount: TokenObjectRef,
    /// The Secret that the token is bound to. Deleting it invalidates the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<TokenObjectRef>,
    /// The Pod that the token is bound to. Removing it invalidates the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<TokenObjectRef>,
    /// The Node of that Pod. It only informs the audience: the token does not depend on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<TokenObjectRef>,
}

/// A reference to one object, identified by its uid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenObjectRef {
    /// `metadata.name`.
    pub name: String,
    /// `metadata.uid`.
    pub uid: String,
}

impl TokenClaims {
    /// The keys of the objects that the token depends on, each with its expected uid.
    #[must_use]
    pub fn dependencies(&self) -> Vec<(Bytes, &str)> {
        let TokenObjects {
            namespace,
            serviceaccount,
            secret,
            pod,
            ..
        } = &self.objects;
        let at = |plural: &str, reference: &TokenObjectRef| {
            keys::object("", plural, Some(namespace), &reference.name)
        };
        let account = (at("serviceaccounts", serviceaccount), &*serviceaccount.uid);
        let secret = secret
            .as_ref()
            .map(|secret| (at("secrets", secret), &*secret.uid));
        let pod = pod.as_ref().map(|pod| (at("pods", pod), &*pod.uid));
        std::iter::once(account).chain(secret).chain(pod).collect()
    }

    /// The user of a token with these claims.
    #[must_use]
    pub fn user(&self) -> User {
        let namespace = &self.objects.namespace;
        let groups = [
            GROUP.to_owned(),
            format!("{GROUP}:{namespace}"),
            super::AUTHENTICATED.to_owned(),
        ];
        let bound = [("pod", &self.objects.pod), ("node", &self.objects.node)];
        let bound = bound
            .into_iter()
            .filter_map(|(kind, own)| Some((kind, own.clone()?)));
        let bound = bound.flat_map(|(kind, own)| {
            [("name", own.name), ("uid", own.uid)].map(|(field, value)| {
                (
                    format!("authentication.kubernetes.io/{kind}-{field}"),
                    vec![value],
                )
            })
        });
        let credential = (
            CREDENTIAL_ID_KEY.to_owned(),
            vec![format!("JTI={}", self.jti)],
        );
        User {
            name: user_name(namespace, &self.objects.serviceaccount.name),
            groups: groups.into(),
            uid: self.objects.serviceaccount.uid.clone(),
            extra: bound.chain([credential]).collect(),
        }
    }
}

/// The user name of a service account.
#[must_use]
pub(crate) fn user_name(namespace: &str, name: &str) -> String {
    format!("{PREFIX}{namespace}:{name}")
}

/// Returns the namespace and the name of the service account that has this user name.
pub(crate) fn parse_user_name(user: &str) -> Option<(&str, &str)> {
    user.strip_prefix(PREFIX)?.split_once(':')
}
