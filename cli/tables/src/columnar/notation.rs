//! Formats the stored values of a Parquet column as text, according to the column's logical type.

use crate::date;
use parquet::{
    basic::{ConvertedType, LogicalType, TimeUnit, Type},
    schema::types::ColumnDescriptor,
};

const SECONDS_PER_DAY: i128 = 86_400;

#[derive(Clone, Copy, Debug)]
pub(super) enum Notation {
    /// The values are written as they are: signed numbers, strings, and Booleans as `true` and
    /// `false`.
    Plain,
    /// Booleans as `True` and `False`, as pandas writes them, so that class names keep their
    /// original spelling.
    Capitalised,
    Unsigned,
    /// An IEEE 754 half-precision float.
    Half,
    /// The values are scaled integers that stand for decimals with this many places.
    Decimal(usize),
    /// A date stored as days since 1970-01-01.
    Date,
    /// A time since midnight, with this many fractional digits of a second. `Instant` is the same
    /// since 1970-01-01.
    Time(u32),
    Instant(u32),
}

impl Notation {
    /// Returns a column's notation, or `None` for binary data without a useful text form, such as
    /// images, ids and geometries.
    pub(super) fn of(column: &ColumnDescriptor, by_pandas: bool) -> Option<Self> {
        use ConvertedType as Old;
        let digits = |unit: &TimeUnit| match unit {
            TimeUnit::MILLIS => 3,
            TimeUnit::MICROS => 6,
            TimeUnit::NANOS => 9,
        };
        // The reader derives the legacy converted type from the logical type whenever one fits.
        Some(match (column.logical_type_ref(), column.converted_type(), column.physical_type()) {
            (Some(LogicalType::Timestamp(time)), ..) => Self::Instant(digits(&time.unit)),
            (Some(LogicalType::Time(time)), ..) => Self::Time(digits(&time.unit)),
            (Some(LogicalType::Float16), ..) => Self::Half,
            (_, Old::TIMESTAMP_MILLIS, _) => Self::Instant(3),
            (_, Old::TIMESTAMP_MICROS, _) => Self::Instant(6),
            (_, Old::TIME_MILLIS, _) => Self::Time(3),
            (_, Old::TIME_MICROS, _) => Self::Time(6),
            (_, Old::DATE, _) => Self::Date,
            (_, Old::DECIMAL, _) => Self::Decimal(u8::try_from(column.type_scale()).ok()?.into()),
            (_, Old::UINT_32 | Old::UINT_64, _) => Self::Unsigned,
            (_, Old::UTF8 | Old::ENUM | Old::JSON, _) => Self::Plain,
            (.., Type::BYTE_ARRAY | Type::FIXED_LEN_BYTE_ARRAY) => return None,
            (.., Type::BOOLEAN) if by_pandas => Self::Capitalised,
            _ => Self::Plain,
        })
    }

    pub(super) fn boolean(self, value: bool) -> String {
        let words =
            if matches!(self, Self::Capitalised) { ["False", "True"] } else { ["false", "true"] };
        words[usize::from(value)].to_owned()
    }

    /// Formats a value that was stored as a signed integer of `bits` bits.
    pub(super) fn integer(self, value: i128, bits: u32) -> String {
        match self {
            Self::Unsigned => value.rem_euclid(1 << bits).to_string(),
            Self::Decimal(scale) => decimal(&value.to_be_bytes(), scale),
            Self::Date => day(value),
            Self::Time(digits) => time(value, digits),
            Self::Instant(digits) => instant(value, digits),
            Self::Plain | Self::Capitalised | Self::Half => value.to_string(),
        }
    }

    pub(super) fn bytes(self, bytes: &[u8]) -> String {
        match (self, bytes) {
            (Self::Decimal(scale), _) => decimal(bytes, scale),
            (Self::Half, [low, high]) => half(u16::from_le_bytes([*low, *high])),
            _ => String::from_utf8_lossy(bytes).into_owned(),
        }
    }
}

