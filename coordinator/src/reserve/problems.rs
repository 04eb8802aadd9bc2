//! The failures of the loops, which last for many attempts and must not fill the log.

use std::fmt::Display;

/// Logs a lasting problem when it begins, changes or ends, instead of at every attempt.
#[derive(Debug)]
pub(super) struct ProblemLog {
    /// The operation that may fail, as a verb phrase.
    action: &'static str,
    kind: Option<String>,
}

/// A failed attempt. Failures of the same `kind` count as one problem, although their messages may differ.
#[derive(Debug)]
pub(super) struct Problem {
    kind: String,
    message: String,
}

impl ProblemLog {
    pub(super) const fn new(action: &'static str) -> Self {
        Self { action, kind: None }
    }

    /// Records the result of an attempt, and returns whether that has written to the log.
    pub(super) fn record(&mut self, problem: Option<&Problem>) -> bool {
        let kind = problem.map(|problem| &problem.kind);
        if kind == self.kind.as_ref() {
            return false;
        }
        match problem {
            Some(Problem { message, .. }) => {
                tracing::warn!(reason = %message, "this coordinator cannot {}", self.action);
            }
            None => tracing::info!("this coordinator can {} again", self.action),
        }
        self.kind = kind.cloned();
        true
    }
}

impl Problem {
    pub(super) fn new(kind: impl Display, message: impl Display) -> Self {
        Self { kind: kind.to_string(), message: message.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_logged_once_for_each_change() {
        let mut log = ProblemLog::new("read the chain");
        let attempts = [
            None,
            Some(Problem::new("behind", "at block 1")),
            Some(Problem::new("behind", "at block 2")),
            Some(Problem::new("unreachable", "refused")),
            None,
            None,
        ];
        let logged = attempts.map(|problem| log.record(problem.as_ref()));
        assert_eq!(logged, [false, true, false, true, true, false]);
    }
}
