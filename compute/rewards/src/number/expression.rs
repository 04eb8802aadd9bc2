//! A recursive-descent parser for one number: a decimal number, a fraction, a power, or a closed form
//! with square roots and π.
//!
//! A sum or a product of rational numbers is a calculation and not a number. If it were evaluated, a
//! model could earn the reward for "What is 12 + 30?" by repeating the question.

use super::{
    literal,
    notation::{is_digit, is_letter, skip_spaces, split_while},
    value::Number,
};

/// The most operands that the parser tries for one number, which bounds its time and its recursion.
const OPERANDS_MAX: u32 = 48;
const MAGNITUDES: [(&str, u32); 4] =
    [("thousand", 3), ("million", 6), ("billion", 9), ("trillion", 12)];

/// A number and the text after it.
pub(super) type Parsed<'a> = Option<(Number, &'a str)>;

struct Parser {
    operands_left: u32,
}

/// Reads the longest number at the start of a normalised text.
pub(super) fn read(text: &str) -> Parsed<'_> {
    let mut parser = Parser { operands_left: OPERANDS_MAX };
    let (number, rest) = parser.sum(text).filter(|_| parser.operands_left > 0)?;
    if let Some(rest) = after(rest, "%") {
        return Some((number.percent(), rest));
    }
    let (word, after_word) = split_while(skip_spaces(rest), is_letter);
    match MAGNITUDES.iter().find(|of| of.0.eq_ignore_ascii_case(word)) {
        Some(&(_, zeros)) => {
            Some((number.times(Number::integer(10).power(Number::integer(zeros))?)?, after_word))
        }
        None => Some((number, rest)),
    }
}

/// Returns the text after a symbol, which may follow spaces.
fn after<'a>(text: &'a str, symbol: &str) -> Option<&'a str> {
    skip_spaces(text).strip_prefix(symbol)
}

impl Parser {
    fn sum<'a>(&mut self, text: &'a str) -> Parsed<'a> {
        let (mut sum, mut rest) = self.signed(text, Self::product)?;
        while skip_spaces(rest).starts_with(['+', '-'])
            && let Some((term, next)) = self.signed(rest, Self::product)
            && !(sum.is_rational() && term.is_rational())
        {
            (sum, rest) = (sum.plus(term)?, next);
        }
        Some((sum, rest))
    }

    fn signed<'a>(
        &mut self,
        text: &'a str,
        unsigned: fn(&mut Self, &'a str) -> Parsed<'a>,
    ) -> Parsed<'a> {
        match after(text, "-") {
            Some(text) => unsigned(self, text).map(|(number, rest)| (number.negated(), rest)),
            None => unsigned(self, after(text, "+").unwrap_or(text)),
        }
    }

    fn product<'a>(&mut self, text: &'a str) -> Parsed<'a> {
        let (mut product, mut rest) = self.power(text)?;
        let mut is_fraction = false;
        loop {
            if let Some((divisor, next)) =
                after(rest, "/").and_then(|text| self.signed(text, Self::power))
            {
                // Two slashes between rational numbers make a date.
                if is_fraction && product.is_rational() && divisor.is_rational() {
                    return None;
                }
                (product, rest, is_fraction) = (product.over(divisor)?, next, true);
            } else if let Some((factor, next)) = self.factor(product, rest) {
                (product, rest) = (product.times(factor)?, next);
            } else {
                return Some((product, rest));
            }
        }
    }

    /// Reads a further factor of `product`, with its multiplication sign if it has one.
    fn factor<'a>(&mut self, product: Number, text: &'a str) -> Parsed<'a> {
        let operand = after(text, "*").or_else(|| after(text, "x"));
        if let Some(operand) = operand.filter(|operand| after(operand, "10^").is_some()) {
            return self.power(operand);
        }
        let is_implicit = skip_spaces(text).starts_with(['π', '√', '\\']) || text.starts_with('(');
        let (factor, rest) = self.power(after(text, "*").or(is_implicit.then_some(text))?)?;
        (!(product.is_rational() && factor.is_rational())).then_some((factor, rest))
    }

    fn power<'a>(&mut self, text: &'a str) -> Parsed<'a> {
        let (base, rest) = self.mixed_number(text)?;
        let Some(exponent) = after(rest, "^") else { return Some((base, rest)) };
        let (exponent, rest) = self.signed(exponent, Self::operand)?;
        Some((base.power(exponent)?, rest))
    }

    /// Reads an operand, and the fraction that follows an integer in `1\frac{1}{2}` and `1 1/2`.
    fn mixed_number<'a>(&mut self, text: &'a str) -> Parsed<'a> {
        let (whole, rest) = self.operand(text)?;
        if !text[..text.len() - rest.len()].trim_matches(' ').chars().all(is_digit) {
            return Some((whole, rest));
        }
        let plain = || {
            let (numerator, rest) = literal::read(rest.strip_prefix(' ')?)?;
            let (denominator, rest) = literal::read(rest.strip_prefix('/')?)?;
            Some((numerator.over(denominator)?, rest))
        };
        let fraction = if after(rest, r"\frac").is_some() { self.operand(rest) } else { plain() };
        match fraction.filter(|of| of.0.is_proper_fraction()) {
            Some((fraction, rest)) => Some((whole.plus(fraction)?, rest)),
            None => Some((whole, rest)),
        }
    }

    fn operand<'a>(&mut self, text: &'a str) -> Parsed<'a> {
        self.operands_left = self.operands_left.checked_sub(1)?;
        if let Some(rest) = after(text, "π") {
            Some((Number::PI, rest))
        } else if let Some(rest) = after(text, "√") {
            let (radicand, rest) = self.operand(rest)?;
            Some((radicand.square_root()?, rest))
        } else if let Some(rest) = after(text, r"\frac") {
            let (numerator, rest) = self.argument(rest)?;
            let (denominator, rest) = self.argument(rest)?;
            Some((numerator.over(denominator)?, rest))
        } else if let Some(rest) = after(text, "{") {
            self.sum(rest).and_then(|(number, rest)| Some((number, after(rest, "}")?)))
        } else if let Some(rest) = after(text, "(") {
            let (number, next) = self.sum(rest)?;
            // A comma in parentheses, as in `(2,4)`, makes a point or an interval.
            let is_pair = rest[..rest.len() - next.len()].contains(',');
            Some((number, after(next, ")").filter(|_| !is_pair)?))
        } else {
            literal::read(skip_spaces(text))
        }
    }

    /// Reads an argument of `\frac`, which is a single digit unless it has braces.
    fn argument<'a>(&mut self, text: &'a str) -> Parsed<'a> {
        let text = skip_spaces(text);
        match text.chars().next()?.to_digit(10) {
            Some(digit) => Some((Number::integer(digit), &text[1..])),
            None => self.operand(text),
        }
    }
}
