//! Uploads through the real admission chain: their quota, who may name them, and their collection.

use std::sync::Arc;

use jiff::SignedDuration;
use serde_json::{Value, json};
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::upload::{Upload, UploadChunk, UploadContent, UploadSpec, UploadStatus};
use stoa_objects::derived::Derived;
use stoa_objects::keys;
use stoa_objects::user::User;

use super::fixture::{AdmissionFixture, object, object_write};
use crate::authorize::Authorizer;
use crate::uploads::{
    InvalidUpload, UploadIndex, ensure_created, name, names_in, sha256, update_status, validate,
};
use crate::verbs::upload_collection::CollectionCause::{self, FullQuota, Timer};
use crate::verbs::upload_collection::{self, CollectionStep};
use crate::write::{Options, WriteAction};

const MIB: u32 = 1 << 20;

fn spec(user: &str, content: UploadContent, chunks: &[(&str, u32)]) -> UploadSpec {
    let chunks = chunks.iter().map(|(text, bytes)| UploadChunk {
        sha256: sha256(text.as_bytes()),
        bytes: *bytes,
    });
    UploadSpec {
        content,
        chunks: chunks.collect(),
        user: user.to_owned(),
    }
}

fn cluster() -> AdmissionFixture {
    let mut fixture = AdmissionFixture::new();
    fixture.finish_upgrade();
    fixture
}

fn become_tenant(fixture: &mut AdmissionFixture, name: &str) {
    fixture.user = User::new(name, "users");
    fixture.authorizer = Authorizer::with_roles(Arc::default());
}

fn request(fixture: &mut AdmissionFixture, spec: &UploadSpec) -> Result<String, String> {
    fixture.plan(|staged, context| {
        let index = Derived::<UploadIndex>::default().at(staged.view());
        ensure_created(staged, context, &index, "n", spec).map(|()| Vec::new())
    })?;
    Ok(name(spec))
}

/// Stores a complete Upload of Ann's, which has three items if it has any.
fn send(fixture: &mut AdmissionFixture, content: UploadContent) -> String {
    let name = request(fixture, &spec("ann", content, &[("a", 1)])).unwrap();
    let complete = |status: &mut UploadStatus| {
        status.complete = true;
        status.items = (content == UploadContent::Items).then_some(3);
    };
    let plan =
        fixture.plan(|staged, _| update_status(staged, "n", &name, complete).map(|_| vec![]));
    plan.unwrap();
    name
}

fn task(submission: &Value) -> Value {
    let spec = json!({"framework": "f", "command": ["id"], "submission": submission});
    object("Task", spec)
}

fn pod(submission: &Value) -> Value {
    let containers = json!([{"name": "c", "image": "none", "command": ["id"]}]);
    json!({
        "kind": "Pod",
        "metadata": {"name": "p", "annotations": {"stoa.dev/submission": submission.to_string()}},
        "spec": {"restartPolicy": "Never", "runtimeClassName": "process", "containers": containers},
    })
}

fn array(submission: &Value, indexes: &str) -> Value {
    let pod = pod(submission);
    let metadata = json!({"annotations": pod["metadata"]["annotations"]});
    let spec = json!({
        "managedBy": "stoa.dev/array", "completionMode": "Indexed", "completions": 5,
        "backoffLimitPerIndex": 0, "template": {"metadata": metadata, "spec": pod["spec"]},
    });
    let mut job = object("Job", spec);
    job["metadata"]["annotations"] = json!({"stoa.dev/indexes": indexes});
    job
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, String>, words: &str) {
    let text = result.unwrap_err();
    assert!(text.contains(words), "{text}");
}

#[test]
fn a_hash_cannot_be_a_path_and_a_name_is_found_in_any_text() {
    let mut own = spec("ann", UploadContent::Files, &[("a", 1)]);
    let text = format!("ü{}\\\"files-ü{:40}items-", name(&own), "");
    assert_eq!(Vec::from_iter(names_in(&text)), [name(&own)]);
    assert_ne!(name(&own), name(&spec("bob", own.content, &[("a", 1)])));

    own.chunks[0].sha256.replace_range(..3, "../");
    assert_eq!(validate(&own), Err(InvalidUpload::BadChunk(0)));
}

#[test]
fn nothing_is_sent_during_an_upgrade() {
    let own = spec("ann", UploadContent::Files, &[]);
    let refused = request(&mut AdmissionFixture::new(), &own);
    assert_refused(refused, "being upgraded");
}

#[test]
fn the_quota_counts_a_chunk_once_for_each_user_and_has_a_default() {
    let files = |user, chunks: &[(&str, u32)]| spec(user, UploadContent::Files, chunks);
    let mut fixture = cluster();
    let hard = json!({"hard": {Upload::QUOTA_ENTRY: "3Mi"}});
    fixture.create(&object("ResourceQuota", hard)).unwrap();
    request(&mut fixture, &files("ann", &[("a", 2 * MIB)])).unwrap();
    request(&mut fixture, &files("ann", &[("a", 2 * MIB), ("b", 1)])).unwrap();
    let refused = request(&mut fixture, &files("bob", &[("a", 2 * MIB)]));
    assert_refused(refused, "may take 3Mi");

    let mut fixture = cluster();
    let texts = Vec::from_iter((0..2_000).map(|number: u32| number.to_string()));
    let chunks = Vec::from_iter(texts.iter().map(|text| (text.as_str(), 2 * MIB)));
    request(&mut fixture, &files("a", &chunks)).unwrap();
    request(&mut fixture, &files("b", &chunks)).unwrap();
    assert_refused(request(&mut fixture, &files("c", &chunks)), "may take 10Gi");
}