/// Formats a timestamp in UTC, since Parquet does not keep the time zone.
pub(super) fn instant(ticks: i128, digits: u32) -> String {
    let ticks_per_day = SECONDS_PER_DAY * 10i128.pow(digits);
    format!(
        "{}T{}",
        day(ticks.div_euclid(ticks_per_day)),
        time(ticks.rem_euclid(ticks_per_day), digits)
    )
}

fn day(days: i128) -> String {
    let (year, month, day) = date::civil_from_days(days as i64);
    format!("{year:04}-{month:02}-{day:02}")
}

fn time(ticks: i128, digits: u32) -> String {
    let (seconds, fraction) = (ticks / 10i128.pow(digits), ticks % 10i128.pow(digits));
    let whole = format!("{:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60);
    if fraction == 0 {
        whole
    } else {
        format!("{whole}.{fraction:0width$}", width = digits as usize)
    }
}

/// Formats a big-endian two's complement integer of any length, divided by 10^scale.
fn decimal(bytes: &[u8], scale: usize) -> String {
    let negative = bytes.first().is_some_and(|first| *first >= 0x80);
    // `digits` holds the magnitude, least significant digit first. A negative number is negated by
    // inverting its bits and adding one.
    let mut digits = vec![0u8; scale + 1];
    for (at, byte) in bytes.iter().enumerate() {
        let mut carry = if negative {
            u32::from(!byte) + u32::from(at + 1 == bytes.len())
        } else {
            u32::from(*byte)
        };
        for digit in &mut digits {
            carry += u32::from(*digit) << 8;
            (*digit, carry) = ((carry % 10) as u8, carry / 10);
        }
        while carry > 0 {
            digits.push((carry % 10) as u8);
            carry /= 10;
        }
    }
    let digits = digits.iter().rev().map(|digit| char::from(b'0' + digit));
    let mut text: String = negative.then_some('-').into_iter().chain(digits).collect();
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    text
}

/// Formats a half-precision float with the shortest digits that round-trip.
fn half(bits: u16) -> String {
    const INFINITE: u16 = 0x7c00;
    let value = |bits: u16| match (i32::from(bits >> 10), f64::from(bits & 0x3ff)) {
        (0, fraction) => fraction * 2f64.powi(-24),
        (exponent, fraction) => (1_024.0 + fraction) * 2f64.powi(exponent - 25),
    };
    let (sign, bits) = (if bits >> 15 == 1 { "-" } else { "" }, bits & 0x7fff);
    if bits >= INFINITE {
        return if bits == INFINITE { format!("{sign}inf") } else { String::new() };
    }
    let exact = value(bits);
    let [low, high] =
        [bits.saturating_sub(1), bits + 1].map(|next| f64::midpoint(value(next), exact));
    // A decimal that lies exactly between two half-precision floats rounds to the even one.
    let fits = |short: &f64| {
        (low..=high).contains(short) && (bits.is_multiple_of(2) || ![low, high].contains(short))
    };
    let shortest = (0..5).filter_map(|digits| format!("{exact:.digits$e}").parse().ok()).find(fits);
    format!("{sign}{:?}", shortest.unwrap_or(exact))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_have_the_digits_of_their_integers() {
        for value in
            (0..127).flat_map(|shift| [i128::MAX >> shift, i128::MIN >> shift]).chain(-300..300)
        {
            assert_eq!(decimal(&value.to_be_bytes(), 0), value.to_string());
        }
        assert_eq!([decimal(&[0xfb], 3), decimal(&[1, 0], 2)], ["-0.005", "2.56"]);
    }

    #[test]
    fn times_before_1970_count_back() {
        assert_eq!(instant(-1, 9), "1969-12-31T23:59:59.999999999");
        assert_eq!(instant(951_782_400_000, 3), "2000-02-29T00:00:00");
    }
}
