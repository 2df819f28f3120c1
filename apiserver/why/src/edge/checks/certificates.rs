//! Reads the TLS Secrets, for certificates that end soon.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, Secret};

use crate::edge::lister::ScopedLister;
use crate::edge::read::{self, error_text};
use crate::problems::ProblemGroups;
use crate::problems::certificates::EndingCertificate;
use crate::url::path_segment;

const TLS_QUERY: &str = "?fieldSelector=type%3Dkubernetes.io%2Ftls";

/// The Secrets that are read.
const SECRETS_MAX: usize = 10_000;

/// Call it after adding the Ingresses and all other kinds.
pub(in crate::edge) async fn add_certificates(
    lister: &mut ScopedLister<'_>,
    groups: &mut ProblemGroups,
) {
    let mut ending = Vec::new();
    let add = |secret: Secret| ending.extend(EndingCertificate::of(&secret, groups.now));
    let listed = lister.scan(("v1", "secrets"), TLS_QUERY, SECRETS_MAX, add);
    let mut problem = listed.await.err().map(|error| error_text(&error));
    if lister.cut.contains("secrets") {
        problem = Some("too many; choose a namespace".to_owned());
    }

    // Healthy Pods are read only where one may use such a certificate.
    let unclaimed = ending
        .iter()
        .filter(|one| !groups.secret_users.has_user(one));
    for namespace in BTreeSet::from_iter(unclaimed.map(|one| &one.secret.0)) {
        let namespace = path_segment(namespace);
        let path =
            format!("/api/v1/namespaces/{namespace}/pods?fieldSelector=status.phase!%3DSucceeded");
        let add = |pod: Pod| groups.secret_users.add_pod(&pod);
        // A missing permission for Pods has its own note.
        if let Err(error) = read::for_each(lister.client, &path, add).await
            && error.code() != Some(403)
        {
            problem = Some(error_text(&error));
        }
    }

    for certificate in ending {
        groups.add_certificate(certificate);
    }
    let note = problem.map(|problem| format!("the certificates in Secrets: {problem}"));
    groups.unchecked.extend(note);
}
