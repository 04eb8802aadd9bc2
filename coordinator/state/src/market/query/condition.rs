//! The typed syntax tree of a query, and its canonical text.

use super::{
    attributes::{Attribute, NumberAttribute, Provenance, TextAttribute},
    number::Number,
};
use std::{fmt, sync::Arc};

/// A condition that evaluates to true, false or undefined for an offer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// The constant `true` or `false`.
    Const(bool),
    /// A comparison of two numeric expressions.
    Compare(Box<Comparison>),
    /// A test that an attribute equals one of the values (there is at least one), or none of them
    /// if `equal` is false.
    In {
        /// The attribute and the values to compare it with.
        values: Values,
        /// Whether the attribute must be among the values, rather than absent from them.
        equal: bool,
    },
    /// A test that an attribute has a value.
    Defined(Attribute),
    /// A test of the source of an attribute's value.
    Provenance {
        /// The attribute whose source is tested.
        of: Attribute,
        /// The source, such as measured or claimed, that the attribute's actual source is compared
        /// with.
        is: Provenance,
        /// Whether the source must equal `is`, rather than differ from it.
        equal: bool,
    },
    /// The negation of a condition.
    Not(Box<Condition>),
    /// The conjunction of at least two conditions.
    And(Vec<Condition>),
    /// The disjunction of at least two conditions.
    Or(Vec<Condition>),
}

/// A sorted, deduplicated list of values for one attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Values {
    /// Values of a numeric attribute.
    Numbers(NumberAttribute, Vec<Number>),
    /// Values of a text attribute.
    Texts(TextAttribute, Vec<Arc<str>>),
}

/// A numeric comparison of the form `left operator right`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Comparison {
    /// The left operand.
    pub left: Numeric,
    /// The comparison operator.
    pub operator: Operator,
    /// The right operand.
    pub right: Numeric,
}

/// A comparison operator for numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    /// The less-than operator, `<`.
    Less,
    /// The less-than-or-equal operator, `<=`.
    AtMost,
    /// The greater-than operator, `>`.
    Greater,
    /// The greater-than-or-equal operator, `>=`.
    AtLeast,
    /// The equality operator, `==`.
    Equal,
    /// The inequality operator, `!=`.
    Unequal,
}

/// A numeric expression. The value is undefined if an attribute in it is undefined or if the
/// arithmetic overflows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Numeric {
    /// A numeric literal.
    Literal(Number),
    /// The value of a numeric attribute.
    Attribute(NumberAttribute),
    /// The negation of an expression.
    Negated(Box<Numeric>),
    /// The sum of two expressions, `left + right`.
    Sum(Box<(Numeric, Numeric)>),
    /// The difference of two expressions, `left - right`.
    Difference(Box<(Numeric, Numeric)>),
    /// The product of two expressions, `left * right`.
    Product(Box<(Numeric, Numeric)>),
    /// The quotient of two expressions, `left / right`.
    Quotient(Box<(Numeric, Numeric)>),
}

impl Operator {
    pub(super) const ALL: [(&'static str, Operator); 6] = [
        ("<", Operator::Less),
        ("<=", Operator::AtMost),
        (">", Operator::Greater),
        (">=", Operator::AtLeast),
        ("==", Operator::Equal),
        ("!=", Operator::Unequal),
    ];

    /// Returns the operator's symbol in the query language.
    pub const fn symbol(self) -> &'static str {
        match self {
            Operator::Less => "<",
            Operator::AtMost => "<=",
            Operator::Greater => ">",
            Operator::AtLeast => ">=",
            Operator::Equal => "==",
            Operator::Unequal => "!=",
        }
    }

    /// Returns the equivalent operator for swapped operands.
    pub const fn mirrored(self) -> Self {
        match self {
            Operator::Less => Operator::Greater,
            Operator::AtMost => Operator::AtLeast,
            Operator::Greater => Operator::Less,
            Operator::AtLeast => Operator::AtMost,
            Operator::Equal => Operator::Equal,
            Operator::Unequal => Operator::Unequal,
        }
    }
}

impl Condition {
    /// Returns the condition's conjuncts: the operands of an `&&`, or else the condition itself.
    pub fn clauses(&self) -> &[Condition] {
        match self {
            Condition::And(clauses) => clauses,
            Condition::Const(_)
            | Condition::Compare(_)
            | Condition::In { .. }
            | Condition::Defined(_)
            | Condition::Provenance { .. }
            | Condition::Not(_)
            | Condition::Or(_) => std::slice::from_ref(self),
        }
    }

