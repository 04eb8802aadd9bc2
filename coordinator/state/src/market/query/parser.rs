//! The query parser, which uses precedence climbing and type-checks each node as it is built.
// Wildcard arms are appropriate here, because every mismatched type gets the same error.
#![allow(clippy::wildcard_enum_match_arm)]

use super::{
    QUERY_BYTES_MAX, QUERY_DEPTH_MAX,
    attributes::{Attribute, Provenance, TextAttribute},
    condition::{Comparison, Condition, Numeric, Operator, Values},
    lexer::{self, Token},
};
use std::{fmt, sync::Arc};

/// The maximum nesting of parentheses and unary operators during parsing. A canonical text has at
/// most two per level of the tree.
const NESTING_MAX: usize = 2 * QUERY_DEPTH_MAX + 2;

/// A syntax or type error in a query.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("column {column}: {message}")]
pub struct QueryError {
    /// The 1-based column of the error, counted in characters.
    pub column: usize,
    /// A description of the error.
    pub message: String,
}

impl QueryError {
    pub(super) fn at(column: usize, message: impl fmt::Display) -> Self {
        Self { column, message: message.to_string() }
    }

    pub(super) fn too_long(bytes: usize) -> Self {
        Self::at(1, format_args!("the query has {bytes} bytes, but the limit is {QUERY_BYTES_MAX}"))
    }
}

/// An expression of any type, before it has been checked against the type that its context expects.
enum Typed {
    Condition(Condition),
    Numeric(Numeric),
    Text(String),
    TextAttribute(TextAttribute),
    /// The query expression `provenance(a)`, which gives the source of the value of attribute `a`.
    Provenance(Attribute),
}

impl Typed {
    const fn kind(&self) -> &'static str {
        match self {
            Typed::Condition(_) => "a condition",
            Typed::Numeric(_) => "a number",
            Typed::Text(_) | Typed::TextAttribute(_) => "a text",
            Typed::Provenance(_) => "a provenance",
        }
    }
}

/// Parses the whole text as one condition.
pub(super) fn parse(text: &str) -> Result<Condition, QueryError> {
    if text.len() > QUERY_BYTES_MAX {
        return Err(QueryError::too_long(text.len()));
    }
    let tokens = lexer::tokens(text)?;
    if tokens.len() == 1 {
        return Ok(Condition::Const(true));
    }
    let mut parser = Parser { tokens: &tokens, position: 0, nesting: 0 };
    let (column, found) = (parser.column(), parser.or()?);
    let condition = condition(column, found)?;
    parser.expect(None)?;
    if depth(&condition) > QUERY_DEPTH_MAX {
        return Err(QueryError::at(
            1,
            format_args!("the query is nested more than {QUERY_DEPTH_MAX} levels deep"),
        ));
    }
    Ok(condition)
}

/// Parses the whole text as one numeric expression.
pub(super) fn parse_number(text: &str) -> Result<Numeric, QueryError> {
    if text.len() > QUERY_BYTES_MAX {
        return Err(QueryError::too_long(text.len()));
    }
    let tokens = lexer::tokens(text)?;
    let mut parser = Parser { tokens: &tokens, position: 0, nesting: 0 };
    let (column, found) = (parser.column(), parser.or()?);
    let number = numeric(column, found)?;
    parser.expect(None)?;
    if numeric_depth(&number) > QUERY_DEPTH_MAX {
        return Err(QueryError::at(
            1,
            format_args!("the expression is nested more than {QUERY_DEPTH_MAX} levels deep"),
        ));
    }
    Ok(number)
}

/// The constructor of a binary arithmetic node.
type Join = fn(Box<(Numeric, Numeric)>) -> Numeric;

struct Parser<'a> {
    /// The tokens with their columns. The last is [`Token::End`], which the parser never moves
    /// past.
    tokens: &'a [(usize, Token)],
    position: usize,
    nesting: usize,
}

