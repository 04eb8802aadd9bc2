//! The file names of a split model, which are `NAME-00001-of-00003.gguf` and so on.

/// Returns the part of a name before its numbers, and the number of parts.
fn parse(file: &str) -> Option<(&str, u32)> {
    let (rest, count) = file.strip_suffix(".gguf")?.rsplit_once("-of-")?;
    let (name, number) = rest.rsplit_once('-')?;
    let read = |digits: &str| {
        digits
            .parse::<u32>()
            .ok()
            .filter(|_| digits.len() == 5 && digits.bytes().all(|of| of.is_ascii_digit()))
    };
    let count = read(count)?;
    (1..=count).contains(&read(number)?).then_some((name, count))
}

/// Returns the names of all files of the model to which this file belongs, in order.
#[must_use]
pub fn part_names(file: &str) -> Vec<String> {
    match parse(file) {
        Some((name, count)) => {
            (1..=count).map(|number| format!("{name}-{number:05}-of-{count:05}.gguf")).collect()
        }
        None => vec![file.to_owned()],
    }
}

/// Returns a file's name without its extension and the number of its part.
#[must_use]
pub fn model_name(file: &str) -> &str {
    parse(file).map(|(name, _)| name).or_else(|| file.strip_suffix(".gguf")).unwrap_or(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_part_names_all_of_them() {
        let all = ["a-of-b-00001-of-00002.gguf", "a-of-b-00002-of-00002.gguf"];
        assert_eq!(
            (part_names(all[1]), model_name(all[1])),
            (all.map(String::from).into(), "a-of-b")
        );
        for whole in ["a.gguf", "a-1-of-2.gguf", "a-00003-of-00002.gguf", "a-00000-of-00000.gguf"] {
            assert_eq!(part_names(whole), [whole]);
        }
    }
}
