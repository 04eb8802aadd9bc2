//! Tests of the rules for file names.

#![allow(clippy::unwrap_used)]

use super::{NameRules::*, *};
use proptest::{
    prelude::*,
    sample::select,
    test_runner::{Config, RngSeed},
};

/// The fragments from which names with special meanings arise.
const FRAGMENTS: [&str; 26] = [
    "a",
    "A",
    "é",
    "e\u{301}",
    "É",
    "ß",
    "ss",
    "\u{200c}",
    ".",
    "..",
    " ",
    ":",
    "\\",
    "C:",
    "con",
    "NUL",
    "COM",
    "¹",
    "1",
    "~",
    "~1",
    ".txt",
    "*",
    "\u{1}",
    "-",
    "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
];

fn names(rules: NameRules) -> LocalNames {
    LocalNames::in_empty_directory(rules)
}

#[test]
fn only_windows_refuses_its_special_names() {
    for name in [
        "CON",
        "nul.txt",
        "Aux .tar.gz",
        "COM¹",
        "lpt9.log",
        "conout$",
        "a:b",
        r"..\x",
        r"C:\x",
        "a.",
        "a ",
        "...",
        "a<",
        "a>",
        "a\"",
        "a|",
        "a?",
        "a*",
        "a\tb",
        "PROGRA~1",
        "notes~12.txt",
    ] {
        assert!(Windows.check_name(name).is_err(), "{name}");
        assert_eq!([Linux, MacOs].map(|rules| rules.check_name(name)), [Ok(()); 2], "{name}");
    }
    for name in
        ["console", "COM10", "COM", "a.con", ".nul", " a", "a~", "long name~1", "a.~1~", "zürich"]
    {
        assert_eq!(Windows.check_name(name), Ok(()), "{name}");
    }
    for name in ["", ".", "..", "a\0", &"x".repeat(256)] {
        assert!([Linux, MacOs, Windows].iter().all(|rules| rules.check_name(name).is_err()));
    }
}

#[test]
fn two_spellings_of_a_file_or_a_parent_collide() {
    for paths in
        [["a", "A"], ["d/a", "D/b"], ["d/é", "d/e\u{301}"], ["ẞ", "ß"], [".git", ".g\u{200c}it"]]
    {
        assert_eq!(Linux.check_paths(paths), Ok(()));
        for rules in [MacOs, Windows] {
            assert_eq!(rules.check_paths(paths).unwrap_err().path, paths[1]);
        }
    }
    assert_eq!(Windows.check_paths(["d", "d/a", "d/a", "e/A"]), Ok(()));
    assert!(Linux.check_paths(["/a"]).is_err() && Linux.check_paths(["a/../b"]).is_err());
}

#[test]
fn substitutes_keep_the_extension_and_do_not_change_between_releases() {
    let mut windows = names(Windows);
    let local = ["log/10:30.log", "nul.tar.gz", r"..\x", "a", "A/b", "A/c"]
        .map(|of| windows.local_path(of));
    assert_eq!(
        local,
        [
            "log/10_30-f20cf109.log",
            "nul-e2270e04.tar.gz",
            "._x-c556bf71",
            "a",
            "A-5111333c/b",
            "A-5111333c/c"
        ]
    );
    assert_eq!(names(MacOs).local_path("a:b/CON"), "a:b/CON");
}

#[test]
fn an_existing_entry_is_used_only_under_its_own_spelling() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("docs")).unwrap();
    fs::write(root.path().join("docs/README.md"), "").unwrap();
    let local = |path| LocalNames::new(Windows, root.path()).local_path(path);
    assert_eq!(local("docs/README.md"), "docs/README.md");
    let other = local("docs/readme.md");
    assert!(other.starts_with("docs/readme-") && local("Docs/a").starts_with("Docs-"), "{other}");
    fs::write(root.path().join(&other), "").unwrap();
    assert_eq!(local("docs/readme.md"), other);
}

#[test]
fn a_name_that_imitates_a_substitute_gets_another_entry() {
    let imitation = names(Windows).local_path("a:b");
    for paths in [["a:b", &imitation], [&imitation, "a:b"]] {
        let mut windows = names(Windows);
        let [first, second] = paths.map(|path| windows.local_path(path));
        assert!(first == imitation && second != imitation, "{first} {second}");
    }
}

#[test]
fn only_windows_runs_programs_from_the_current_directory() {
    assert!(Windows.runs_implicitly("git.BAT") && Windows.runs_implicitly("Desktop.ini"));
    assert!(!Windows.runs_implicitly("exe") && !Linux.runs_implicitly("git.bat"));
    // This is the default value of `PATHEXT`.
    for extension in ".COM;.EXE;.BAT;.CMD;.VBS;.VBE;.JS;.JSE;.WSF;.WSH;.MSC".split(';') {
        assert!(Windows.runs_implicitly(&format!("git{extension}")), "{extension}");
    }
}

fn paths() -> impl Strategy<Value = Vec<String>> {
    let short = prop::collection::vec(select(&FRAGMENTS[..]), 0..4);
    let long = prop::collection::vec(select(&FRAGMENTS[..]), 100..200);
    let name = prop_oneof![20 => short, 1 => long].prop_map(|parts| parts.concat());
    prop::collection::vec(prop::collection::vec(name, 1..3).prop_map(|of| of.join("/")), 1..30)
}

proptest! {
    #![proptest_config(Config {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..Config::default()
    })]

    #[test]
    fn any_paths_get_valid_and_distinct_local_paths(remote in paths(), rules in select(&[MacOs, Windows][..])) {
        let mut assigned = names(rules);
        let local: Vec<String> = remote.iter().map(|path| assigned.local_path(path)).collect();
        prop_assert_eq!(rules.check_paths(local.iter().map(String::as_str)), Ok(()));
        let mut sources = HashMap::new();
        for (remote, local) in remote.iter().zip(&local) {
            prop_assert_eq!(&assigned.local_path(remote), local);
            prop_assert_eq!(remote.matches('/').count(), local.matches('/').count());
            prop_assert_eq!(*sources.entry(local.to_uppercase()).or_insert(remote), remote);
            if let Some(((remote, _), (local, _))) = remote.rsplit_once('/').zip(local.rsplit_once('/')) {
                prop_assert_eq!(assigned.local_path(remote), local);
            }
        }
        // A prefix of the paths that needs no substitute has none.
        let is_valid = |count: &usize| rules.check_paths(remote[..*count].iter().map(String::as_str)).is_ok();
        let valid = (0..=remote.len()).take_while(is_valid).last().unwrap();
        prop_assert_eq!(&local[..valid], &remote[..valid]);
    }
}
