//! The reward `number`: finds the number that a text gives as its answer (docs/use/post-training.md).
//!
//! Proofs depend on every result of this module and its submodules. Once it is released, a change of
//! behaviour needs a new variant of `RewardRule` and a worker feature that declares it.

mod expression;
mod literal;
mod marks;
mod notation;
#[cfg(test)]
mod tests;
mod value;

use expression::Parsed;
use marks::Mark;
use notation::{
    ANSWER_BYTES_MAX, LIST_SEPARATORS, is_digit, is_letter, normalise, skip_spaces, split_group,
    split_while,
};
use value::Number;

/// The size of the end of a text that is read.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// The units that may touch their number or have a single letter. Other such letters are variables.
const UNIT_SYMBOLS: &str = "m g s h l L A C F J K N V W mm cm km mg kg ml mL ms min hr hrs sec in ft \
                            yd mi lb lbs oz mph kph kW kWh Hz kB KB MB GB TB st nd rd th";
/// The units that a smaller unit may follow, as in `2 hours 30 minutes`.
const LARGER_UNITS: &str =
    "h hr hour hours min minute minutes ft foot feet lb pound pounds dollars";

/// The last number in a text, with its context.
struct LastNumber<'a> {
    number: Number,
    /// The text between the previous number, if there is one, and this number.
    before: &'a str,
    is_first: bool,
    after: &'a str,
}

/// Returns the number that a reply gives: its marked answer, or its last number if it marks none.
pub(crate) fn of_reply(text: &str) -> Option<Number> {
    let text = tail(text);
    let tagged = marks::tagged(text);
    match marks::find(tagged.unwrap_or(text)) {
        Some(Mark::Boxed(content)) => only_number(&content),
        Some(Mark::Line(line)) => first_number(&line).map(|(number, _)| number),
        None => {
            let text = normalise(tagged.unwrap_or(text));
            if tagged.is_some() && marks::begins_with_formula(&text) && !is_prose(&text) {
                return first_number(&text).map(|(number, _)| number);
            }
            only_number(&text).or_else(|| Some(last_number(&text)?.number))
        }
    }
}

/// Returns the number that a correct answer or a worked solution gives. A number that is only a part of
/// the answer must never be rewarded, so a list, a formula or an equation has none.
pub(crate) fn of_answer(text: &str) -> Option<Number> {
    let text = tail(text);
    let text = marks::tagged(text).unwrap_or(text);
    match marks::find(text) {
        Some(Mark::Boxed(content)) => only_number(&content).filter(|_| !is_equation(&content)),
        Some(Mark::Line(line)) => {
            let (number, rest) = first_number(&line)?;
            (!is_equation(&line[..line.len() - rest.len()])).then_some(number)
        }
        None => {
            let text = normalise(text);
            only_number(&text).filter(|_| !is_equation(&text)).or_else(|| {
                let last = last_number(&text).filter(|_| is_prose(&text))?;
                last.stands_alone().then_some(last.number)
            })
        }
    }
}

fn tail(text: &str) -> &str {
    (text.len().saturating_sub(TEXT_BYTES_MAX)..text.len())
        .find_map(|start| text.get(start..))
        .unwrap_or_default()
}

/// Returns the number of a text that has nothing else but a unit, or a left side such as `x =`.
fn only_number(text: &str) -> Option<Number> {
    let (number, rest) = first_number(text).filter(|_| text.len() <= ANSWER_BYTES_MAX)?;
    let unit = rest.split_once('≈').map_or(rest, |(unit, _)| unit);
    is_unit(unit).then_some(number)
}

/// Reads the number with which a text begins, or the result of the calculation with which it begins.
fn first_number(text: &str) -> Parsed<'_> {
    let mut text = text.trim_ascii_start();
    loop {
        match expression::read(text) {
            Some((_, rest)) if continues_list(rest) => return None,
            Some((number, rest)) if !continues_formula(rest) => return Some((number, rest)),
            _ => text = text.split_once(['=', '≈'])?.1.trim_ascii_start(),
        }
    }
}

/// Returns the last number, unless the last digits belong to something else, such as a time or `2x`.
/// The digits of names, subscripts and the exponents of units are passed over.
fn last_number(text: &str) -> Option<LastNumber<'_>> {
    let (mut rest, mut last, mut previous_end) = (text, None, 0);
    while let Some(first) = rest.chars().next() {
        let (start, next) = (text.len() - rest.len(), &rest[first.len_utf8()..]);
        let touches_operand = text[..start].ends_with(ends_operand);
        let may_begin = match first {
            '-' => is_sign(&text[..start], next),
            '.' => !touches_operand && !text[..start].ends_with('.'),
            _ => is_digit(first) || "(π√\\".contains(first),
        };
        rest = if let Some((number, after)) = may_begin.then(|| expression::read(rest)).flatten() {
            let (before, is_first) = (&text[previous_end..start], previous_end == 0);
            last = (!has_suffix(after)).then_some(LastNumber { number, before, is_first, after });
            previous_end = text.len() - after.len();
            after
        } else if is_digit(first) || first == '√' || rest.starts_with(r"\frac") {
            let after = skip_formula(rest);
            last = last.filter(|_| !rest[..rest.len() - after.len()].contains(is_digit));
            after
        } else if first.is_ascii_alphabetic() {
            split_while(rest, |c| c.is_ascii_alphanumeric()).1
        } else if first == '^' || (first == '_' && touches_operand) {
            let group = next.strip_prefix('{').and_then(split_group);
            group.unwrap_or_else(|| split_while(next, |c| is_digit(c) || c == '-')).1
        } else {
            next
        };
    }
    last
}

