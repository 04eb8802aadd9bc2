//! An order's preference: a numeric expression that ranks acceptable machines, with higher scores
//! first.

use super::{
    EXPRESSION_BYTES_MAX,
    attributes::{Attribute, Attributes, NumberAttribute, Provenance, TextAttribute},
    condition::Numeric,
    eval::AttributeSource,
    number::Number,
    parser::{self, QueryError},
};
use crate::money::Money;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use std::{borrow::Cow, fmt, sync::Arc};

/// A parsed expression by which an order ranks acceptable machines, with its canonical text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Preference {
    text: Arc<str>,
    numeric: Arc<Numeric>,
}

impl Preference {
    /// Parses an expression such as `speed.fgemm / price`.
    ///
    /// # Errors
    /// Reports the column of the error and what was expected there.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        let numeric = parser::parse_number(text)?;
        let text = numeric.to_string();
        // The length is limited because the expression is evaluated on hundreds of offers each time
        // the order is matched.
        if text.len() > EXPRESSION_BYTES_MAX {
            return Err(QueryError::at(
                1,
                format_args!("a preference may have at most {EXPRESSION_BYTES_MAX} bytes"),
            ));
        }
        Ok(Self { text: text.into(), numeric: Arc::new(numeric) })
    }

    /// Returns the preference expression's canonical text.
    pub fn text(&self) -> &Arc<str> {
        &self.text
    }

    /// Returns the parsed expression.
    pub fn numeric(&self) -> &Numeric {
        &self.numeric
    }

    /// Returns a machine's score at the given price. The score is `None`, which ranks lowest, if it
    /// depends on an undefined attribute.
    pub(crate) fn score(&self, attributes: &Attributes, price: Money) -> Option<Number> {
        self.numeric.value(&Priced { attributes, price })
    }
}

/// An offer's attributes with an up-to-date price, since the stored price attribute may be
/// outdated.
struct Priced<'a> {
    attributes: &'a Attributes,
    price: Money,
}

impl AttributeSource for Priced<'_> {
    fn number(&self, attribute: NumberAttribute) -> Option<Number> {
        if attribute == NumberAttribute::Price {
            Some(Number::money(self.price))
        } else {
            self.attributes.number(attribute)
        }
    }

    fn text(&self, attribute: TextAttribute) -> Option<Cow<'_, str>> {
        AttributeSource::text(self.attributes, attribute)
    }

    fn provenance(&self, attribute: Attribute) -> Option<Provenance> {
        self.attributes.provenance(attribute)
    }
}

/// A preference is serialised as its canonical text.
impl Serialize for Preference {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.text.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Preference {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let preference = Self::parse(&text).map_err(D::Error::custom)?;
        if *preference.text == *text {
            Ok(preference)
        } else {
            Err(D::Error::custom("a preference is not in its canonical form"))
        }
    }
}

impl fmt::Display for Preference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn preference_is_numeric_and_round_trips() {
        for (text, canonical) in [
            ("cores", "cores"),
            ("speed.fgemm/price", "(speed.fgemm / price)"),
            ("-price*2 + ram", "((-price * 2) + ram)"),
        ] {
            let preference = Preference::parse(text).unwrap();
            assert_eq!(&**preference.text(), canonical);
            assert_eq!(Preference::parse(canonical).unwrap(), preference);
        }
        for text in ["", "cores > 2", "region", "\"a\"", "cores cores"] {
            assert!(Preference::parse(text).is_err(), "{text}");
        }
        // A preference is evaluated during every search, so long ones are refused.
        let long = vec!["(cores + cores)"; 16].join(" + ");
        assert!(Preference::parse(&long).is_err());
    }
}
