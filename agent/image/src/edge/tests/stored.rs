//! Who finds a private image in the store, and under which names.

use std::os::unix::fs::symlink;

use super::registries::login;
use super::*;
use crate::credential_provider::CredentialProvider;

/// Starts a registry that accepts the passwords `old` and `new`.
async fn private_registry() -> (String, RegistryRequestLog) {
    let pushed = TestImage::new("one");
    server(move |path, head| {
        if ["u:old", "u:new"]
            .iter()
            .any(|it| head.contains(&STANDARD.encode(it)))
        {
            return pushed.response(path);
        }
        let text = br#"{"errors": [{"message": "token expired"}]}"#;
        (
            "401 Unauthorized",
            "WWW-Authenticate: Basic\r\n".to_owned(),
            text.to_vec(),
        )
    })
    .await
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_an_image_stays_with_its_renewed_secret_and_closed_to_others() {
    let ((host, received), fixture) = (private_registry().await, ImageFixture::new());
    let name = format!("{host}/app:1");
    let pull = async |name: &str, uid: &str, password| {
        received.lock().unwrap().clear();
        let secret = PullSecret {
            uid: uid.to_owned(),
            ..login("s", &host, password)
        };
        fixture.pull_with("r", name, vec![secret]).await
    };
    let image = pull(&name, "own", "old").await.unwrap();
    for name in [&name, &image.id] {
        pull(name, "own", "unchecked").await.unwrap();
        assert!(received.lock().unwrap().is_empty());
        let refused = pull(name, "other", "unchecked").await.unwrap_err();
        assert!(refused.to_string().contains("token expired"), "{refused}");
    }
    pull(&name, "recreated", "new").await.unwrap();
    let blobs = received.lock().unwrap().concat().matches("/blobs/").count();
    assert_eq!(blobs, 1, "only the configuration is read again");
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_credential_provider_runs_once_for_a_registry() {
    let ((host, _), mut fixture) = (private_registry().await, ImageFixture::new());
    let dir = fixture.root.path();
    symlink("/bin/sh", dir.join("cloud")).unwrap();
    let response =
        json!({"cacheKeyType": "Registry", "auth": {&host: {"username": "u", "password": "new"}}});
    let config = json!({"providers": [{
        "name": "cloud", "matchImages": [host], "defaultCacheDuration": "6h0m0s",
        "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
        "args": ["-c", format!("cat >> $LOG; echo '{response}'")],
        "env": [{"name": "LOG", "value": dir.join("log")}],
    }]});
    fixture.store = fixture.store.with_registries(RegistryOptions {
        credential_providers: CredentialProvider::parse_config(config.to_string().as_bytes(), dir)
            .unwrap(),
        ..RegistryOptions::default()
    });
    for name in ["a", "b"] {
        fixture
            .pull("r", &format!("{host}/{name}:1"), None)
            .await
            .unwrap();
    }
    let request: Value = serde_json::from_slice(&fs::read(dir.join("log")).unwrap()).unwrap();
    assert_eq!(request["image"], format!("{host}/a"));
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_only_unused_images_are_removed_for_a_pull() {
    let mut images = BTreeMap::from(["used", "unused", "huge"].map(|it| (it, TestImage::new(it))));
    let huge = &mut images.get_mut("huge").unwrap().manifest;
    let mut manifest: Value = serde_json::from_slice(huge).unwrap();
    manifest["layers"][1]["size"] = (1_u64 << 60).into();
    *huge = manifest.to_string().into();
    let (host, _) = server(move |path, _| {
        let name = path.split('/').nth(2).unwrap();
        images.get(name).unwrap_or(&images["used"]).response(path)
    })
    .await;
    let fixture = ImageFixture::new();
    let pull = async |name| {
        fixture
            .pull(name, &format!("{host}/{name}:1"), None)
            .await
            .unwrap()
    };
    let (used, unused) = (pull("used").await, pull("unused").await);
    fixture.store.release(&RunId::new("unused", 0).unwrap());
    let refused = fixture
        .pull_with("huge", &format!("{host}/huge:1"), vec![])
        .await;
    assert!(refused.unwrap_err().is_disk_full());
    assert!(used.layers[0].exists() && !unused.layers[0].exists());
}