impl Parser<'_> {
    fn or(&mut self) -> Result<Typed, QueryError> {
        self.joined(
            "||",
            Self::and,
            |all| match all {
                Condition::Or(inner) => Ok(inner),
                other => Err(other),
            },
            Condition::Or,
        )
    }

    fn and(&mut self) -> Result<Typed, QueryError> {
        self.joined(
            "&&",
            Self::comparison,
            |all| match all {
                Condition::And(inner) => Ok(inner),
                other => Err(other),
            },
            Condition::And,
        )
    }

    /// Parses operands separated by `symbol`. Nested lists of the same operator are flattened,
    /// since the operator is associative.
    fn joined(
        &mut self,
        symbol: &'static str,
        operand: fn(&mut Self) -> Result<Typed, QueryError>,
        open: fn(Condition) -> Result<Vec<Condition>, Condition>,
        join: fn(Vec<Condition>) -> Condition,
    ) -> Result<Typed, QueryError> {
        let column = self.column();
        let first = operand(self)?;
        if !self.next_is(symbol) {
            return Ok(first);
        }
        let mut all = Vec::new();
        let mut add = |one| match open(one) {
            Ok(inner) => all.extend(inner),
            Err(one) => all.push(one),
        };
        add(condition(column, first)?);
        while self.take(symbol) {
            let column = self.column();
            add(condition(column, operand(self)?)?);
        }
        Ok(Typed::Condition(join(all)))
    }

    fn comparison(&mut self) -> Result<Typed, QueryError> {
        let column = self.column();
        let left = self.sum()?;
        if self.take_word("in") {
            return self.list(column, left).map(Typed::Condition);
        }
        let Some(operator) = self.take_operator() else { return Ok(left) };
        let right_column = self.column();
        let right = self.sum()?;
        let compared = compare(left, operator, right)
            .map_err(|message| QueryError::at(right_column, message))?;
        if self.take_operator().is_some() {
            return Err(QueryError::at(column, "comparisons do not chain; join them with &&"));
        }
        Ok(Typed::Condition(compared))
    }

    fn sum(&mut self) -> Result<Typed, QueryError> {
        self.arithmetic(Self::product, [("+", Numeric::Sum), ("-", Numeric::Difference)])
    }

    fn product(&mut self) -> Result<Typed, QueryError> {
        self.arithmetic(Self::unary, [("*", Numeric::Product), ("/", Numeric::Quotient)])
    }

    fn arithmetic(
        &mut self,
        operand: fn(&mut Self) -> Result<Typed, QueryError>,
        operators: [(&'static str, Join); 2],
    ) -> Result<Typed, QueryError> {
        let column = self.column();
        let mut left = operand(self)?;
        while let Some((_, make)) = operators.into_iter().find(|(symbol, _)| self.take(symbol)) {
            let right_column = self.column();
            let right = operand(self)?;
            left = Typed::Numeric(make(Box::new((
                numeric(column, left)?,
                numeric(right_column, right)?,
            ))));
        }
        Ok(left)
    }

    fn unary(&mut self) -> Result<Typed, QueryError> {
        let column = self.column();
        if self.take("!") {
            let inner = condition(column, self.nested(Self::unary)?)?;
            return Ok(Typed::Condition(negate(inner)));
        }
        if self.take("-") {
            let inner = numeric(column, self.nested(Self::unary)?)?;
            return Ok(Typed::Numeric(match inner {
                Numeric::Literal(number) => Numeric::Literal(number.negated().unwrap_or(number)),
                inner => Numeric::Negated(Box::new(inner)),
            }));
        }
        self.primary()
    }

    fn primary(&mut self) -> Result<Typed, QueryError> {
        let column = self.column();
        match self.advance() {
            Token::Number(number) => Ok(Typed::Numeric(Numeric::Literal(number))),
            Token::Text(text) => Ok(Typed::Text(text)),
            Token::Symbol("(") => {
                let inner = self.nested(Self::or)?;
                self.expect(Some(")"))?;
                Ok(inner)
            }
            Token::Word(word) => match word.as_str() {
                "true" => Ok(Typed::Condition(Condition::Const(true))),
                "false" => Ok(Typed::Condition(Condition::Const(false))),
                "defined" => {
                    self.attribute_argument().map(|of| Typed::Condition(Condition::Defined(of)))
                }
                "provenance" => self.attribute_argument().map(Typed::Provenance),
                name => attribute(column, name).map(|attribute| match attribute {
                    Attribute::Number(attribute) => Typed::Numeric(Numeric::Attribute(attribute)),
                    Attribute::Text(attribute) => Typed::TextAttribute(attribute),
                }),
            },
            token @ (Token::Symbol(_) | Token::End) => Err(QueryError::at(
                column,
                format_args!("found {token}, expected an attribute, a value or `(`"),
            )),
        }
    }

    /// Parses an attribute name in parentheses.
    fn attribute_argument(&mut self) -> Result<Attribute, QueryError> {
        self.expect(Some("("))?;
        let column = self.column();
        let attribute = match self.advance() {
            Token::Word(name) => attribute(column, &name)?,
            token => {
                return Err(QueryError::at(
                    column,
                    format_args!("found {token}, expected an attribute"),
                ));
            }
        };
        self.expect(Some(")"))?;
        Ok(attribute)
    }

    /// Parses the list of values after `in`.
    fn list(&mut self, column: usize, left: Typed) -> Result<Condition, QueryError> {
        self.expect(Some("["))?;
        let mut values = Vec::new();
        loop {
            let column = self.column();
            values.push((column, self.unary()?));
            if !self.take(",") {
                break;
            }
        }
        self.expect(Some("]"))?;
        let values = match left {
            Typed::Numeric(Numeric::Attribute(attribute)) => {
                let mut numbers = Vec::new();
                for (column, value) in values {
                    match value {
                        Typed::Numeric(Numeric::Literal(number)) => numbers.push(number),
                        other => return Err(unexpected(column, &other, "a number")),
                    }
                }
                numbers.sort_unstable();
                numbers.dedup();
                Values::Numbers(attribute, numbers)
            }
            Typed::TextAttribute(attribute) => {
                let mut texts: Vec<Arc<str>> = Vec::new();
                for (column, value) in values {
                    match value {
                        Typed::Text(text) => texts.push(text.into()),
                        other => return Err(unexpected(column, &other, "a text in quotes")),
                    }
                }
                texts.sort_unstable();
                texts.dedup();
                Values::Texts(attribute, texts)
            }
            other => return Err(unexpected(column, &other, "an attribute before `in`")),
        };
        Ok(Condition::In { values, equal: true })
    }

    fn nested(
        &mut self,
        inner: fn(&mut Self) -> Result<Typed, QueryError>,
    ) -> Result<Typed, QueryError> {
        if self.nesting >= NESTING_MAX {
            return Err(QueryError::at(
                self.column(),
                "too many nested parentheses and unary operators",
            ));
        }
        self.nesting = self.nesting.saturating_add(1);
        let found = inner(self)?;
        self.nesting = self.nesting.saturating_sub(1);
        Ok(found)
    }

    fn peek(&self) -> &Token {
        self.tokens.get(self.position).map_or(&Token::End, |(_, token)| token)
    }

    fn column(&self) -> usize {
        self.tokens.get(self.position).map_or(0, |(column, _)| *column)
    }

    fn advance(&mut self) -> Token {
        let token = self.peek().clone();
        self.position = self.position.saturating_add(1).min(self.tokens.len().saturating_sub(1));
        token
    }

    fn next_is(&self, symbol: &str) -> bool {
        matches!(self.peek(), Token::Symbol(found) if *found == symbol)
    }

    fn take(&mut self, symbol: &str) -> bool {
        let matched = self.next_is(symbol);
        if matched {
            self.advance();
        }
        matched
    }

    fn take_word(&mut self, word: &str) -> bool {
        let matched = matches!(self.peek(), Token::Word(found) if found == word);
        if matched {
            self.advance();
        }
        matched
    }

    fn take_operator(&mut self) -> Option<Operator> {
        Operator::ALL
            .into_iter()
            .find(|(symbol, _)| self.take(symbol))
            .map(|(_, operator)| operator)
    }

    /// Consumes the given symbol, or checks for the end of input if `symbol` is `None`.
    fn expect(&mut self, symbol: Option<&'static str>) -> Result<(), QueryError> {
        let matched = match symbol {
            Some(symbol) => self.take(symbol),
            None => *self.peek() == Token::End,
        };
        if matched {
            return Ok(());
        }
        let wanted =
            symbol.map_or("an operator or the end".to_owned(), |symbol| format!("`{symbol}`"));
        Err(QueryError::at(self.column(), format_args!("found {}, expected {wanted}", self.peek())))
    }
}

/// Builds a comparison in canonical form: equality with a literal becomes a one-element list, and
/// other literals move to the right.
fn compare(left: Typed, operator: Operator, right: Typed) -> Result<Condition, String> {
    let kinds = (left.kind(), right.kind());
    let equal = match operator {
        Operator::Equal => Some(true),
        Operator::Unequal => Some(false),
        Operator::Less | Operator::AtMost | Operator::Greater | Operator::AtLeast => None,
    };
    let found = match (left, right, equal) {
        (Typed::Numeric(left), Typed::Numeric(right), _) => match (left, right, equal) {
            (Numeric::Attribute(attribute), Numeric::Literal(number), Some(equal))
            | (Numeric::Literal(number), Numeric::Attribute(attribute), Some(equal)) => {
                Condition::In { values: Values::Numbers(attribute, vec![number]), equal }
            }
            (left @ Numeric::Literal(_), right, _) if !matches!(right, Numeric::Literal(_)) => {
                let operator = operator.mirrored();
                Condition::Compare(Box::new(Comparison { left: right, operator, right: left }))
            }
            (left, right, _) => Condition::Compare(Box::new(Comparison { left, operator, right })),
        },
        (Typed::TextAttribute(attribute), Typed::Text(text), Some(equal))
        | (Typed::Text(text), Typed::TextAttribute(attribute), Some(equal)) => {
            Condition::In { values: Values::Texts(attribute, vec![text.into()]), equal }
        }
        (Typed::Provenance(of), Typed::Text(text), Some(equal))
        | (Typed::Text(text), Typed::Provenance(of), Some(equal)) => match Provenance::named(&text)
        {
            Some(is) => Condition::Provenance { of, is, equal },
            None => {
                let known: Vec<&str> = Provenance::ALL.iter().map(|one| one.name()).collect();
                return Err(format!(
                    "unknown provenance {text:?}; use one of {}",
                    known.join(", ")
                ));
            }
        },
        _ => {
            return Err(format!(
                "{} cannot be compared with {} by {}",
                kinds.0,
                kinds.1,
                operator.symbol()
            ));
        }
    };
    Ok(found)
}

/// Returns the negation of a condition in canonical form.
fn negate(condition: Condition) -> Condition {
    match condition {
        Condition::In { values, equal } => Condition::In { values, equal: !equal },
        Condition::Provenance { of, is, equal } => Condition::Provenance { of, is, equal: !equal },
        Condition::Const(value) => Condition::Const(!value),
        other => Condition::Not(Box::new(other)),
    }
}

fn attribute(column: usize, name: &str) -> Result<Attribute, QueryError> {
    Attribute::named(name)
        .ok_or_else(|| QueryError::at(column, format_args!("there is no attribute {name}")))
}

fn condition(column: usize, found: Typed) -> Result<Condition, QueryError> {
    match found {
        Typed::Condition(condition) => Ok(condition),
        other => Err(unexpected(column, &other, "a condition")),
    }
}

fn numeric(column: usize, found: Typed) -> Result<Numeric, QueryError> {
    match found {
        Typed::Numeric(numeric) => Ok(numeric),
        other => Err(unexpected(column, &other, "a number")),
    }
}

fn unexpected(column: usize, found: &Typed, wanted: &str) -> QueryError {
    QueryError::at(column, format_args!("this is {}, expected {wanted}", found.kind()))
}

/// Returns the nesting depth of a condition's operators.
fn depth(condition: &Condition) -> usize {
    let inner = match condition {
        Condition::Const(_)
        | Condition::In { .. }
        | Condition::Defined(_)
        | Condition::Provenance { .. } => 0,
        Condition::Compare(compare) => {
            numeric_depth(&compare.left).max(numeric_depth(&compare.right))
        }
        Condition::Not(inner) => depth(inner),
        Condition::And(all) | Condition::Or(all) => all.iter().map(depth).max().unwrap_or(0),
    };
    inner.saturating_add(1)
}

fn numeric_depth(numeric: &Numeric) -> usize {
    let inner = match numeric {
        Numeric::Literal(_) | Numeric::Attribute(_) => 0,
        Numeric::Negated(inner) => numeric_depth(inner),
        Numeric::Sum(sides)
        | Numeric::Difference(sides)
        | Numeric::Product(sides)
        | Numeric::Quotient(sides) => numeric_depth(&sides.0).max(numeric_depth(&sides.1)),
    };
    inner.saturating_add(1)
}