impl LastNumber<'_> {
    /// Returns whether the number is neither an operand nor a part of a list, a range or a quantity.
    fn stands_alone(&self) -> bool {
        let (before, between) = (self.before.trim_end_matches(' '), self.before.trim_ascii());
        let is_joined = LIST_SEPARATORS.contains(&between) || is_among(between, LARGER_UNITS);
        let is_operand = before.ends_with(|c| "+-*/÷±<>≤≥([{".contains(c));
        !(is_operand || (is_joined && !self.is_first) || continues_formula(self.after))
    }
}

/// Returns the text after a formula that is not a number, such as `3:45`, `1/0` or `\frac{x}{2}`.
fn skip_formula(text: &str) -> &str {
    let mut rest = text.strip_prefix(r"\frac").unwrap_or(text);
    loop {
        let group = rest.strip_prefix('{').and_then(split_group);
        let next = match (group, literal::split_digits(rest)) {
            (Some((_, after)), _) => after,
            (None, ("", _)) => {
                rest.strip_prefix(['√', '/', '^', '[', ']', '-', '+']).unwrap_or(rest)
            }
            (None, (_, after)) => after.strip_prefix(['e', 'E']).unwrap_or(after),
        };
        if next.len() == rest.len() {
            return rest;
        }
        rest = next;
    }
}

const fn ends_operand(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, ')' | '}' | 'π')
}

/// Returns whether the `-` between two texts is a sign, and not a hyphen, a bullet or a subtraction.
fn is_sign(before: &str, after: &str) -> bool {
    let trimmed = before.trim_end_matches(' ');
    let is_attached = !after.starts_with(' ') || trimmed.ends_with('=');
    is_attached && !before.ends_with(ends_operand) && !trimmed.ends_with(is_digit)
}

/// Returns whether the text after a number begins with a variable or a subscript, as in `2x` and `52_{b}`.
fn has_suffix(rest: &str) -> bool {
    let word = split_while(rest, is_letter).0;
    rest.starts_with("_{") || (word.len() == 1 && !is_among(word, UNIT_SYMBOLS))
}

/// Returns whether the text after a number makes it an operand, as in `3 apples + 4 apples`.
fn continues_formula(rest: &str) -> bool {
    let (word, after_word) = split_while(skip_spaces(rest), is_letter);
    let (next, operand) = skip_spaces(after_word).split_at_checked(1).unwrap_or_default();
    let is_operator = match next {
        "+" | "=" => true,
        "/" if !word.is_empty() => skip_spaces(operand).starts_with(is_digit),
        "-" | "*" | "/" => marks::begins_with_formula(operand) && !is_unit(operand),
        _ => word.is_empty() && skip_spaces(rest).starts_with(['\\', '÷', '±', '√', '^']),
    };
    let is_times = word == "x" && skip_spaces(after_word).starts_with(is_digit);
    has_suffix(rest) || is_operator || is_times || rest.starts_with('(')
}

/// Returns whether the text after a number names a further answer, as in `3 or 5` and `3, y = 5`.
fn continues_list(rest: &str) -> bool {
    let mut items = LIST_SEPARATORS.iter().filter_map(|of| skip_spaces(rest).strip_prefix(of));
    items.any(|item| {
        let (name, rest) = split_while(skip_spaces(item), is_letter);
        expression::read(item).is_some() || (name.len() == 1 && skip_spaces(rest).starts_with('='))
    })
}

/// Returns whether the text after a number is blank or a unit, such as `cm^2`, `km/h` or `red apples.`.
fn is_unit(text: &str) -> bool {
    let mut rest = text.trim_ascii_end();
    while !rest.is_empty() {
        let next = rest.trim_start_matches([' ', '°', '/', '.', '(', ')']);
        let (word, after) = split_while(next, is_letter);
        // A few letters that touch the number, as in `2ab`, are a product of variables.
        let is_word = word.len() > 3 || (word.len() > 1 && next.len() < rest.len());
        let is_article = word == "a" && skip_spaces(after).starts_with(is_letter);
        let is_word = is_word || is_article || !word.is_ascii();
        if !(next.is_empty() || is_among(word, UNIT_SYMBOLS) || (is_word && word != "or")) {
            return false;
        }
        let exponent = skip_spaces(after).strip_prefix('^');
        rest = exponent.map_or(after, |of| split_while(of, |c| "{-123}".contains(c)).1);
    }
    true
}

/// Returns whether a text is an equation in unknowns, such as `5x + 4 = 0`, and not like `x = 5`.
fn is_equation(text: &str) -> bool {
    text.split_once('=').is_some_and(|(left, _)| {
        let has_variable = left.split(|c| !is_letter(c)).any(|word| word.len() == 1);
        let is_term = left.trim_ascii().starts_with(is_digit) || left.contains(['+', '-', '^']);
        has_variable && is_term && !left.contains(" x ")
    })
}

/// Returns whether a text has a word of a sentence, as opposed to the names in a formula or a list.
fn is_prose(text: &str) -> bool {
    text.split_ascii_whitespace().any(|chunk| {
        let word = chunk.trim_end_matches(['.', ',', ':']);
        let is_word = word.len() > 1 && word.chars().all(is_letter);
        (is_word && !LIST_SEPARATORS.contains(&word))
            || chunk.contains(|c: char| is_letter(c) && !c.is_ascii())
    })
}

fn is_among(word: &str, words: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}
