//! Tests that enforce the repository's own rules on dependencies, licences, source files and links
//! in the documentation.
#![allow(clippy::unwrap_used)]

mod circles;
mod mechanisms;
mod platforms;

use crate::cargo::cargo;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::Command,
};

/// The maximum number of lines in a source file.
const LINES_MAX: usize = 600;

/// The licences allowed for dependencies. A licence expression passes if all terms of one of its
/// alternatives are listed.
const LICENCES: [&str; 15] = [
    "Apache-2.0",
    "MIT",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "Zlib",
    "Unlicense",
    "CC0-1.0",
    "Unicode-3.0",
    "Unicode-DFS-2016",
    "0BSD",
    "BSL-1.0",
    "MIT-0",
    "CDLA-Permissive-2.0",
    "Apache-2.0 WITH LLVM-exception",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Returns the host's target triple, because packages for other targets may not be downloaded.
fn host() -> String {
    let output = Command::new("rustc").arg("-vV").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().find_map(|line| line.strip_prefix("host: ")).unwrap().to_owned()
}

fn metadata() -> Value {
    let output = cargo()
        .args([
            "metadata",
            "--format-version",
            "1",
            "--locked",
            "--offline",
            "--filter-platform",
            &host(),
        ])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Returns the transitive run-time dependencies of each workspace package, by name.
fn closure(metadata: &Value) -> BTreeMap<String, BTreeSet<String>> {
    let name = |id: &str| {
        let packages = metadata["packages"].as_array().unwrap();
        packages.iter().find(|package| package["id"] == id).unwrap()["name"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let mut direct: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for node in metadata["resolve"]["nodes"].as_array().unwrap() {
        let normal = node["deps"].as_array().unwrap().iter().filter(|dep| {
            dep["dep_kinds"].as_array().unwrap().iter().any(|kind| kind["kind"].is_null())
        });
        let deps = normal.map(|dep| dep["pkg"].as_str().unwrap().to_owned()).collect();
        direct.insert(node["id"].as_str().unwrap().to_owned(), deps);
    }
    let members = metadata["workspace_members"].as_array().unwrap();
    let mut all = BTreeMap::new();
    for member in members {
        let id = member.as_str().unwrap();
        let (mut seen, mut todo) = (BTreeSet::new(), vec![id.to_owned()]);
        while let Some(next) = todo.pop() {
            for dep in &direct[&next] {
                if seen.insert(dep.clone()) {
                    todo.push(dep.clone());
                }
            }
        }
        all.insert(name(id), seen.iter().map(|id| name(id)).collect());
    }
    all
}

fn sources() -> Vec<PathBuf> {
    let output = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output();
    let Some(listed) = output.ok().filter(|output| output.status.success()) else {
        // The test harness would hide the output of `eprintln!`.
        io::stderr()
            .write_all(b"SKIPPED: the sources can be listed only in a Git checkout\n")
            .unwrap();
        return Vec::new();
    };
    String::from_utf8(listed.stdout)
        .unwrap()
        .lines()
        .map(|line| root().join(line))
        .filter(|path| path.exists())
        .collect()
}

#[test]
fn forbidden_edges_are_absent() {
    let edges = closure(&metadata());
    let forbidden: [(&str, &[&str]); 24] = [
        // The client library contains no server and no user interface.
        (
            "matrixai-client",
            &[
                "matrixai-coordinator",
                "matrixai-worker",
                "matrixai-pages",
                "matrixai-consensus",
                "actix-web",
                "raft",
                "clap",
                "indicatif",
                "ratatui",
            ],
        ),
        ("matrixai-http", &["matrixai-proto", "matrixai-protocol", "matrixai-state"]),
        ("matrixai-buckets", &["matrixai-images", "matrixai-hub"]),
        ("matrixai-hub", &["matrixai-images", "matrixai-buckets"]),
        ("matrixai-streams", &["matrixai-proto", "matrixai-state", "portmapper"]),
        ("matrixai-views", &["matrixai-coordinator", "matrixai-client"]),
        ("matrixai-pages", &["matrixai-state", "matrixai-coordinator", "matrixai-worker"]),
        ("matrixai-protocol", &["tokio", "tonic", "matrixai-proto", "raft", "sled"]),
        (
            "matrixai-transport",
            &["matrixai-proto", "matrixai-protocol", "matrixai-state", "raft", "sled", "actix"],
        ),
        // Cargo unifies the features of all workspace members, so the network stack behind a
        // feature of `proto` appears here too. The state package's own sources are checked by the
        // next test.
        (
            "matrixai-state",
            &[
                "matrixai-consensus",
                "matrixai-kernels",
                "matrixai-training",
                "matrixai-worker",
                "actix",
                "sled",
                "raft",
            ],
        ),
        (
            "matrixai-consensus",
            &["tokio", "tonic", "matrixai-proto", "matrixai-protocol", "matrixai-state", "actix"],
        ),
        ("matrixai-kernels", &["tokio", "tonic", "matrixai-state", "matrixai-proto"]),
        ("matrixai-training", &["tokio", "tonic", "matrixai-state", "matrixai-proto"]),
        ("matrixai-proof", &["tokio", "tonic", "matrixai-state", "matrixai-proto"]),
        ("matrixai-model", &["tokio", "tonic", "matrixai-state", "matrixai-proto"]),
        ("matrixai-language", &["tokio", "tonic", "matrixai-state", "matrixai-proto"]),
        ("matrixai-inference", &["tokio", "tonic", "matrixai-state", "matrixai-proto"]),
        ("matrixai-rewards", &["tokio", "tonic", "matrixai-state", "matrixai-proto"]),
        ("matrixai-vm", &["tokio", "tonic", "matrixai-state", "matrixai-proto"]),
        ("matrixai-tasks", &["matrixai-state", "matrixai-worker", "matrixai-client"]),
        // Answers are protobuf messages that pass through channels, so this package needs `proto`
        // and tokio. Workers and clients both use it, so it may depend on neither.
        (
            "matrixai-answers",
            &[
                "matrixai-state",
                "matrixai-consensus",
                "matrixai-coordinator",
                "matrixai-worker",
                "matrixai-client",
                "matrixai-streams",
            ],
        ),
        // Coordinators, workers and clients all run the referee, so it may depend on none of them.
        (
            "matrixai-referee",
            &[
                "matrixai-state",
                "matrixai-consensus",
                "matrixai-coordinator",
                "matrixai-worker",
                "matrixai-client",
                "matrixai-streams",
            ],
        ),
        (
            "matrixai-worker",
            &["matrixai-state", "matrixai-consensus", "matrixai-coordinator", "raft"],
        ),
        // The coordinator may depend on the kernels only for inquiries, which recompute disputed
        // results.
        ("matrixai-coordinator", &["matrixai-worker", "matrixai-training"]),
    ];
    for (package, banned) in forbidden {
        for name in banned {
            assert!(!edges[package].contains(*name), "{package} must not depend on {name}");
        }
    }
    let own = edges["matrixai-platform"].iter().find(|name| name.starts_with("matrixai"));
    assert_eq!(own, None, "the platform layer lies below all other packages");
    for (package, deps) in &edges {
        assert!(!deps.contains("matrixai-bench"), "{package} imports bench");
        assert!(!deps.contains("aws-lc-rs"), "{package} brings a second crypto library");
    }
}

#[test]
fn the_pure_packages_name_no_clock_file_or_thread() {
    let words = [
        "std::time",
        "std::fs",
        "std::net",
        "std::thread",
        "HashMap",
        "HashSet",
        "tokio",
        "tonic",
        "SystemTime",
        "Instant::now",
    ];
    for directory in ["coordinator/state/src", "proto/protocol/src"] {
        for path in sources().into_iter().filter(|path| path.starts_with(root().join(directory))) {
            let text = fs::read_to_string(&path).unwrap();
            let code: String = text
                .lines()
                .filter(|line| !line.trim_start().starts_with("//"))
                .collect::<Vec<_>>()
                .join("\n");
            for word in words {
                assert!(!code.contains(word), "{} names {word}", path.display());
            }
        }
    }
}

/// Other machines must reproduce the results of these packages bit for bit. Clippy reads only the
/// configuration nearest to a package, which must therefore be the kernels' or a link to it.
#[test]
fn the_deterministic_packages_ban_platform_dependent_float_functions() {
    let bans = fs::read_to_string(root().join("kernels/clippy.toml")).unwrap();
    for function in ["f32::exp", "f64::exp", "f32::ln", "f32::tanh", "f32::powi", "f64::sin_cos"] {
        assert!(bans.contains(&format!("path = \"{function}\"")), "{function} is not banned");
    }
    let mut packages = members(&metadata());
    packages.retain(|package| package.starts_with("compute") || package.ends_with("gradients"));
    assert!(packages.len() >= 11, "{packages:?}");
    for package in packages {
        let nearest = package.ancestors().find_map(|directory| {
            fs::read_to_string(root().join(directory).join("clippy.toml")).ok()
        });
        assert!(nearest.as_ref() == Some(&bans), "{package:?} must use kernels/clippy.toml");
    }
}

#[test]
fn licences_are_free() {
    let metadata = metadata();
    for package in metadata["packages"].as_array().unwrap() {
        let name = package["name"].as_str().unwrap();
        let licence =
            package["license"].as_str().unwrap_or_else(|| panic!("{name} names no licence"));
        let free = licence.replace('/', " OR ").split(" OR ").any(|branch| {
            let branch = branch.replace(['(', ')'], "");
            branch.split(" AND ").all(|term| LICENCES.contains(&term.trim()))
        });
        assert!(free, "{name} is under {licence}");
    }
}

#[test]
fn every_package_has_a_description_of_one_sentence() {
    let metadata = metadata();
    // Only packages in this repository have no source. They include the patched ones.
    let own = metadata["packages"].as_array().unwrap().iter();
    for package in own.filter(|package| package["source"].is_null()) {
        let description = package["description"].as_str().unwrap_or_default();
        assert!(
            description.starts_with(char::is_uppercase)
                && description.ends_with('.')
                && !description.contains(". "),
            "{} needs a description of one sentence",
            package["manifest_path"]
        );
    }
}

#[test]
fn every_source_file_has_module_docs_and_is_short() {
    for path in sources().into_iter().filter(|path| path.extension().is_some_and(|end| end == "rs"))
    {
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("//!"), "{} has no //! line", path.display());
        let lines = text.lines().count();
        assert!(lines <= LINES_MAX, "{} has {lines} lines", path.display());
    }
}

/// Returns the repository paths that a document mentions in backticks. A path has a slash and a
/// known ending, and no spaces or wildcards.
fn paths_named(text: &str) -> Vec<String> {
    let odd = text.split('`').skip(1).step_by(2);
    let path = |word: &&str| {
        let ends = [".rs", ".md", ".toml", ".proto", ".py", ".csv.gz", "/"];
        ends.iter().any(|end| word.ends_with(end))
            && word.contains('/')
            && !word.contains([' ', '*', '{', '<', '$', '='])
            && !word.starts_with(['/', '~'])
    };
    odd.filter(path).map(str::to_owned).collect()
}

/// The number of files in each package's largest import cycle. A package that is not listed has no
/// cycle. The numbers must never grow, and a change that shrinks a cycle must update them.
const CIRCLES: [(&str, usize); 14] = [
    ("bench/src", 5),
    ("cli/src", 3),
    ("cli/client/src", 5),
    ("cli/tables/src", 6),
    ("compute/answers/src", 3),
    ("consensus/src", 6),
    ("coordinator/src", 2),
    ("coordinator/state/src", 4),
    ("kernels/src", 10),
    ("proto/src", 3),
    ("proto/gradients/src", 2),
    ("proto/protocol/src", 3),
    ("worker/src", 4),
    ("worker/container/src", 22),
];

/// Returns the directory of each workspace member, relative to the repository.
fn members(metadata: &Value) -> Vec<PathBuf> {
    let (ids, top) = (&metadata["workspace_members"], &metadata["workspace_root"]);
    let packages = metadata["packages"].as_array().unwrap().iter();
    packages
        .filter(|package| ids.as_array().unwrap().contains(&package["id"]))
        .map(|package| Path::new(package["manifest_path"].as_str().unwrap()).parent().unwrap())
        .map(|directory| directory.strip_prefix(top.as_str().unwrap()).unwrap().to_owned())
        .collect()
}

#[test]
fn import_cycles_only_shrink() {
    let mut known = BTreeMap::from(CIRCLES.map(|(sources, files)| (PathBuf::from(sources), files)));
    let mut changed = Vec::new();
    for sources in members(&metadata()).iter().map(|member| member.join("src")) {
        let (files, circle) =
            (known.remove(&sources).unwrap_or(0), circles::largest(&root().join(&sources)));
        if circle.len() != files {
            let (sources, found) = (sources.display(), circle.len());
            changed.push(format!("{sources} has a cycle of {found}, not {files}: {circle:#?}"));
        }
    }
    assert!(changed.is_empty(), "{}", changed.join("\n"));
    assert!(known.is_empty(), "these are not in the workspace: {known:?}");
}

/// The state machine's re-exports are a facade for other crates. Using them inside the crate would
/// make its layers look like one large cycle.
#[test]
fn the_state_machine_imports_names_from_their_defining_files() {
    let indirect = circles::indirect_imports(&root().join("coordinator/state/src"));
    assert!(indirect.is_empty(), "{}", indirect.join("\n"));
}

/// The names that more than two public types share, with their counts. A new type needs a more
/// specific name.
const NAMED_ALIKE: [(&str, usize); 4] = [("Action", 3), ("Error", 4), ("Event", 4), ("Task", 3)];

#[test]
fn public_types_have_names_of_their_own() {
    let (mut named, sources) = (BTreeMap::<String, usize>::new(), sources());
    if sources.is_empty() {
        return;
    }
    for path in sources.into_iter().filter(|path| path.extension().is_some_and(|end| end == "rs")) {
        let text = fs::read_to_string(&path).unwrap();
        let public = ["pub struct ", "pub enum ", "pub trait ", "pub type "];
        for rest in
            text.lines().filter_map(|line| public.iter().find_map(|start| line.strip_prefix(start)))
        {
            let name = rest.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
            *named.entry(name.to_owned()).or_default() += 1;
        }
    }
    let often: Vec<(&str, usize)> = named
        .iter()
        .filter(|(_, count)| **count > 2)
        .map(|(name, count)| (name.as_str(), *count))
        .collect();
    assert_eq!(often, NAMED_ALIKE);
}

/// Returns the protocol sections that a text cites, ignoring citations of RFCs such as "RFC 9381
/// §5.1".
fn sections_cited(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices('§')
        .filter(|(at, _)| {
            !text[..*at].trim_end().rsplit(' ').nth(1).is_some_and(|word| word.ends_with("RFC"))
        })
        .map(|(at, sign)| {
            let rest = &text[at + sign.len()..];
            let end =
                rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '.').unwrap_or(rest.len());
            rest[..end].trim_end_matches('.')
        })
}

#[test]
fn cited_sections_of_the_protocol_exist() {
    let protocol = fs::read_to_string(root().join("docs/design/protocol.md")).unwrap();
    let headings: BTreeSet<&str> = protocol
        .lines()
        .filter_map(|line| {
            line.trim_start_matches('#').trim_start().strip_prefix('§')?.split(' ').next()
        })
        .collect();
    let ends = ["rs", "proto", "cu", "cuh"];
    for path in sources()
        .into_iter()
        .filter(|path| ends.iter().any(|end| path.extension().is_some_and(|of| of == *end)))
    {
        let text = fs::read_to_string(&path).unwrap();
        for section in sections_cited(&text).filter(|_| !path.ends_with("bench/src/tidy.rs")) {
            assert!(
                headings.contains(section),
                "{} cites §{section}, which docs/design/protocol.md lacks",
                path.display()
            );
        }
    }
}

/// The documents link to code and to each other instead of repeating content, so a dead link loses
/// information.
#[test]
fn links_lead_to_files_and_headings() {
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    };
    for page in sources().into_iter().filter(|path| path.extension().is_some_and(|end| end == "md"))
    {
        let text = fs::read_to_string(&page).unwrap();
        let prose: String = text.split("```").step_by(2).collect();
        let links = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, wanted) = link.split_once('#').unwrap_or((link, ""));
            let target =
                if file.is_empty() { page.clone() } else { page.parent().unwrap().join(file) };
            let has_heading = |text: String| {
                text.lines().any(|line| line.starts_with('#') && anchor(line) == wanted)
            };
            let found = if wanted.is_empty() {
                target.exists()
            } else {
                fs::read_to_string(target).is_ok_and(has_heading)
            };
            assert!(found, "{} links to {link}, which does not exist", page.display());
        }
        for path in
            paths_named(&text).iter().filter(|_| page.starts_with(root().join("docs/decisions")))
        {
            assert!(
                root().join(path).exists(),
                "{} names {path}, which does not exist",
                page.display()
            );
        }
    }
}

#[test]
fn the_documents_name_what_exists() {
    for document in [
        "README.md",
        "docs/design/architecture.md",
        "docs/design/state-machine.md",
        "docs/design/how-to-add.md",
        "docs/design/style.md",
    ] {
        let text = fs::read_to_string(root().join(document)).unwrap();
        for path in paths_named(&text) {
            assert!(root().join(&path).exists(), "{document} names {path}, which does not exist");
        }
    }
    let named =
        paths_named(&fs::read_to_string(root().join("docs/design/architecture.md")).unwrap());
    assert!(named.len() >= 20, "the architecture names only {} files", named.len());
}