    /// Whether the condition refers to an attribute.
    pub fn mentions(&self, attribute: Attribute) -> bool {
        match self {
            Condition::Const(_) => false,
            Condition::Compare(compare) => {
                compare.left.mentions(attribute) || compare.right.mentions(attribute)
            }
            Condition::In { values, .. } => values.attribute() == attribute,
            Condition::Defined(of) | Condition::Provenance { of, .. } => *of == attribute,
            Condition::Not(inner) => inner.mentions(attribute),
            Condition::And(all) | Condition::Or(all) => {
                all.iter().any(|item| item.mentions(attribute))
            }
        }
    }
}

impl Values {
    /// Returns the attribute to which the values belong.
    pub fn attribute(&self) -> Attribute {
        match self {
            Values::Numbers(attribute, _) => Attribute::Number(*attribute),
            Values::Texts(attribute, _) => Attribute::Text(*attribute),
        }
    }

    /// Returns each value as a literal of the query language.
    fn literals(&self) -> Vec<String> {
        match self {
            Values::Numbers(_, numbers) => numbers.iter().map(Number::to_string).collect(),
            Values::Texts(_, texts) => texts.iter().map(|text| quoted(text)).collect(),
        }
    }
}

impl Numeric {
    fn mentions(&self, attribute: Attribute) -> bool {
        match self {
            Numeric::Literal(_) => false,
            Numeric::Attribute(of) => Attribute::Number(*of) == attribute,
            Numeric::Negated(inner) => inner.mentions(attribute),
            Numeric::Sum(sides)
            | Numeric::Difference(sides)
            | Numeric::Product(sides)
            | Numeric::Quotient(sides) => {
                sides.0.mentions(attribute) || sides.1.mentions(attribute)
            }
        }
    }
}

/// Formats a string literal, escaping only quotes and backslashes.
fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Condition::Const(value) => value.fmt(f),
            Condition::Compare(compare) => {
                write!(f, "{} {} {}", compare.left, compare.operator.symbol(), compare.right)
            }
            Condition::In { values, equal } => {
                let (attribute, literals) = (values.attribute(), values.literals());
                match (literals.as_slice(), equal) {
                    ([item], true) => write!(f, "{attribute} == {item}"),
                    ([item], false) => write!(f, "{attribute} != {item}"),
                    (all, true) => write!(f, "{attribute} in [{}]", all.join(", ")),
                    (all, false) => write!(f, "!({attribute} in [{}])", all.join(", ")),
                }
            }
            Condition::Defined(of) => write!(f, "defined({of})"),
            Condition::Provenance { of, is, equal } => {
                let symbol = if *equal { "==" } else { "!=" };
                write!(f, "provenance({of}) {symbol} \"{}\"", is.name())
            }
            Condition::Not(inner) => write!(f, "!({inner})"),
            Condition::And(all) => joined(f, all, " && "),
            Condition::Or(all) => joined(f, all, " || "),
        }
    }
}

/// Writes clauses joined by an operator, with parentheses around nested `&&` and `||`.
fn joined(f: &mut fmt::Formatter<'_>, all: &[Condition], between: &str) -> fmt::Result {
    for (index, item) in all.iter().enumerate() {
        if index > 0 {
            f.write_str(between)?;
        }
        match item {
            Condition::And(_) | Condition::Or(_) => write!(f, "({item})")?,
            Condition::Const(_)
            | Condition::Compare(_)
            | Condition::In { .. }
            | Condition::Defined(_)
            | Condition::Provenance { .. }
            | Condition::Not(_) => fmt::Display::fmt(item, f)?,
        }
    }
    Ok(())
}

impl fmt::Display for Numeric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut sides =
            |sides: &(Numeric, Numeric), symbol| write!(f, "({} {symbol} {})", sides.0, sides.1);
        match self {
            Numeric::Sum(both) => sides(both, '+'),
            Numeric::Difference(both) => sides(both, '-'),
            Numeric::Product(both) => sides(both, '*'),
            Numeric::Quotient(both) => sides(both, '/'),
            Numeric::Negated(inner) => write!(f, "-{inner}"),
            Numeric::Literal(number) => number.fmt(f),
            Numeric::Attribute(attribute) => f.write_str(attribute.name()),
        }
    }
}
