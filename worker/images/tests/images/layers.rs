//! Tests of unpacking valid and malicious layers. Malicious layers target only a directory that the
//! test created.

use crate::fixtures::*;
use matrixai_images::{ImageError, UnpackOptions, unpack};
use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};
use std::{
    fs,
    io::{self, Read},
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};
use tar::EntryType::{
    Char, Directory, Fifo, GNULongName, GNUSparse, Link, Regular, Symlink, XHeader,
};

const OPTIONS: UnpackOptions =
    UnpackOptions { owners: false, first_id: 0, rootless: true, bytes_max: 4 << 20 };

/// A directory to unpack into, and a sibling directory that must remain unchanged.
struct Fixture(tempfile::TempDir);

impl Fixture {
    fn new() -> Self {
        let fixture = Self(tempfile::tempdir().unwrap());
        fs::create_dir(fixture.at("")).unwrap();
        fs::create_dir(fixture.at("../out")).unwrap();
        fs::write(fixture.at("../out/kept"), "kept").unwrap();
        fixture
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.path().join("layer").join(path)
    }

    fn status(&self, path: &str) -> fs::Metadata {
        fs::symlink_metadata(self.at(path)).unwrap()
    }

    fn unpack(&self, layer: &[u8]) -> Result<u64, ImageError> {
        let outside = || {
            let statuses = ["..", "../out", "../out/kept"].map(|path| self.status(path));
            statuses.map(|status| {
                (status.mode(), status.nlink(), status.len(), status.modified().unwrap())
            })
        };
        let before = outside();
        let result = unpack(layer, &self.at(""), &sha(layer), OPTIONS);
        assert_eq!(
            (outside(), names(self.0.path()).len(), names(&self.at("../out")).len()),
            (before, 2, 1)
        );
        result
    }
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

fn attribute(path: PathBuf, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; 64];
    rustix::fs::lgetxattr(path, name, &mut value).ok().map(|length| value[..length].to_vec())
}

#[test]
fn every_compression_gives_the_same_and_the_digest_is_checked() {
    let text = "abc".repeat(200_000);
    let layer = layer(&text);
    let members = [gzip(&layer[..700]), gzip(&layer[700..])].concat();
    for blob in [layer.clone(), gzip(&layer), members, zstd::encode_all(&*layer, 1).unwrap()] {
        let fixture = Fixture::new();
        assert_eq!(unpack(&*blob, &fixture.at(""), &sha(&layer), OPTIONS), Ok(602_112));
        assert!(fs::read_to_string(fixture.at("text")).unwrap() == text);
        assert!(
            unpack(&blob[..blob.len() - 1], &Fixture::new().at(""), &sha(&layer), OPTIONS).is_err()
        );
    }
    assert_error_contains(
        unpack(&*layer, &Fixture::new().at(""), &[0; 32], OPTIONS),
        "does not match its digest",
    );
    assert_eq!(
        Fixture::new().unpack(&layer[..512 + text.len()]),
        Ok(602_112),
        "an archive may lack its ending"
    );
}

#[test]
fn entries_become_what_overlayfs_reads() {
    let fixture = Fixture::new();
    let items: &[Item<'_>] = &[
        (XHeader, "pax", b"38 SCHILY.xattr.user.overlay.opaque=y\n"),
        (Directory, "usr/", b""),
        (Symlink, "bin", b"/usr"),
        (Regular, "bin/tool", b"old"),
        (XHeader, "pax", b"13 mtime=7.5\n"),
        (Regular, "bin/tool", b"new"),
        (Link, "made/up/link", b"bin/tool"),
        (Regular, "usr/.wh.gone", b""),
        (Regular, "cache/.wh..wh..opq", b""),
        (Regular, ".wh.again", b""),
        (Regular, "again/file", b""),
        (Regular, "was/deep/file", b""),
        (Fifo, "was", b""),
        (Char, "device", b""),
    ];
    fixture.unpack(&archive(items)).unwrap();
    assert_eq!(names(&fixture.at("")), ["again", "bin", "cache", "made", "usr", "was"]);
    assert_eq!(fs::read(fixture.at("made/up/link")).unwrap(), b"new");
    let (tool, gone, usr) =
        (fixture.status("usr/tool"), fixture.status("usr/gone"), fixture.status("usr"));
    assert_eq!(
        (tool.mode(), tool.nlink(), tool.mtime(), tool.mtime_nsec()),
        (0o100750, 2, 7, 500_000_000)
    );
    assert_eq!(
        (usr.mode(), usr.mtime() as u64, fixture.status("made").mode()),
        (0o40750, MODIFIED, 0o40755)
    );
    assert!(
        gone.file_type().is_char_device()
            && gone.rdev() == 0
            && fixture.status("was").file_type().is_fifo()
    );
    let opaque = ["cache", "again", "usr"]
        .map(|name| attribute(fixture.at(name), "user.overlay.opaque").is_some());
    assert_eq!(opaque, [true, true, false]);
}