#[test]
fn only_their_sender_runs_anything_on_files() {
    let mut fixture = cluster();
    let files = json!({"files": send(&mut fixture, UploadContent::Files), "filesOf": "bob"});
    let all = [task(&files), pod(&files), array(&files, "1-4")];
    become_tenant(&mut fixture, "bob");
    for work in &all {
        assert_refused(fixture.create(work), "files that ann has sent");
    }

    become_tenant(&mut fixture, "ann");
    for work in &all {
        fixture.create(work).unwrap();
    }
    for stored in fixture.list("Task") {
        assert_eq!(stored["spec"]["submission"]["filesOf"], "ann");
    }

    become_tenant(&mut fixture, "bob");
    for change in [json!({"command": ["cat"]}), json!({"submission": null})] {
        let refused = fixture.patch("", &object("Task", change));
        assert_refused(refused, "files that ann has sent");
    }
    let rerun = json!({"name": "x", "annotations": {"stoa.dev/rerun": "1"}});
    let rerun = json!({"kind": "Job", "metadata": rerun});
    assert!(fixture.patch("", &rerun).is_err());
    let mut without_files = array(&json!({}), "1-4");
    without_files["metadata"]["annotations"]["stoa.dev/rerun"] = json!("1");
    let status = json!({"failedIndexes": "1", "failed": 1});
    fixture
        .patch(
            "status",
            &json!({"kind": "Job", "metadata": {"name": "x"}, "status": status}),
        )
        .unwrap();
    assert_refused(fixture.patch("", &without_files), "files that ann has sent");
    let kill = object("Task", json!({"killed": true}));
    fixture.patch("", &kill).unwrap();

    let forged = object("Upload", json!({"content": "Items", "user": "ann"}));
    assert_refused(fixture.create(&forged), "only the servers write it");
}

#[test]
fn work_needs_a_whole_upload_and_an_item_for_each_index() {
    let mut fixture = cluster();
    let name = send(&mut fixture, UploadContent::Items);
    let items = json!({"items": name});
    let partial = request(
        &mut fixture,
        &spec("ann", UploadContent::Files, &[("b", 1)]),
    );
    for (work, words) in [
        (task(&json!({"files": "other"})), "does not exist"),
        (task(&json!({"files": partial.unwrap()})), "sent whole"),
        (task(&json!({"files": name})), "does not hold Files"),
        (task(&items), "only an array"),
        (pod(&items), "only an array"),
        (array(&items, "0-3"), "index 0 has no item"),
        (array(&items, "1-4"), "index 4 has no item"),
    ] {
        assert_refused(fixture.create(&work), words);
    }
    become_tenant(&mut fixture, "bob");
    fixture.create(&array(&items, "1-3")).unwrap();
}

#[test]
fn nobody_deletes_an_upload_under_unfinished_work_and_no_colleague_under_ended_work() {
    let mut fixture = cluster();
    let name = send(&mut fixture, UploadContent::Files);
    let upload = json!({"kind": "Upload", "metadata": {"name": name}});
    let write = object_write(WriteAction::Delete(Options::default()), "", &upload);
    let delete_as = |fixture: &AdmissionFixture, user: &str| {
        let mut fixture = fixture.clone();
        become_tenant(&mut fixture, user);
        fixture.plan(|staged, context| Ok(crate::verbs::run(staged, &write, context)?.warnings))
    };
    delete_as(&fixture, "bob").unwrap();

    fixture.create(&task(&json!({"files": name}))).unwrap();
    assert_refused(delete_as(&fixture, "ann"), "has not ended");

    let kill = object("Task", json!({"killed": true}));
    fixture.patch("", &kill).unwrap();
    assert_refused(delete_as(&fixture, "bob"), "only its sender");
    delete_as(&fixture, "ann").unwrap();
}

fn plan_after(
    fixture: &mut AdmissionFixture,
    minutes: i64,
    cause: CollectionCause,
) -> Vec<CollectionStep> {
    fixture.now += SignedDuration::from_mins(minutes);
    let mut steps = Vec::new();
    let planned = fixture.plan(|staged, context| {
        steps = upload_collection::plan(staged.view(), "n", context.now, cause);
        Ok(Vec::new())
    });
    planned.unwrap();
    steps
}

/// Returns how many Uploads are left.
fn execute(fixture: &mut AdmissionFixture, steps: &[CollectionStep]) -> usize {
    let staged = fixture.plan(|staged, _| {
        steps.iter().for_each(|step| step.stage(staged, "n"));
        Ok(Vec::new())
    });
    staged.unwrap();
    fixture.list("Upload").len()
}

#[test]
fn an_upload_goes_an_hour_after_its_last_work_and_never_under_new_work() {
    let mut fixture = cluster();
    let name = send(&mut fixture, UploadContent::Files);
    let deletion = plan_after(&mut fixture, 61, Timer);
    assert_eq!(deletion.len(), 1);
    fixture.create(&task(&json!({"files": name}))).unwrap();
    assert_eq!(execute(&mut fixture, &deletion), 1);
    assert!(plan_after(&mut fixture, 600, Timer).is_empty());

    let removed = fixture.plan(|staged, _| {
        staged.remove(&keys::object(GROUP, "tasks", Some("n"), "x"));
        Ok(Vec::new())
    });
    removed.unwrap();
    for (cause, rounds) in [(Timer, &[0, 59, 1][..]), (FullQuota, &[0, 0])] {
        let mut fixture = fixture.clone();
        for (round, minutes) in rounds.iter().enumerate() {
            let steps = plan_after(&mut fixture, *minutes, cause);
            let is_left = round + 1 < rounds.len();
            assert_eq!(execute(&mut fixture, &steps), usize::from(is_left));
        }
    }
}
