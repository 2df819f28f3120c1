//! Loads archives as `docker save` and OCI tools write them, whole and damaged.

use super::*;

/// Returns a tar archive of the images. `docker` selects the format.
fn archive(images: &[(&str, &TestImage)], docker: bool) -> Vec<u8> {
    let (mut files, mut entries) = (BTreeMap::new(), Vec::new());
    let path = |digest: &str| digest.replace("sha256:", "blobs/sha256/");
    for (name, image) in images {
        let digest = Digest::compute(&image.manifest).to_string();
        let blobs = image.parts.iter().chain([(&digest, &image.manifest)]);
        files.extend(blobs.map(|(digest, bytes)| (path(digest), bytes.clone())));
        let manifest: Value = serde_json::from_slice(&image.manifest).unwrap();
        let file = |part: &Value| path(part["digest"].as_str().unwrap());
        let layers: Vec<_> = manifest["layers"]
            .as_array()
            .unwrap()
            .iter()
            .map(file)
            .collect();
        entries.push(if docker {
            json!({"Config": file(&manifest["config"]), "RepoTags": [name], "Layers": layers})
        } else {
            let mut entry = descriptor(&digest.to_string(), 0);
            entry["annotations"] = json!({"io.containerd.image.name": name});
            entry
        });
    }
    let (name, index) = if docker {
        ("manifest.json", json!(entries))
    } else {
        ("index.json", json!({"manifests": entries}))
    };
    files.insert(name.to_owned(), index.to_string().into_bytes());
    let mut archive = Builder::new(Vec::new());
    for (path, bytes) in files {
        let mut header = Header::new_gnu();
        header.set_size(bytes.len() as u64);
        archive.append_data(&mut header, path, &*bytes).unwrap();
    }
    archive.into_inner().unwrap()
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(plain).unwrap();
    packed.finish().unwrap()
}

impl ImageFixture {
    async fn load(&self, archive: &[u8]) -> Result<Vec<String>, ImageErrorKind> {
        let mut upload = self.store.start_upload(None).await?;
        upload.append(archive).await?;
        let loaded = self.store.load(upload, &|_| {}).await?;
        Ok(loaded.into_iter().map(|image| image.name).collect())
    }

