//! Tests of container images that are saved in files, in each format that tools write.

use crate::fixtures::*;
use matrixai_images::{FoundImage, ImageDefaults};
use serde_json::json;
use std::fs;
use tar::EntryType::{Regular, Symlink};

#[test]
fn an_old_docker_archive_is_read_plain_or_compressed() {
    let base = tempfile::tempdir().unwrap();
    let layer = layer("one");
    let config = config("riscv64", &[&layer, &layer]);
    let name = format!("{}.json", hex::encode(sha(config.as_bytes())));
    let list =
        json!([{"Config": name, "RepoTags": ["tool:1"], "Layers": ["a/layer.tar", "b/layer.tar"]}])
            .to_string();
    let saved = |config: &str| {
        archive(&[
            (Symlink, "b/layer.tar", b"../a/layer.tar"),
            (Regular, "./a/layer.tar", &layer),
            (Regular, &name, config.as_bytes()),
            (Regular, "manifest.json", list.as_bytes()),
        ])
    };
    fs::write(base.path().join("a.tar"), saved(&config)).unwrap();
    fs::write(base.path().join("b.tgz"), gzip(&saved(&config))).unwrap();
    let find = |name| FoundImage::find(name, base.path(), "amd64");
    for name in ["a.tar", "./b.tgz", "a.tar:1", "docker-archive:a.tar:docker.io/library/tool:1"] {
        let found = find(name).unwrap();
        let (cmd, env) = (vec!["sh".into()], vec!["A=b".into()]);
        assert_eq!(
            found.defaults,
            ImageDefaults {
                entrypoint: vec![],
                cmd,
                env,
                user: "7".into(),
                working_dir: "/w".into()
            }
        );
        assert_eq!((&*found.architecture, found.digest), ("riscv64", sha(config.as_bytes())));
        assert_eq!((found.layers[1].digest, found.layers[1].bytes), (None, layer.len() as u64));
        assert_eq!(read_all(found.open(1).unwrap()), layer);
        assert!(found.file.is_some() && !found.public && found.open(2).is_err());
    }
    assert_error_contains(find("a.tar:2"), "its images are [\"tool:1\"]");
    fs::write(base.path().join("c.tar"), saved(&config.replace("sh\"", "rm\""))).unwrap();
    assert_error_contains(find("c.tar"), "does not match its digest");
    fs::write(base.path().join("d.tar"), &saved(&config)[..1500]).unwrap();
    assert_error_contains(find("d.tar"), "the archive is truncated");
}

#[test]
fn oci_layouts_and_archives_are_read_by_tag_and_architecture() {
    let base = tempfile::tempdir().unwrap();
    let mut blobs = Blobs::default();
    let (mut many, mut one) = (blobs.index(), blobs.image("s390x"));
    many["annotations"] = json!({"org.opencontainers.image.ref.name": "many"});
    one["annotations"] = json!({"org.opencontainers.image.ref.name": "one"});
    let dir = base.path().join("oci");
    fs::create_dir_all(dir.join("blobs/sha256")).unwrap();
    fs::write(dir.join("index.json"), json!({"manifests": [many, one]}).to_string()).unwrap();
    blobs
        .0
        .iter()
        .for_each(|(name, bytes)| fs::write(dir.join("blobs/sha256").join(name), bytes).unwrap());
    let pack = |name| {
        let mut builder = tar::Builder::new(fs::File::create(base.path().join(name)).unwrap());
        builder.append_dir_all(".", &dir).unwrap();
    };
    pack("oci.tar");
    let find = |name, architecture| FoundImage::find(name, base.path(), architecture);
    for name in ["./oci:many", "oci:oci:many", "oci.tar:many", "oci-archive:oci.tar:many"] {
        assert_image(&find(name, "amd64").unwrap(), "amd64");
    }
    assert_image(&find("./oci:one", "amd64").unwrap(), "s390x");
    assert_error_contains(find("./oci", "amd64"), "several images");
    assert_error_contains(
        find("./oci:many", "ppc64le"),
        "only for [\"linux/amd64\", \"linux/arm64\"]",
    );

    // Newer versions of `docker save` write both `manifest.json` and `index.json`.
    let blob = |bytes: &[u8]| format!("blobs/sha256/{}", hex::encode(sha(bytes)));
    let (layer, config) =
        (blob(&gzip(&layer("arm64"))), blob(config("arm64", &[&layer("arm64")]).as_bytes()));
    let list = json!([{"Config": config, "RepoTags": ["tool:many"], "Layers": [layer]}]);
    fs::write(dir.join("manifest.json"), list.to_string()).unwrap();
    pack("both.tar");
    assert_image(&find("both.tar", "arm64").unwrap(), "arm64");
    assert_image(&find("both.tar:many", "amd64").unwrap(), "amd64");
}

#[test]
fn errors_treat_path_like_names_as_paths() {
    let base = tempfile::tempdir().unwrap();
    fs::write(base.path().join("export.tar"), layer("a")).unwrap();
    let find = |name| FoundImage::find(name, base.path(), "amd64");
    for name in ["absent.tar", "absent.tar.gz:1", "./absent", "oci:absent"] {
        assert_error_contains(find(name), "does not exist");
    }
    assert_error_contains(find("./"), "neither an archive nor an OCI layout directory");
    assert_error_contains(find("export.tar"), "not `docker export`");
}
