//! Evaluates a condition for one offer in Kleene's three-valued logic.

use super::{
    attributes::{Attribute, Attributes, NumberAttribute, Provenance, TextAttribute},
    condition::{Comparison, Condition, Numeric, Operator, Values},
    number::Number,
};
use std::borrow::Cow;

/// A source of attribute values for query evaluation: either precomputed values, or rows that are
/// read on demand.
pub trait AttributeSource {
    /// Returns the value of a numeric attribute, if it is defined.
    fn number(&self, attribute: NumberAttribute) -> Option<Number>;
    /// Returns the value of a text attribute, if it is defined.
    fn text(&self, attribute: TextAttribute) -> Option<Cow<'_, str>>;
    /// Returns the source of an attribute's value, or `None` if the attribute is undefined.
    fn provenance(&self, attribute: Attribute) -> Option<Provenance>;
}

impl AttributeSource for Attributes {
    fn number(&self, attribute: NumberAttribute) -> Option<Number> {
        self.number(attribute)
    }

    fn text(&self, attribute: TextAttribute) -> Option<Cow<'_, str>> {
        self.text(attribute).map(|text| Cow::Borrowed(&**text))
    }

    fn provenance(&self, attribute: Attribute) -> Option<Provenance> {
        self.provenance(attribute)
    }
}

impl<D: AttributeSource> AttributeSource for Box<D> {
    fn number(&self, attribute: NumberAttribute) -> Option<Number> {
        (**self).number(attribute)
    }

    fn text(&self, attribute: TextAttribute) -> Option<Cow<'_, str>> {
        (**self).text(attribute)
    }

    fn provenance(&self, attribute: Attribute) -> Option<Provenance> {
        (**self).provenance(attribute)
    }
}

/// A truth value of three-valued logic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Truth {
    /// The condition holds.
    True,
    /// The condition does not hold.
    False,
    /// The condition depends on an attribute that has no value.
    Undefined,
}

impl Truth {
    const fn of(value: bool) -> Self {
        if value { Truth::True } else { Truth::False }
    }

    const fn opposite(self) -> Self {
        match self {
            Truth::True => Truth::False,
            Truth::False => Truth::True,
            Truth::Undefined => Truth::Undefined,
        }
    }
}

impl Condition {
    /// Evaluates the condition for the given attributes.
    pub fn truth<D: AttributeSource>(&self, source: &D) -> Truth {
        match self {
            Condition::Const(value) => Truth::of(*value),
            Condition::Compare(compare) => compare.truth(source),
            Condition::In { values, equal } => values
                .contain(source)
                .map_or(Truth::Undefined, |contained| Truth::of(contained == *equal)),
            Condition::Defined(attribute) => Truth::of(source.provenance(*attribute).is_some()),
            Condition::Provenance { of: attribute, is, equal } => source
                .provenance(*attribute)
                .map_or(Truth::Undefined, |from| Truth::of((from == *is) == *equal)),
            Condition::Not(inner) => inner.truth(source).opposite(),
            Condition::And(all) => evaluate_connective(all, source, Truth::False),
            Condition::Or(all) => evaluate_connective(all, source, Truth::True),
        }
    }
}

/// Evaluates `&&` or `||`. One clause with the `short_circuit` value decides the result; otherwise
/// any undefined clause makes the result undefined.
fn evaluate_connective<D: AttributeSource>(
    all: &[Condition],
    source: &D,
    short_circuit: Truth,
) -> Truth {
    let mut truth = short_circuit.opposite();
    for clause in all {
        match clause.truth(source) {
            found if found == short_circuit => return short_circuit,
            Truth::Undefined => truth = Truth::Undefined,
            Truth::True | Truth::False => {}
        }
    }
    truth
}

impl Comparison {
    fn truth<D: AttributeSource>(&self, source: &D) -> Truth {
        match (self.left.value(source), self.right.value(source)) {
            (Some(left), Some(right)) => Truth::of(self.operator.holds(left, right)),
            (None, _) | (_, None) => Truth::Undefined,
        }
    }
}

impl Operator {
    /// Whether `left operator right` is true.
    pub fn holds(self, left: Number, right: Number) -> bool {
        match self {
            Operator::Less => left < right,
            Operator::AtMost => left <= right,
            Operator::Greater => left > right,
            Operator::AtLeast => left >= right,
            Operator::Equal => left == right,
            Operator::Unequal => left != right,
        }
    }
}

impl Values {
    /// Whether the attribute's value is in the list, or `None` if the attribute is undefined.
    fn contain<D: AttributeSource>(&self, source: &D) -> Option<bool> {
        match self {
            Values::Numbers(attribute, numbers) => {
                source.number(*attribute).map(|value| numbers.contains(&value))
            }
            Values::Texts(attribute, texts) => {
                source.text(*attribute).map(|value| texts.iter().any(|text| **text == *value))
            }
        }
    }
}

impl Numeric {
    /// Evaluates the expression for the given attributes. Returns `None` if the value is undefined.
    pub fn value<D: AttributeSource>(&self, source: &D) -> Option<Number> {
        match self {
            Numeric::Literal(number) => Some(*number),
            Numeric::Attribute(attribute) => source.number(*attribute),
            Numeric::Negated(inner) => inner.value(source)?.negated(),
            Numeric::Sum(sides) => sides.0.value(source)?.plus(sides.1.value(source)?),
            Numeric::Difference(sides) => sides.0.value(source)?.minus(sides.1.value(source)?),
            Numeric::Product(sides) => sides.0.value(source)?.times(sides.1.value(source)?),
            Numeric::Quotient(sides) => sides.0.value(source)?.over(sides.1.value(source)?),
        }
    }
}