    fn file_count(&self) -> usize {
        let entries =
            |dir| fs::read_dir(self.data_dir.images().join(dir)).map_or(0, Iterator::count);
        ["configs", "layers", "loaded"].map(entries).iter().sum()
    }
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_loaded_name_needs_no_registry_until_it_is_removed() {
    let (mut fixture, one, two) = (
        ImageFixture::new(),
        TestImage::new("1"),
        TestImage::new("2"),
    );
    let (host, received) = server(|_, _| ("404 Not Found", String::new(), Vec::new())).await;
    let (app, other) = (format!("{host}/app"), format!("{host}/other:1"));
    let both = gzip(&archive(&[(&app, &one), (&other, &one)], false));
    assert_eq!(
        fixture.load(&both).await.unwrap(),
        [format!("{app}:latest"), other.clone()]
    );
    fixture.store = ImageFixture::open(&fixture.data_dir);
    fixture.store.collect_garbage(ImageGcPressure::Disk);
    // The tag `latest` has the policy `Always`.
    assert_eq!(
        fixture.pull("a", &app, None).await.unwrap().id,
        one.id.to_string()
    );

    fixture.load(&archive(&[(&app, &two)], true)).await.unwrap();
    assert_eq!(
        fixture.pull("b", &app, None).await.unwrap().id,
        two.id.to_string()
    );
    assert!(fixture.store.unload(other.clone()).await.unwrap().is_some());
    assert!(fixture.store.unload(other).await.unwrap().is_none());
    assert_eq!(fixture.layer_count(), 3, "a run still uses the first image");
    assert_eq!(*received.lock().unwrap(), [""; 0]);

    for run in ["a", "b"] {
        fixture.store.release(&RunId::new(run, 0).unwrap());
    }
    fixture.store.collect_garbage(ImageGcPressure::Disk);
    fixture.load(&archive(&[(&app, &one)], true)).await.unwrap();
    assert_eq!(fixture.layer_count(), 2, "the replaced image is deleted");
    fixture.store.unload(format!("{app}:latest")).await.unwrap();
    assert_eq!(fixture.file_count(), 0);
    assert!(
        fixture
            .pull("c", &app, None)
            .await
            .unwrap_err()
            .contains("no such image")
    );
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_damaged_archive_leaves_nothing() {
    let (fixture, one, mut two) = (
        ImageFixture::new(),
        TestImage::new("1"),
        TestImage::new("2"),
    );
    let drafts = || {
        fs::read_dir(fixture.data_dir.images().join("drafts"))
            .unwrap()
            .count()
    };
    let plain = archive(&[("a", &one), ("b", &two)], true);
    let content = plain.iter().rposition(|byte| *byte != 0).unwrap();
    let packed = gzip(&plain);
    let cut = (0..content).step_by(128).map(|end| &plain[..end]);
    for part in cut.chain([&packed[..packed.len() / 2], &packed[..packed.len() - 1]]) {
        let error = fixture.load(part).await.unwrap_err();
        assert!(
            matches!(error, ImageErrorKind::InvalidArchive(_)),
            "{error}"
        );
        assert_eq!((fixture.file_count(), drafts()), (0, 0));
    }

    let top = Digest::compute(&layer("app", "2").0).to_string();
    two.parts.insert(top, layer("app", "changed").0);
    let error = fixture
        .load(&archive(&[("a", &one), ("b", &two)], true))
        .await;
    assert!(
        matches!(error, Err(ImageErrorKind::DigestMismatch { .. })),
        "{error:?}"
    );
    assert_eq!(
        fixture.file_count(),
        0,
        "the intact image is not loaded either"
    );
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_one_image_of_an_archive_can_be_selected() {
    let store = &ImageFixture::new().store;
    let images = [("a", &TestImage::new("1")), ("b", &TestImage::new("2"))];
    let mut upload = store.start_upload(Some("b")).await.unwrap().selecting();
    upload.append(&archive(&images, true)).await.unwrap();
    let loaded = store.load(upload, &|_| {}).await.unwrap();
    let names: Vec<_> = loaded.into_iter().map(|image| image.name).collect();
    assert_eq!(names, ["docker.io/library/b:latest"]);
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_damaged_layer_is_refused_until_it_is_loaded_again() {
    let mut fixture = ImageFixture::new();
    let saved = archive(&[("app", &TestImage::new("1"))], true);
    fixture.load(&saved).await.unwrap();
    let top = fixture.pull("a", "app", None).await.unwrap().layers[0].clone();
    let file = top.join("app");

    // A load checks at once, although a use has just done so.
    fs::write(&file, "").unwrap();
    fixture.load(&saved).await.unwrap();
    assert_eq!(fs::read(&file).unwrap(), b"1");

    fs::write(&file, "").unwrap();
    fixture.store = ImageFixture::open(&fixture.data_dir);
    let refused = fixture.pull("a", "app", None).await.unwrap_err();
    let named = format!("{} is damaged", top.display());
    assert!(refused.contains(&named), "{refused}");
    fixture.load(&saved).await.unwrap();
    assert_eq!(fs::read(&file).unwrap(), b"1");

    // The layers of 0.5.0 have no totals.
    let images = fixture.data_dir.images();
    fs::remove_dir_all(images.join("totals")).unwrap();
    fixture.store = ImageFixture::open(&fixture.data_dir);
    fixture.pull("a", "app", None).await.unwrap();

    fixture.store.release(&RunId::new("a", 0).unwrap());
    let name = "docker.io/library/app:latest".to_owned();
    fixture.store.unload(name).await.unwrap();
    assert_eq!(fs::read_dir(images.join("damaged")).unwrap().count(), 0);
}
