//! The parts of a data file that are not trained on as they were written. The summary of a training names all of them.

use crate::fault::{ExamplePosition, quoted};
use std::fmt;

/// The most places and names that are listed. Further ones are only counted or indicated.
const PLACES_MAX: usize = 5;
const NAMES_MAX: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DataReport {
    /// Fields that have a value in some example, but are not used.
    pub unread: Names,
    /// Fields whose lists or objects are trained on as JSON text.
    pub as_json: Names,
    /// Examples with nothing to learn, by reason.
    pub left_out: Vec<(&'static str, Tally)>,
    /// Chats that lose the messages after their last answer.
    pub shortened: Tally,
    /// Chats in which a message has no content.
    pub with_empty_message: Tally,
}

/// Distinct names in the order of their first occurrence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    names: Vec<String>,
    has_more: bool,
}

/// A number of examples, with the places of the first few.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    count: usize,
    first: Vec<ExamplePosition>,
}

impl DataReport {
    pub(crate) fn leave_out(&mut self, reason: &'static str, place: ExamplePosition) {
        match self.left_out.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, tally)) => tally.add(place),
            None => self.left_out.push((reason, Tally { count: 1, first: vec![place] })),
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
    pub(crate) fn add(&mut self, place: ExamplePosition) {
        self.count += 1;
        if self.first.len() < PLACES_MAX {
            self.first.push(place);
        }
    }

    #[must_use]
    pub const fn count(&self) -> usize {
        self.count
    }
}

impl fmt::Display for Tally {
    /// Writes the places.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let places: Vec<String> = self.first.iter().map(ExamplePosition::to_string).collect();
        write!(f, "{}{}", places.join(", "), if self.count > self.first.len() { ", …" } else { "" })
    }
}
