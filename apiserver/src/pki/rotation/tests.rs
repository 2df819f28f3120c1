//! Table tests for the stages of a CA rotation.

use super::*;

const NOW_S: u64 = 1_800_000_000;

#[test]
fn each_stage_matches_the_table() {
    let old = ClusterCa::create(NOW_S).unwrap();
    let begun = CaRotation::begin(&old, None, NOW_S).unwrap();
    let word = |hash: &str| if hash == old.hash() { "old" } else { "new" };
    for (stage, shown, issuing, trusted, next) in [
        (
            CaRotationStage::Trust,
            "old",
            "old",
            "old new",
            Some(CaRotationStage::Issue),
        ),
        (CaRotationStage::Issue, "old", "new", "old new", None),
        (
            CaRotationStage::Show,
            "new",
            "new",
            "old new",
            Some(CaRotationStage::Done),
        ),
        (CaRotationStage::Done, "new", "new", "new", None),
    ] {
        let change = begun.clone().with_stage(stage);
        let trust = change.trust(&old).unwrap();
        let all: Vec<_> = trust.trusted.iter().map(|one| word(one.hash())).collect();
        let found = (word(trust.serving.hash()), word(trust.issuing.hash()));
        assert_eq!((found, all.join(" ").as_str()), ((shown, issuing), trusted));
        assert!(trust.bundle().starts_with(trust.serving.certificate_pem()));
        assert_eq!(stage.next(), next);
        let text = serde_json::to_string(&change).unwrap();
        assert_eq!(serde_json::from_str::<CaRotation>(&text).unwrap(), change);
        assert_eq!(text.contains("PRIVATE"), change.has_keys(), "{stage:?}");
    }
}

#[test]
fn a_finished_rotation_needs_no_keys() {
    let old = ClusterCa::create(NOW_S).unwrap();
    let done = CaRotation::begin(&old, None, NOW_S)
        .unwrap()
        .with_stage(CaRotationStage::Done);
    let new = done.trust(&old).unwrap().serving;
    let bare = done.without_keys();
    assert!(bare.involves(&new) && !bare.has_keys());
    let trust = bare.trust(&new).unwrap();
    assert_eq!(trust.serving.key_pem(), new.key_pem());
    assert_eq!(trust.retired.len(), 1);
    assert!(!bare.involves(&ClusterCa::create(NOW_S).unwrap()));

    let next = CaRotation::begin(&new, Some(&bare), NOW_S).unwrap();
    assert_eq!(next.trust(&new).unwrap().retired.len(), 1);
    let next = next.with_stage(CaRotationStage::Done);
    assert_eq!(next.trust(&new).unwrap().retired.len(), 2);
}

#[test]
fn a_stage_waits_for_every_member() {
    let old = ClusterCa::create(NOW_S).unwrap();
    let change = CaRotation::begin(&old, None, NOW_S)
        .unwrap()
        .with_stage(CaRotationStage::Show);
    let standing = |to: &str, stage: Option<CaRotationStage>, problem: &str| CaRotationProgress {
        to: to.to_owned(),
        stage,
        problem: problem.to_owned(),
        ..CaRotationProgress::default()
    };
    for (own, expected) in [
        (
            Some(standing(&change.to, Some(CaRotationStage::Show), "")),
            None,
        ),
        (
            Some(standing(&change.to, Some(CaRotationStage::Done), "")),
            None,
        ),
        (None, Some("not reported since")),
        (
            Some(standing("other", Some(CaRotationStage::Done), "")),
            Some("not reported since"),
        ),
        (
            Some(standing(&change.to, Some(CaRotationStage::Issue), "")),
            Some("not reached this stage"),
        ),
        (
            Some(standing(&change.to, None, "disk full")),
            Some("disk full"),
        ),
    ] {
        let standings = own.map(|own| ("s1".to_owned(), own)).into_iter().collect();
        let found = lagging_servers(&change, &["s1".to_owned()], &standings);
        let word = found.first().map(|(_, reason)| reason.as_str());
        assert_eq!(word.is_some(), expected.is_some(), "{word:?}");
        assert!(
            word.is_none_or(|word| word.contains(expected.unwrap())),
            "{word:?}"
        );
        assert!(
            lagging_servers(&change, &[], &standings).is_empty(),
            "nobody is waited for"
        );
    }
}
