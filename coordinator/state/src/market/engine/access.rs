//! An inverted index from offer attributes to the queries that may accept them. Each query is
//! indexed by its most selective required clause.

use super::entries::Slot;
use crate::market::query::{
    attributes::{Attributes, NumberAttribute, TextAttribute},
    condition::{Condition, Numeric, Operator, Values},
    number::Number,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The index key of a query: a condition that an offer must satisfy before the query is evaluated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Access {
    /// No clause of the query can be indexed, so it is evaluated for every offer.
    Always,
    Numbers(NumberAttribute, Vec<Number>),
    Texts(TextAttribute, Vec<Arc<str>>),
    /// The attribute must be at least this value.
    From(NumberAttribute, Number),
    /// The attribute must be at most this value.
    To(NumberAttribute, Number),
}

impl Access {
    /// Returns the possible index keys of a condition, each with the clause from which it comes.
    pub(super) fn candidate_keys(
        condition: &Condition,
    ) -> impl Iterator<Item = (Access, &Condition)> {
        condition.clauses().iter().filter_map(|clause| Some((Access::of(clause)?, clause)))
    }

    fn of(clause: &Condition) -> Option<Self> {
        match clause {
            Condition::In { values, equal: true } => Some(match values {
                Values::Numbers(attribute, numbers) => Access::Numbers(*attribute, numbers.clone()),
                Values::Texts(attribute, texts) => Access::Texts(*attribute, texts.clone()),
            }),
            Condition::Compare(compare) => {
                let (Numeric::Attribute(attribute), Numeric::Literal(number)) =
                    (&compare.left, &compare.right)
                else {
                    return None;
                };
                match compare.operator {
                    Operator::Greater | Operator::AtLeast => {
                        Some(Access::From(*attribute, *number))
                    }
                    Operator::Less | Operator::AtMost => Some(Access::To(*attribute, *number)),
                    Operator::Equal | Operator::Unequal => None,
                }
            }
            Condition::In { equal: false, .. }
            | Condition::Const(_)
            | Condition::Defined(_)
            | Condition::Provenance { .. }
            | Condition::Not(_)
            | Condition::And(_)
            | Condition::Or(_) => None,
        }
    }
}

/// The inverted index that finds the queries that may accept an offer, given the offer's
/// attributes.
#[derive(Debug, Default)]
pub(super) struct AccessIndex {
    always: BTreeSet<Slot>,
    numbers: BTreeSet<(NumberAttribute, Number, Slot)>,
    texts: BTreeMap<(TextAttribute, Arc<str>), BTreeSet<Slot>>,
    from: BTreeSet<(NumberAttribute, Number, Slot)>,
    to: BTreeSet<(NumberAttribute, Number, Slot)>,
}

impl AccessIndex {
    pub(super) fn insert(&mut self, access: &Access, query: Slot) {
        match access {
            Access::Always => {
                self.always.insert(query);
            }
            Access::Numbers(attribute, numbers) => {
                self.numbers.extend(numbers.iter().map(|number| (*attribute, *number, query)));
            }
            Access::Texts(attribute, texts) => {
                for text in texts {
                    self.texts.entry((*attribute, Arc::clone(text))).or_default().insert(query);
                }
            }
            Access::From(attribute, number) => {
                self.from.insert((*attribute, *number, query));
            }
            Access::To(attribute, number) => {
                self.to.insert((*attribute, *number, query));
            }
        }
    }

    pub(super) fn remove(&mut self, access: &Access, query: Slot) {
        match access {
            Access::Always => {
                self.always.remove(&query);
            }
            Access::Numbers(attribute, numbers) => {
                for number in numbers {
                    self.numbers.remove(&(*attribute, *number, query));
                }
            }
            Access::Texts(attribute, texts) => {
                for text in texts {
                    let key = (*attribute, Arc::clone(text));
                    if let Some(queries) = self.texts.get_mut(&key) {
                        queries.remove(&query);
                        if queries.is_empty() {
                            self.texts.remove(&key);
                        }
                    }
                }
            }
            Access::From(attribute, number) => {
                self.from.remove(&(*attribute, *number, query));
            }
            Access::To(attribute, number) => {
                self.to.remove(&(*attribute, *number, query));
            }
        }
    }

    /// Appends the queries that may accept an offer: every query that does, exactly once, and some
    /// false positives.
    pub(super) fn candidates(&self, attributes: &Attributes, found: &mut Vec<Slot>) {
        found.extend(&self.always);
        for attribute in NumberAttribute::ALL {
            let Some(value) = attributes.number(*attribute) else { continue };
            let (first, last) = ((*attribute, value, Slot::MIN), (*attribute, value, Slot::MAX));
            found.extend(self.numbers.range(first..=last).map(|(_, _, query)| *query));
            let lowest = (*attribute, Number::parts(i128::MIN), Slot::MIN);
            found.extend(self.from.range(lowest..=last).map(|(_, _, query)| *query));
            let highest = (*attribute, Number::parts(i128::MAX), Slot::MAX);
            found.extend(self.to.range(first..=highest).map(|(_, _, query)| *query));
        }
        for attribute in TextAttribute::ALL {
            let Some(value) = attributes.text(*attribute) else { continue };
            if let Some(queries) = self.texts.get(&(*attribute, Arc::clone(value))) {
                found.extend(queries);
            }
        }
    }
}
