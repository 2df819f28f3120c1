//! Lists what each server reports of itself: the users that overload it, the namespaces that fill its
//! disk, its failed snapshots, and the credentials that end soon. Only an administrator may read them.

use std::collections::BTreeMap;

use kube::Client;
use stoa_health::Health;
use stoa_manifests::client_load::{ClientLoad, ServerLoadList};
use stoa_manifests::stored_bytes::{NamespaceBytes, StoredBytesList};

use super::{add_explained, server_report};
use crate::edge::read;
use crate::explain::pod::one_line;
use crate::finding::{Finding, ObjectName, Phrase, Reason, finding, phrase};
use crate::problems::{ProblemExample, ProblemGroups};

const NAMESPACES_MAX: usize = 3;

pub(in crate::edge) async fn add_overload(client: &Client, groups: &mut ProblemGroups) {
    let loads: ServerLoadList =
        server_report(groups, read::get(client, ServerLoadList::PATH).await);
    let mut sizes = StoredBytesList::default();
    if loads.items.iter().any(|server| server.is_disk_low) {
        sizes = read::get(client, StoredBytesList::PATH)
            .await
            .unwrap_or_default();
    }
    add_loads(groups, &loads, &sizes);
}

fn add_loads(groups: &mut ProblemGroups, loads: &ServerLoadList, sizes: &StoredBytesList) {
    for name in &loads.missing {
        let note =
            format!("the load, disk and snapshots of server {name}: it does not report them");
        groups.unchecked.insert(note);
    }

    add_warnings(groups, loads);
    for server in &loads.items {
        for (reason, message) in &server.snapshot_problems {
            add_explained(
                groups,
                ObjectName::server(&server.name),
                reason,
                vec![Finding::quote(Reason::SnapshotFailed, &one_line(message))],
            );
        }
        for client in server.overloading() {
            let subject = ObjectName::user(&client.user);
            let mut findings = vec![describe_client(&server.name, client)];
            findings.push(match server.throttles.get(&client.user) {
                Some(rate) => finding!(
                    Advice,
                    "it is throttled to {rate} per second; lower that, or stop it with `stoa \
                     auth revoke --user USER`",
                    rate
                ),
                None => finding!(
                    Advice,
                    "see `stoa top clients`, and slow it with `stoa auth throttle USER`"
                ),
            });
            add_explained(groups, subject, "ClientOverload", findings);
        }
        if server.is_disk_low {
            let mut findings = vec![finding!(
                DiskLow,
                "little disk space is left; these namespaces take the most of the store:"
            )];
            findings[0].children.extend(
                sizes
                    .items
                    .iter()
                    .take(NAMESPACES_MAX)
                    .map(describe_namespace),
            );
            findings.push(finding!(
                Advice,
                "delete objects, or free disk space; see `stoa top namespaces`"
            ));
            groups.add(
                (String::new(), "server/DiskLow".to_owned()),
                ObjectName::server(&server.name),
                Health::problem("DiskLow"),
                ProblemExample::Findings(findings),
            );
        }
    }
}

fn add_warnings(groups: &mut ProblemGroups, loads: &ServerLoadList) {
    // Every server knows the CA, and several may have seen one user.
    let mut distinct = BTreeMap::new();
    for warning in loads.items.iter().flat_map(|server| &server.warnings) {
        distinct
            .entry((&warning.reason, &warning.kind, &warning.name))
            .or_insert(warning);
    }
    for warning in distinct.into_values() {
        let findings = vec![
            Finding::quote(Reason::CredentialEnds, &warning.message).on_one_line(),
            Finding::quote(Reason::Advice, &warning.advice).on_one_line(),
        ];
        let subject = ObjectName::in_words(&warning.kind, &one_line(&warning.name));
        add_explained(groups, subject, &warning.reason, findings);
    }
}

fn describe_client(server: &str, client: &ClientLoad) -> Finding {
    let costliest = match client.costliest.as_str() {
        "" => Phrase::default(),
        request => phrase!(", most of all for \"{request}\"", request),
    };
    finding!(
        ClientOverload,
        "in the last {seconds} s, server {server} got {requests} requests from it, rejected \
         {rejected}, and worked {work_ms} ms{costliest}",
        seconds = client.window_ms / 1_000,
        server,
        requests = client.requests,
        rejected = client.rejected,
        work_ms = client.work_ms,
        costliest
    )
}

fn describe_namespace(usage: &NamespaceBytes) -> Finding {
    let [all, largest] =
        [usage.bytes, usage.largest_resource_bytes].map(|bytes| bytes as f64 / f64::from(1 << 20));
    finding!(
        Usage,
        "{namespace}: {all} MiB, of which {largest} MiB are {resource}",
        namespace = usage.label(),
        all = format!("{all:.1}"),
        largest = format!("{largest:.1}"),
        resource = usage.largest_resource
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_manifests::codec;

    use super::*;
    use crate::finding::text_of;

    #[test]
    fn problems_name_the_user_and_the_namespace() {
        let busy = json!({"user": "ann", "workMs": 9_000, "windowMs": 10_000, "costliest": "list secrets"});
        let loads = json!({"items": [
            {"name": "s1", "clients": [{"user": "bob"}], "isDiskLow": true},
            {"name": "s2", "clients": [busy]},
        ]});
        let sizes = json!({"items": [{"namespace": "shop", "bytes": 5 << 20}]});
        let mut groups = ProblemGroups::default();
        add_loads(
            &mut groups,
            &codec::from_value(&loads).unwrap(),
            &codec::from_value(&sizes).unwrap(),
        );
        let found = groups.into_sorted();
        let expected = [("server s1", "shop: 5.0 MiB"), ("user ann", "list secrets")];
        assert_eq!(found.len(), expected.len());
        for (group, (subject, detail)) in found.iter().zip(expected) {
            assert!(
                group
                    .subjects
                    .iter()
                    .any(|name| name.to_string() == subject),
                "{group:?}"
            );
            let ProblemExample::Findings(findings) = &group.example else {
                panic!("{group:?}")
            };
            assert!(text_of(findings.clone()).contains(detail), "{group:?}");
        }
    }
}
