//! The value of a number, its arithmetic, and the rule by which two values are equal.

/// The Mersenne prime 2^61 - 1.
const MODULUS: u128 = (1 << 61) - 1;
/// The relative difference that is attributed to the rounding errors of f64.
const RELATIVE_ERROR_MAX: f64 = 1e-13;
/// The largest magnitude of an exponent.
const EXPONENT_MAX: u32 = 1_000;
/// A decimal number with at least this many decimal places and significant digits may be the
/// rounded form of a fraction or of an irrational number.
const ROUNDED_PLACES_MIN: usize = 6;
const ROUNDED_DIGITS_MIN: usize = 5;
/// A decimal fraction with at least this many significant digits is taken for a printed f64, such as
/// `0.30000000000000004`, whose last digits mean nothing.
const FLOAT_DIGITS_MIN: usize = 16;

/// A real number within the range of f64.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Number {
    approximation: f64,
    /// The numerator and the denominator of a rational number, modulo [`MODULUS`]. They distinguish
    /// numbers that differ only beyond the precision of f64, without arbitrary-precision arithmetic.
    residues: Option<(u128, u128)>,
    /// For a number in decimal notation, the most by which rounding may have changed it.
    rounding_error: Option<f64>,
    is_percentage: bool,
    /// The base of a number like `52_8`. Its digits are compared as written, and are not converted.
    base: Option<u32>,
}

impl Number {
    pub(super) const PI: Self = Self::new(std::f64::consts::PI, None);

    const fn new(approximation: f64, residues: Option<(u128, u128)>) -> Self {
        Self { approximation, residues, rounding_error: None, is_percentage: false, base: None }
    }

    pub(super) const fn integer(value: u32) -> Self {
        Self::new(value as f64, Some((value as u128, 1)))
    }

    /// Returns the number with these ASCII digits before and after its decimal point.
    pub(super) fn decimal(whole: &str, fraction: &str) -> Option<Self> {
        let digits = || whole.bytes().chain(fraction.bytes()).map(|digit| u128::from(digit - b'0'));
        let numerator = digits().fold(0, |sum, digit| (10 * sum + digit) % MODULUS);
        let denominator = fraction.bytes().fold(1, |power, _| 10 * power % MODULUS);
        let (places, significant) = (fraction.len(), digits().skip_while(|of| *of == 0).count());
        let is_float = significant >= FLOAT_DIGITS_MIN && fraction.bytes().any(|of| of != b'0');
        let is_rounded = places >= ROUNDED_PLACES_MIN && significant >= ROUNDED_DIGITS_MIN;
        let error = if is_rounded { format!("0.5e-{places}").parse().ok()? } else { 0.0 };
        let approximation = format!("0{whole}.{fraction}").parse().ok()?;
        let number = Self::new(approximation, (!is_float).then_some((numerator, denominator)));
        Self { rounding_error: Some(error), ..number }.checked()
    }

    /// Returns `None` after an overflow, an underflow or an undefined operation.
    fn checked(self) -> Option<Self> {
        let is_zero = self.approximation == 0.0 && self.residues.is_none_or(|of| of.0 == 0);
        (self.approximation.is_normal() || is_zero).then_some(self)
    }

    pub(super) const fn is_rational(self) -> bool {
        self.residues.is_some()
    }

    pub(super) fn is_proper_fraction(self) -> bool {
        self.is_rational() && self.approximation > 0.0 && self.approximation < 1.0
    }

    pub(super) const fn percent(self) -> Self {
        Self { is_percentage: true, ..self }
    }

    pub(super) const fn in_base(self, base: u32) -> Self {
        Self { base: Some(base), ..self }
    }

    pub(super) fn negated(self) -> Self {
        let residues = self.residues.map(|(top, bottom)| ((MODULUS - top) % MODULUS, bottom));
        Self { approximation: -self.approximation, residues, ..self }
    }

    pub(super) fn plus(self, other: Self) -> Option<Self> {
        let both = self.residues.zip(other.residues);
        let residues = both.map(|((a, b), (c, d))| ((a * d + c * b) % MODULUS, b * d % MODULUS));
        Self::new(self.approximation + other.approximation, residues).checked()
    }

    pub(super) fn times(self, other: Self) -> Option<Self> {
        let both = self.residues.zip(other.residues);
        let residues = both.map(|((a, b), (c, d))| (a * c % MODULUS, b * d % MODULUS));
        Self::new(self.approximation * other.approximation, residues).checked()
    }

    pub(super) fn over(self, other: Self) -> Option<Self> {
        let both = self.residues.zip(other.residues);
        let residues = both.map(|((a, b), (c, d))| (a * d % MODULUS, b * c % MODULUS));
        Self::new(self.approximation / other.approximation, residues).checked()
    }

    pub(super) fn square_root(self) -> Option<Self> {
        Self::new(self.approximation.sqrt(), None).checked()
    }

    /// Raises the number to a power, which must be an integer.
    pub(super) fn power(self, exponent: Self) -> Option<Self> {
        let count = exponent.approximation.abs() as u32;
        if count > EXPONENT_MAX || f64::from(count) != exponent.approximation.abs() {
            return None;
        }
        let mut power = Self::integer(1);
        for bit in (0..u32::BITS - count.leading_zeros()).rev() {
            power = power.times(power)?;
            if (count >> bit) & 1 == 1 {
                power = power.times(self)?;
            }
        }
        if exponent.approximation < 0.0 { Self::integer(1).over(power) } else { Some(power) }
    }

    /// Returns whether two numbers are the same answer. A question may or may not ask for its answer
    /// in percent, so `25%` matches both `25` and `0.25`. A base may be omitted too.
    pub(crate) fn matches(self, other: Self) -> bool {
        let as_fraction = |percentage: Self, plain: Self| {
            percentage.is_percentage
                && !plain.is_percentage
                && percentage.over(Self::integer(100)).is_some_and(|of| of.equals(plain))
        };
        self.base.zip(other.base).is_none_or(|(own, others)| own == others)
            && (self.equals(other) || as_fraction(self, other) || as_fraction(other, self))
    }

    fn equals(self, other: Self) -> bool {
        let distance = (self.approximation - other.approximation).abs();
        if let (Some(error), None) | (None, Some(error)) =
            (self.rounding_error, other.rounding_error)
            && distance < error
        {
            return true;
        }
        let magnitude = self.approximation.abs().max(other.approximation.abs());
        let both = self.residues.zip(other.residues);
        distance <= RELATIVE_ERROR_MAX * magnitude
            && both.is_none_or(|((a, b), (c, d))| a * d % MODULUS == c * b % MODULUS)
    }
}