#[test]
fn owners_and_setuid_bits_are_kept_only_when_asked_for() {
    let layer = archive_with(&[(Directory, "a", b""), (Regular, "a/b", b"c")], |header| {
        header.set_mode(0o4555);
        header.set_uid(7);
        header.set_gid(70_000);
    });
    let me = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    for owners in [false, me.0 == 0] {
        let fixture = Fixture::new();
        unpack(&*layer, &fixture.at(""), &sha(&layer), UnpackOptions { owners, ..OPTIONS })
            .unwrap();
        let file = fixture.status("a/b");
        assert_eq!(
            ((file.uid(), file.gid()), file.mode()),
            if owners { ((7, 65534), 0o104555) } else { (me, 0o100555) }
        );
        fs::set_permissions(fixture.at("a"), fs::Permissions::from_mode(0o700)).unwrap();
    }
}

#[test]
fn nothing_escapes_the_directory() {
    let fixture = Fixture::new();
    let absolute = fixture.0.path().join("out/kept").into_os_string().into_string().unwrap();
    let items: &[Item<'_>] = &[
        (Regular, "../out/kept", b"1"),
        (Regular, &absolute, b"2"),
        (Symlink, "up", b"../out"),
        (Regular, "up/new", b"3"),
        (Symlink, "last", absolute.as_bytes()),
        (Regular, "last", b"4"),
        (Link, "hard", b"up/kept"),
        (Directory, "swapped", b""),
        (Symlink, "swapped", b"../out"),
    ];
    fixture.unpack(&archive(items)).unwrap();
    assert_eq!(names(&fixture.at("out")), ["kept", "new"]);
    assert_eq!(fs::read(fixture.at("hard")).unwrap(), b"1");
    assert_error_contains(
        Fixture::new().unpack(&archive(&[(Link, "a", b"../out/kept")])),
        "not a file in this layer",
    );
    assert_error_contains(
        Fixture::new().unpack(&archive(&[(Symlink, "a", b"../out"), (Regular, "a/b", b"")])),
        "symlink whose target is not in this layer",
    );
    assert_error_contains(
        Fixture::new().unpack(&archive(&[(Regular, ".wh...", b"")])),
        "without a name",
    );
}

#[test]
fn reserved_mount_points_are_removed() {
    let fixture = Fixture::new();
    let items: &[Item<'_>] = &[
        (Symlink, "top", b"/"),
        (Symlink, "top/dev/console", b"../../out/kept"),
        (Symlink, "top/proc", b"../out"),
        (Regular, ".wh.sys", b""),
        (Regular, "a/../.matrixai/launcher", b""),
        (Regular, "usr/dev", b""),
    ];
    fixture.unpack(&archive(items)).unwrap();
    assert_eq!([names(&fixture.at("")), names(&fixture.at("usr"))].concat(), ["top", "usr", "dev"]);
}

#[test]
fn decompression_bombs_fail_with_a_reason() {
    let endless = |start: &[u8], byte, bytes_max| {
        unpack(
            start.chain(io::repeat(byte)),
            &Fixture::new().at(""),
            &[0; 32],
            UnpackOptions { bytes_max, ..OPTIONS },
        )
    };
    let announced =
        |kind| archive_with(&[(kind, "a", b"")], |header| header.set_size(1 << 50))[..512].to_vec();
    assert_error_contains(endless(&announced(Regular), 0, 1 << 40), "bytes allowed");
    assert_error_contains(endless(&announced(XHeader), b'a', 1 << 40), "1 MiB of headers");
    assert_error_contains(endless(&announced(GNULongName), b'a', 1 << 40), "1 MiB of headers");
    assert_error_contains(endless(&layer("a"), 0, 1 << 40), "padding");
    assert_error_contains(
        endless(&archive(&[(Regular, "a/b/c", b"")])[..512], 0, 8192),
        "bytes allowed",
    );
    // A skippable zstd frame of 4 GiB, and a frame with a window of 2 GiB.
    assert_error_contains(
        endless(&[0x50, 0x2a, 0x4d, 0x18, 0xf0, 0xff, 0xff, 0xff], 0, 1 << 40),
        "without producing any data",
    );
    assert_error_contains(
        endless(&[0x28, 0xb5, 0x2f, 0xfd, 0, 21 << 3], 0, 1 << 40),
        "too much memory",
    );
    let sparse = archive_with(&[(GNUSparse, "a", b"")], |header| {
        let gnu = header.as_gnu_mut().unwrap();
        gnu.sparse[0].set_offset(1 << 32);
        gnu.sparse[0].set_length(0);
        gnu.set_real_size(1 << 32);
    });
    assert_error_contains(Fixture::new().unpack(&sparse), "bytes allowed");
    let deep = "a/".repeat(200);
    assert_error_contains(
        Fixture::new()
            .unpack(&archive(&[(GNULongName, "a", deep.as_bytes()), (Directory, "a", b"")])),
        "deep",
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn no_layer_panics_or_escapes(
        items in vec((select(vec![Regular, Directory, Symlink, Link, Fifo, XHeader]), PATH, PATH), 1..6),
    ) {
        let items: Vec<_> = items.iter().map(|(kind, path, target)| (*kind, &**path, target.as_bytes())).collect();
        let fixture = Fixture::new();
        if fixture.unpack(&archive(&items)).is_ok() {
            prop_assert!(!names(&fixture.at("")).contains(&"dev".to_owned()));
        }
    }
}

const PATH: &str =
    "(\\.\\./)?((a|out|dev|\\.)/){0,2}(a|out|kept|dev|\\.|\\.wh\\.a|\\.wh\\.\\.wh\\.\\.opq)";
