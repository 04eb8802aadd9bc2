//! Unpacking sound and hostile layers. What a hostile one aims at is a folder of the test's own.

use crate::made::*;
use matrixai_images::{ImageError, Unpacking, unpack};
use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};
use std::{
    fs,
    io::{self, Read},
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};
use tar::EntryType::{Char, Directory, Fifo, GNULongName, GNUSparse, Link, Regular, Symlink, XHeader};

const HOW: Unpacking = Unpacking { owners: false, first_id: 0, rootless: true, bytes_max: 4 << 20 };

/// A folder to unpack into, and one beside it that must stay as it is.
struct Ground(tempfile::TempDir);

impl Ground {
    fn new() -> Self {
        let ground = Self(tempfile::tempdir().unwrap());
        fs::create_dir(ground.at("")).unwrap();
        fs::create_dir(ground.at("../out")).unwrap();
        fs::write(ground.at("../out/kept"), "kept").unwrap();
        ground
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
            statuses.map(|status| (status.mode(), status.nlink(), status.len(), status.modified().unwrap()))
        };
        let before = outside();
        let result = unpack(layer, &self.at(""), &sha(layer), HOW);
        assert_eq!((outside(), names(self.0.path()).len(), names(&self.at("../out")).len()), (before, 2, 1));
        result
    }
}

fn names(folder: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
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
        let ground = Ground::new();
        assert_eq!(unpack(&*blob, &ground.at(""), &sha(&layer), HOW), Ok(602_112));
        assert!(fs::read_to_string(ground.at("text")).unwrap() == text);
        assert!(unpack(&blob[..blob.len() - 1], &Ground::new().at(""), &sha(&layer), HOW).is_err());
    }
    assert_says(unpack(&*layer, &Ground::new().at(""), &[0; 32], HOW), "does not match its digest");
    assert_eq!(Ground::new().unpack(&layer[..512 + text.len()]), Ok(602_112), "an archive may lack its ending");
}

#[test]
fn entries_become_what_overlayfs_reads() {
    let ground = Ground::new();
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
    ground.unpack(&archive(items)).unwrap();
    assert_eq!(names(&ground.at("")), ["again", "bin", "cache", "made", "usr", "was"]);
    assert_eq!(fs::read(ground.at("made/up/link")).unwrap(), b"new");
    let (tool, gone, usr) = (ground.status("usr/tool"), ground.status("usr/gone"), ground.status("usr"));
    assert_eq!((tool.mode(), tool.nlink(), tool.mtime(), tool.mtime_nsec()), (0o100750, 2, 7, 500_000_000));
    assert_eq!((usr.mode(), usr.mtime() as u64, ground.status("made").mode()), (0o40750, MODIFIED, 0o40755));
    assert!(gone.file_type().is_char_device() && gone.rdev() == 0 && ground.status("was").file_type().is_fifo());
    let opaque = ["cache", "again", "usr"].map(|name| attribute(ground.at(name), "user.overlay.opaque").is_some());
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
        let ground = Ground::new();
        unpack(&*layer, &ground.at(""), &sha(&layer), Unpacking { owners, ..HOW }).unwrap();
        let file = ground.status("a/b");
        assert_eq!(
            ((file.uid(), file.gid()), file.mode()),
            if owners { ((7, 65534), 0o104555) } else { (me, 0o100555) }
        );
        fs::set_permissions(ground.at("a"), fs::Permissions::from_mode(0o700)).unwrap();
    }
}

#[test]
fn nothing_leaves_the_folder() {
    let ground = Ground::new();
    let absolute = ground.0.path().join("out/kept").into_os_string().into_string().unwrap();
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
    ground.unpack(&archive(items)).unwrap();
    assert_eq!(names(&ground.at("out")), ["kept", "new"]);
    assert_eq!(fs::read(ground.at("hard")).unwrap(), b"1");
    assert_says(Ground::new().unpack(&archive(&[(Link, "a", b"../out/kept")])), "no file of this layer");
    assert_says(Ground::new().unpack(&archive(&[(Symlink, "a", b"../out"), (Regular, "a/b", b"")])), "link to nothing");
    assert_says(Ground::new().unpack(&archive(&[(Regular, ".wh...", b"")])), "without a name");
}

#[test]
fn what_the_runtime_mounts_is_left_out() {
    let ground = Ground::new();
    let items: &[Item<'_>] = &[
        (Symlink, "top", b"/"),
        (Symlink, "top/dev/console", b"../../out/kept"),
        (Symlink, "top/proc", b"../out"),
        (Regular, ".wh.sys", b""),
        (Regular, "a/../.matrixai/launcher", b""),
        (Regular, "usr/dev", b""),
    ];
    ground.unpack(&archive(items)).unwrap();
    assert_eq!([names(&ground.at("")), names(&ground.at("usr"))].concat(), ["top", "usr", "dev"]);
}

#[test]
fn bombs_end_with_a_reason() {
    let endless = |start: &[u8], byte, bytes_max| {
        unpack(start.chain(io::repeat(byte)), &Ground::new().at(""), &[0; 32], Unpacking { bytes_max, ..HOW })
    };
    let announced = |kind| archive_with(&[(kind, "a", b"")], |header| header.set_size(1 << 50))[..512].to_vec();
    assert_says(endless(&announced(Regular), 0, 1 << 40), "bytes allowed");
    assert_says(endless(&announced(XHeader), b'a', 1 << 40), "1 MiB of headers");
    assert_says(endless(&announced(GNULongName), b'a', 1 << 40), "1 MiB of headers");
    assert_says(endless(&layer("a"), 0, 1 << 40), "padding");
    assert_says(endless(&archive(&[(Regular, "a/b/c", b"")])[..512], 0, 8192), "bytes allowed");
    // A frame that is to be skipped, of 4 GiB, and one with a window of 2 GiB.
    assert_says(endless(&[0x50, 0x2a, 0x4d, 0x18, 0xf0, 0xff, 0xff, 0xff], 0, 1 << 40), "without holding anything");
    assert_says(endless(&[0x28, 0xb5, 0x2f, 0xfd, 0, 21 << 3], 0, 1 << 40), "too much memory");
    let sparse = archive_with(&[(GNUSparse, "a", b"")], |header| {
        let gnu = header.as_gnu_mut().unwrap();
        gnu.sparse[0].set_offset(1 << 32);
        gnu.sparse[0].set_length(0);
        gnu.set_real_size(1 << 32);
    });
    assert_says(Ground::new().unpack(&sparse), "bytes allowed");
    let deep = "a/".repeat(200);
    assert_says(Ground::new().unpack(&archive(&[(GNULongName, "a", deep.as_bytes()), (Directory, "a", b"")])), "deep");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn no_layer_panics_or_escapes(
        items in vec((select(vec![Regular, Directory, Symlink, Link, Fifo, XHeader]), PATH, PATH), 1..6),
    ) {
        let items: Vec<_> = items.iter().map(|(kind, path, target)| (*kind, &**path, target.as_bytes())).collect();
        let ground = Ground::new();
        if ground.unpack(&archive(&items)).is_ok() {
            prop_assert!(!names(&ground.at("")).contains(&"dev".to_owned()));
        }
    }
}

const PATH: &str = "(\\.\\./)?((a|out|dev|\\.)/){0,2}(a|out|kept|dev|\\.|\\.wh\\.a|\\.wh\\.\\.wh\\.\\.opq)";
