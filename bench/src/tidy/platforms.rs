//! Keeps the knowledge of operating systems in the platform layer (`docs/decisions/0085-platforms.md`).

use super::{root, sources};
use std::fs;

const SYSTEMS: [&str; 4] = ["unix", "windows", "target_os", "target_family"];
/// The items that a condition may guard, because they bring in a whole module.
const MODULE_ITEMS: [&str; 2] = ["mod ", "use "];

/// Returns the numbers of the lines that make anything but a whole module depend on the system.
fn conditions_within_modules(source: &str) -> Vec<usize> {
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines: Vec<&str> = code.lines().collect();
    let names_system = |line: &str| {
        let mut words = line.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        line.contains("cfg") && words.any(|word| SYSTEMS.contains(&word))
    };
    let guards_module = |at: usize| {
        let is_attribute = |line: &&&str| line.starts_with(['#', ' ', ')', '/']);
        let item = lines[at..].iter().find(|line| !is_attribute(line)).unwrap_or(&"");
        let item =
            if item.starts_with("pub") { item.split_once(' ').unwrap_or_default().1 } else { item };
        lines[at].starts_with("#![cfg")
            || lines[at].starts_with("#[cfg") && MODULE_ITEMS.iter().any(|of| item.starts_with(of))
    };
    let is_condition =
        |at: &usize| !lines[*at].trim_start().starts_with("//") && names_system(lines[*at]);
    (0..lines.len())
        .filter(is_condition)
        .filter(|at| !guards_module(*at))
        .map(|at| at + 1)
        .collect()
}

#[test]
fn only_whole_modules_depend_on_the_operating_system() {
    let mut found = Vec::new();
    for path in sources() {
        let name = path.strip_prefix(root()).unwrap().to_string_lossy().into_owned();
        let is_exempt = name.starts_with("proto/platform/") || name.contains("tests");
        if name.ends_with(".rs") && !is_exempt && name != "bench/src/tidy/platforms.rs" {
            let lines = conditions_within_modules(&fs::read_to_string(&path).unwrap());
            found.extend(lines.iter().map(|line| format!("{name}:{line}")));
        }
    }
    assert!(found.is_empty(), "move these conditions into proto/platform: {found:#?}");
}

#[test]
fn conditions_on_functions_and_expressions_are_found() {
    let source = "#[cfg(unix)]\npub(crate) mod a;\n#[cfg(windows)]\nfn b() {\n    cfg!(target_os = \"linux\");\n}\n\
                  #[cfg(feature = \"cuda\")]\nfn c() {}\n";
    assert_eq!(conditions_within_modules(source), [3, 5]);
}
