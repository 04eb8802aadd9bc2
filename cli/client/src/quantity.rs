//! The parts that sizes and durations share: exact decimal numbers, and their form in job files.

use serde::{Deserialize, Deserializer, de::Error as _};

/// The maximum number of digits of a number. Its product with any unit then fits into 128 bits.
const DIGITS_MAX: usize = 22;

/// Splits a text after its leading digits and decimal points.
pub(crate) fn split_number(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()))
}

/// Multiplies a decimal number such as `1.5` by a unit, without floating point. The product is
/// rounded up, so that a small limit never becomes 0, which often means no limit. Returns `None` if
/// the text is not such a number, or if the product exceeds 64 bits.
pub(crate) fn scaled(number: &str, unit: u64) -> Option<u64> {
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    let digits = format!("{whole}{decimals}");
    if digits.len() > DIGITS_MAX || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let product = digits.parse::<u128>().ok()?.checked_mul(u128::from(unit))?;
    u64::try_from(product.div_ceil(10_u128.pow(u32::try_from(decimals.len()).ok()?))).ok()
}

/// Reads a value of a job file with the parser of the corresponding command-line option.
pub(crate) fn deserialize_with<'de, D: Deserializer<'de>, T, E: std::fmt::Display>(
    from: D,
    parse: fn(&str) -> Result<T, E>,
) -> Result<T, D::Error> {
    let text = match toml::Value::deserialize(from)? {
        toml::Value::String(text) => text,
        // TOML reads an unquoted 01:30:00 as a time of day.
        toml::Value::Datetime(time) => time.to_string(),
        other => other.to_string(),
    };
    parse(&text).map_err(D::Error::custom)
}
