//! Analyses the imports between source files. It finds cycles, in which no file can be read without
//! the others, and indirect imports, which hide the file that defines a name. The analysis follows
//! `use` declarations and paths through re-exports, but does not see method calls.

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// The segments of a module path or item path.
type Names = Vec<String>;

/// The maximum length of a chain of re-exports that is followed.
const HOPS_MAX: usize = 12;

#[derive(Default)]
struct Module {
    file: PathBuf,
    /// The names that the module imports, with their paths.
    imports: BTreeMap<String, Names>,
    /// The qualified paths that appear in the module's code.
    named: Vec<Names>,
    children: Vec<String>,
}

/// For each source file of a package, the files from which it imports names.
type ImportGraph = BTreeMap<PathBuf, BTreeSet<PathBuf>>;

fn is(token: Option<&TokenTree>, text: &str) -> bool {
    token.is_some_and(|token| !matches!(token, TokenTree::Group(_)) && token.to_string() == text)
}

/// Parses the path that starts at `at`, and returns its segments and the position after it.
fn path(tokens: &[TokenTree], mut at: usize) -> (Names, usize) {
    let mut names = Names::new();
    while let Some(TokenTree::Ident(name)) = tokens.get(at) {
        names.push(name.to_string());
        at += 1;
        let more = is(tokens.get(at), ":") && is(tokens.get(at + 1), ":");
        if !more || !matches!(tokens.get(at + 2), Some(TokenTree::Ident(_))) {
            break;
        }
        at += 2;
    }
    (names, at)
}

impl Module {
    fn read(&mut self, stream: TokenStream) {
        let tokens: Vec<TokenTree> = stream.into_iter().collect();
        let mut at = 0;
        while let Some(token) = tokens.get(at) {
            match token {
                // Skip a test-only item, which ends with its body or a semicolon.
                TokenTree::Punct(_)
                    if is(Some(token), "#") && tokens.get(at + 1).is_some_and(is_for_tests) =>
                {
                    let ends = |token: &TokenTree| {
                        matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
                            || is(Some(token), ";")
                    };
                    at += 2 + tokens[at + 2..].iter().position(ends).unwrap_or(tokens.len());
                }
                TokenTree::Ident(word) if word == "mod" && is(tokens.get(at + 2), ";") => {
                    self.children.push(tokens[at + 1].to_string());
                    at += 2;
                }
                TokenTree::Ident(word) if word == "use" && !is(tokens.get(at + 1), "<") => {
                    let end = tokens[at..]
                        .iter()
                        .position(|token| is(Some(token), ";"))
                        .map_or(tokens.len(), |length| at + length);
                    self.import(&[], &tokens[at + 1..end]);
                    at = end;
                }
                TokenTree::Ident(_) => {
                    let (names, behind) = path(&tokens, at);
                    if names.len() > 1 {
                        self.named.push(names);
                    }
                    at = behind.saturating_sub(1).max(at);
                }
                // `pub(in …)` only restricts visibility and imports nothing.
                TokenTree::Group(_) if at > 0 && is(tokens.get(at - 1), "pub") => {}
                TokenTree::Group(group) => self.read(group.stream()),
                TokenTree::Punct(_) | TokenTree::Literal(_) => {}
            }
            at += 1;
        }
    }

    /// Replaces the first segment of a path by the path from which this module imports it. Returns
    /// `None` if that segment is not an import.
    fn expand(&self, path: &[String]) -> Option<Names> {
        let (first, rest) = path.split_first()?;
        Some(self.imports.get(first)?.iter().chain(rest).cloned().collect())
    }

    /// Records the names that a `use` tree imports.
    fn import(&mut self, before: &[String], tree: &[TokenTree]) {
        let (names, at) = path(tree, 0);
        let all: Names = before.iter().cloned().chain(names).collect();
        match tree.iter().rfind(|token| !is(Some(token), ",")) {
            Some(TokenTree::Group(group)) => {
                let inner: Vec<TokenTree> = group.stream().into_iter().collect();
                inner
                    .split(|token| is(Some(token), ","))
                    .filter(|tree| !tree.is_empty())
                    .for_each(|tree| self.import(&all, tree));
            }
            Some(TokenTree::Ident(name)) => {
                let whole = if all.last().is_some_and(|name| name == "self") {
                    &all[..all.len() - 1]
                } else {
                    &all
                };
                let known = if is(tree.get(at), "as") {
                    Some(name.to_string())
                } else {
                    whole.last().cloned()
                };
                self.imports.insert(known.unwrap_or_default(), whole.to_vec());
            }
            _ => {}
        }
    }
}

fn is_for_tests(attribute: &TokenTree) -> bool {
    matches!(attribute, TokenTree::Group(group) if group.stream().to_string().replace(' ', "") == "cfg(test)")
}

/// Returns the paths of two or more segments that each file of a package names or imports, apart from
/// its tests.
pub(super) fn paths_by_file(sources: &Path) -> BTreeMap<PathBuf, Vec<Names>> {
    let mut paths: BTreeMap<PathBuf, Vec<Names>> = BTreeMap::new();
    for module in Package::read(sources).0.into_values() {
        let named = module.named.into_iter().chain(module.imports.into_values());
        paths.entry(module.file).or_default().extend(named);
    }
    paths
}

