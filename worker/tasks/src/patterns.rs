//! The shell patterns that name a task's output files.

use std::collections::BTreeSet;

/// Whether an output name or pattern matches a path.
pub fn matches_pattern(name: &str, path: &str) -> bool {
    match_components(name, path, true)
}

/// Whether a pattern matches a path, or could match something below it.
pub fn may_lead_to_match(name: &str, path: &str) -> bool {
    match_components(name, path, false)
}

/// Matches a path against a pattern. If `whole` is false, a path that could still lead to a match
/// is accepted too. `**` matches any number of non-hidden directories, including none.
fn match_components(name: &str, path: &str, whole: bool) -> bool {
    let patterns: Vec<&str> = name.split('/').collect();
    // The possible numbers of pattern components consumed by the path components so far.
    let mut used = BTreeSet::from([0]);
    let skip_globstars = |used: &BTreeSet<usize>| -> BTreeSet<usize> {
        let is_globstar = |at: &usize| patterns[*at] == "**" && at + 1 < patterns.len();
        used.iter()
            .flat_map(|&at| at..=(at..patterns.len()).find(|at| !is_globstar(at)).unwrap_or(at))
            .collect()
    };
    for part in path.split('/') {
        let fitting =
            skip_globstars(&used).into_iter().filter(|at| component_matches(patterns[*at], part));
        used = fitting
            .map(|at| if patterns[at] == "**" && at + 1 < patterns.len() { at } else { at + 1 })
            .collect();
        if used.contains(&patterns.len()) {
            return true;
        }
    }
    !whole && !used.is_empty()
}

/// Matches one path component. As in a shell, `*` matches any characters, `?` matches one, and
/// neither matches a leading dot.
fn component_matches(pattern: &str, part: &str) -> bool {
    if part.starts_with('.') && pattern.starts_with(['*', '?']) {
        return false;
    }
    let (pattern, part): (Vec<char>, Vec<char>) =
        (pattern.chars().collect(), part.chars().collect());
    // `star` holds the position of the last `*` and the input position to backtrack to.
    let (mut at, mut here, mut star) = (0, 0, None);
    while here < part.len() {
        match (pattern.get(at), star) {
            (Some('*'), _) => {
                star = Some((at, here));
                at += 1;
            }
            (Some(one), _) if *one == '?' || part.get(here) == Some(one) => {
                (at, here) = (at + 1, here + 1)
            }
            (_, Some((of, tried))) => {
                star = Some((of, tried + 1));
                (at, here) = (of + 1, tried + 1);
            }
            (_, None) => return false,
        }
    }
    pattern.iter().skip(at).all(|left| *left == '*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_those_of_shells() {
        for (name, path) in [
            ("a", "a"),
            ("a", "a/b/c"),
            ("*.png", "x.png"),
            ("a/*", "a/b"),
            ("a/?-*", "a/1-2/3"),
            ("*a*b", "xaab"),
            ("*", "a"),
            ("**/*.png", "c.png"),
            ("a/**/**/c", "a/b/b/c/d"),
            ("a/**", "a/b/c"),
        ] {
            assert!(matches_pattern(name, path), "{name} {path}");
        }
        for (name, path) in [
            ("a", "ab"),
            ("a/b", "a"),
            ("*.png", "a/x.png"),
            ("*", ".cache"),
            ("?", "ab"),
            ("*a*b", "xaabc"),
            ("a*", "b"),
            ("**/*.png", ".cache/c.png"),
            ("a/**/c", "a/b/d"),
        ] {
            assert!(!matches_pattern(name, path), "{name} {path}");
        }
    }
}
