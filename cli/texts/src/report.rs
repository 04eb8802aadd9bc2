//! Records the parts of a data file that are not trained on as written. The summary of a training
//! job lists all of them.

use crate::error::{ExamplePosition, quoted};
use std::fmt;

/// The maximum number of positions listed per tally. Further positions are only counted, and names
/// beyond `NAMES_MAX` are only indicated.
const POSITIONS_MAX: usize = 5;
const NAMES_MAX: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DataReport {
    /// Fields that have a value in some example, but are not used.
    pub unread: Names,
    /// Fields whose lists or objects are trained on as JSON text.
    pub as_json: Names,
    /// The examples that were skipped because they have nothing to train on, by reason.
    pub left_out: Vec<(&'static str, Tally)>,
    /// The chats whose messages after the last answer were dropped.
    pub shortened: Tally,
    /// Chats in which a message has no content.
    pub with_empty_message: Tally,
}

/// A list of distinct names for the data report, in the order of their first occurrence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    names: Vec<String>,
    has_more: bool,
}

/// A count of training examples, with the positions of the first few in the data file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    count: usize,
    first: Vec<ExamplePosition>,
}

impl DataReport {
    pub(crate) fn leave_out(&mut self, reason: &'static str, position: ExamplePosition) {
        match self.left_out.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, tally)) => tally.add(position),
            None => self.left_out.push((reason, Tally { count: 1, first: vec![position] })),
        }
    }
}

impl Names {
    pub fn add(&mut self, name: &str) {
        let name = quoted(name);
        if self.names.contains(&name) {
            return;
        }
        if self.names.len() < NAMES_MAX {
            self.names.push(name);
        } else {
            self.has_more = true;
        }
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.names.is_empty()
    }
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.names.join(", "), if self.has_more { ", and more" } else { "" })
    }
}

impl Tally {
    pub(crate) fn add(&mut self, position: ExamplePosition) {
        self.count += 1;
        if self.first.len() < POSITIONS_MAX {
            self.first.push(position);
        }
    }

    #[must_use]
    pub const fn count(&self) -> usize {
        self.count
    }
}

impl fmt::Display for Tally {
    /// Writes the recorded positions of the examples in the data file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let positions: Vec<String> = self.first.iter().map(ExamplePosition::to_string).collect();
        write!(
            f,
            "{}{}",
            positions.join(", "),
            if self.count > self.first.len() { ", …" } else { "" }
        )
    }
}