/// The modules of a package, by module path.
struct Package(BTreeMap<Names, Module>);

impl Package {
    fn read(sources: &Path) -> Self {
        let mut package = Self(BTreeMap::new());
        let root = ["lib.rs", "main.rs"]
            .map(|name| sources.join(name))
            .into_iter()
            .find(|path| path.exists());
        package.add(
            Vec::new(),
            &root.unwrap_or_else(|| panic!("{} is no package", sources.display())),
            sources,
        );
        package
    }

    /// Adds a module and its submodules, whose files are in `directory`.
    fn add(&mut self, at: Names, file: &Path, directory: &Path) {
        let mut module = Module { file: file.to_owned(), ..Module::default() };
        module.read(fs::read_to_string(file).unwrap().parse().unwrap());
        for child in &module.children {
            let path = directory.join(format!("{child}.rs"));
            // A module's file may be elsewhere because of a `#[path]` attribute.
            if path.exists() {
                let at = at.iter().chain([child]).cloned().collect();
                self.add(at, &path, &directory.join(child));
            }
        }
        self.0.insert(at, module);
    }

    /// Splits a path that is written in a module into the module that it leads to and the remaining
    /// segments, without following imports. Returns `None` for a path into another package.
    fn locate<'a>(&self, module: &Names, path: &'a [String]) -> Option<(Names, &'a [String])> {
        let (mut at, mut rest) = (module.clone(), path);
        match path.first().map(String::as_str) {
            Some("crate") => (at, rest) = (Vec::new(), &path[1..]),
            Some("self") => rest = &path[1..],
            Some("super") => {}
            first => {
                let first = first?.to_owned();
                let child = at.iter().cloned().chain([first.clone()]).collect::<Names>();
                if !self.0.contains_key(&child) && !self.0.get(&at)?.imports.contains_key(&first) {
                    return None;
                }
            }
        }
        while rest.first().is_some_and(|name| name == "super") {
            at.pop();
            rest = &rest[1..];
        }
        while let Some(name) = rest.first() {
            let child = at.iter().cloned().chain([name.clone()]).collect::<Names>();
            if !self.0.contains_key(&child) {
                break;
            }
            (at, rest) = (child, &rest[1..]);
        }
        Some((at, rest))
    }

    /// Returns the file that defines the item a path refers to in a module, or `None` if the item
    /// is outside the package.
    fn defines(&self, module: &Names, path: &Names, hops: usize) -> Option<&Path> {
        let (at, rest) = self.locate(module, path)?;
        let found = self.0.get(&at)?;
        match found.expand(rest).filter(|expanded| expanded != path && hops < HOPS_MAX) {
            Some(expanded) => self.defines(&at, &expanded, hops + 1),
            None => Some(&found.file),
        }
    }

    /// Returns the file that a path leads to as it is written. Only the imports of the module that
    /// contains the path are followed.
    fn written(&self, module: &Names, path: &Names) -> Option<&Path> {
        let expanded = self.0.get(module)?.expand(path);
        let (at, _) = self.locate(module, expanded.as_ref().unwrap_or(path))?;
        Some(&self.0.get(&at)?.file)
    }

    fn graph(&self) -> ImportGraph {
        let mut graph = ImportGraph::new();
        for (at, module) in &self.0 {
            let all = module.imports.values().chain(&module.named);
            let found = all
                .filter_map(|path| self.defines(at, path, 0))
                .filter(|file| *file != module.file);
            graph.insert(module.file.clone(), found.map(Path::to_owned).collect());
        }
        graph
    }
}

fn reached<'a>(graph: &'a ImportGraph, from: &'a Path) -> BTreeSet<&'a Path> {
    let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(file) = next.pop() {
        let more = graph.get(file).into_iter().flatten().map(PathBuf::as_path);
        next.extend(more.filter(|file| seen.insert(*file)));
    }
    seen
}

/// Returns the files of the largest import cycle in a package, or an empty list if there is none.
pub(super) fn largest(sources: &Path) -> Vec<PathBuf> {
    let graph = Package::read(sources).graph();
    let reached: BTreeMap<&Path, BTreeSet<&Path>> =
        graph.keys().map(|file| (file.as_path(), reached(&graph, file))).collect();
    let cycle = |file: &Path| -> Vec<PathBuf> {
        let back = reached[file].iter().filter(|other| reached[*other].contains(file));
        back.map(|other| (*other).to_owned()).collect()
    };
    reached.keys().map(|file| cycle(file)).max_by_key(Vec::len).unwrap_or_default()
}

/// Describes each path in a package that reaches an item through another file's import or re-export
/// instead of naming the file that defines the item.
pub(super) fn indirect_imports(sources: &Path) -> Vec<String> {
    let package = Package::read(sources);
    let mut found = Vec::new();
    for (at, module) in &package.0 {
        for path in module.imports.values().chain(&module.named) {
            if let Some(defining) = package.defines(at, path, 0)
                && package.written(at, path).is_some_and(|written| written != defining)
            {
                let (file, path, defining) =
                    (module.file.display(), path.join("::"), defining.display());
                found.push(format!("{file} uses {path}, which is defined in {defining}"));
            }
        }
    }
    found
}
