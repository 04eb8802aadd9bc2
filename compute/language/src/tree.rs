//! A prompt with several answers, which share the prompt's rows in the forward and backward passes.
//!
//! The rows of a tree are a *prefix*, which is the prompt without its last token, and one *branch* for
//! each answer. A branch starts with the prompt's last token, so each of its rows predicts one token of
//! the answer, and attends to the prefix and to the branch itself.

/// A prompt of at least one token, and answers of at least one token each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenTree<'a> {
    pub prompt: &'a [u32],
    pub answers: Vec<&'a [u32]>,
}

impl TokenTree<'_> {
    /// Returns the number of rows in the prefix.
    #[must_use]
    pub const fn prefix(&self) -> usize {
        self.prompt.len() - 1
    }

    /// Returns the number of rows in each branch.
    #[must_use]
    pub fn branches(&self) -> Vec<usize> {
        self.answers.iter().map(|answer| answer.len()).collect()
    }

    #[must_use]
    pub fn rows(&self) -> usize {
        self.prefix() + self.targets().count()
    }

    /// Returns the input token of each row.
    #[must_use]
    pub fn ids(&self) -> Vec<u32> {
        let (prefix, last) = self.prompt.split_at(self.prefix());
        let branches = self.answers.iter().flat_map(|answer| [last, &answer[..answer.len() - 1]]);
        [prefix].into_iter().chain(branches).flatten().copied().collect()
    }

    /// Yields the token that each row after the prefix predicts.
    pub fn targets(&self) -> impl Iterator<Item = u32> {
        self.answers.iter().copied().flatten().copied()
    }

    /// Repeats each answer's value for each of its tokens.
    #[must_use]
    pub fn per_token(&self, values: &[f32]) -> Vec<f32> {
        let repeated = |(answer, value): (&&[u32], &f32)| std::iter::repeat_n(*value, answer.len());
        self.answers.iter().zip(values).flat_map(repeated).collect()
    }
}

/// Returns the position of each of `rows`, of which the last ones form branches of these lengths.
/// Without branches, the rows are an ordinary sequence.
#[must_use]
pub fn positions(rows: usize, branches: &[usize]) -> Vec<usize> {
    let prefix = rows - branches.iter().sum::<usize>();
    (0..prefix).chain(branches.iter().flat_map(|length| prefix..prefix + length)).collect()
}
