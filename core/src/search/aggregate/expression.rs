//! The expressions of APPLY and FILTER.

use std::cmp::Ordering;

use bytes::Bytes;

use super::functions::{self, Function};
use super::value::{Spend, Value};
use crate::resp::number::parse_double;
use crate::resp::{Reply, refusal};
use crate::search::arguments::{at_most, is, shown};
use crate::search::text;

/// The deepest nesting. Parsing recurses once for each level of precedence at each depth.
const DEPTH_MAX: usize = 32;

/// The most operands of an expression. RedisVL's router sends five for each route.
const OPERANDS_MAX: usize = 16_384;

/// By rising precedence. An operator stands before any that is its prefix.
const OPERATORS: [&[(&str, Operator)]; 6] = [
    &[("||", Operator::Or)],
    &[("&&", Operator::And)],
    &[
        ("==", Operator::Compare(Ordering::is_eq)),
        ("!=", Operator::Compare(Ordering::is_ne)),
        ("<=", Operator::Compare(Ordering::is_le)),
        (">=", Operator::Compare(Ordering::is_ge)),
        ("<", Operator::Compare(Ordering::is_lt)),
        (">", Operator::Compare(Ordering::is_gt)),
    ],
    &[
        ("+", Operator::Compute(|a, b| a + b)),
        ("-", Operator::Compute(|a, b| a - b)),
    ],
    &[
        ("*", Operator::Compute(|a, b| a * b)),
        ("/", Operator::Compute(|a, b| a / b)),
        ("%", Operator::Compute(|a, b| a % b)),
    ],
    &[("^", Operator::Compute(libm::pow))],
];

#[derive(Debug)]
pub(super) enum Expression {
    Constant(Value),
    Property {
        column: usize,
        name: Bytes,
    },
    Exists(usize),
    Not(Box<Expression>),
    Negative(Box<Expression>),
    /// Operators of one precedence, from the left. It is flat so that its length costs no stack.
    Chain(Box<Expression>, Vec<(Operator, Expression)>),
    /// A condition, and the results if it holds and if not.
    Case(Box<[Expression; 3]>),
    Call(&'static Function, Vec<Expression>),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Operator {
    Or,
    And,
    Compare(fn(Ordering) -> bool),
    Compute(fn(f64, f64) -> f64),
}

/// What the names in an expression stand for.
pub(super) trait Scope {
    fn column(&mut self, name: &[u8]) -> Result<usize, Reply>;
    fn parameter(&mut self, name: &[u8]) -> Result<Bytes, Reply>;
}

impl Expression {
    pub(super) fn parse(text: &[u8], scope: &mut dyn Scope) -> Result<Expression, Reply> {
        let mut parser = Parser {
            len: text.len(),
            rest: text,
            scope,
            depth: 0,
            operands: 0,
        };
        let expression = parser.chain(0)?;
        if !parser.rest.trim_ascii().is_empty() {
            return Err(parser.syntax_error());
        }
        Ok(expression)
    }

    pub(super) fn evaluate(&self, row: &[Value], spend: Spend<'_>) -> Result<Value, Reply> {
        let value = match self {
            Expression::Constant(value) => value.clone(),
            Expression::Property { column, name } => match &row[*column] {
                Value::Missing => {
                    return refusal(format!(
                        "Could not find the value for a parameter name, consider using EXISTS if \
                         applicable for {}",
                        shown(name)
                    ));
                }
                value => value.clone(),
            },
            Expression::Exists(column) => (!row[*column].is_absent()).into(),
            Expression::Not(operand) => (!operand.evaluate(row, spend)?.is_true()).into(),
            Expression::Negative(operand) => {
                (-functions::number(&operand.evaluate(row, spend)?)?).into()
            }
            Expression::Chain(first, others) => {
                let mut value = first.evaluate(row, spend)?;
                for (operator, operand) in others {
                    value = operator.apply(&value, || operand.evaluate(row, spend))?;
                }
                value
            }
            Expression::Case(parts) => {
                let [condition, then, otherwise] = &**parts;
                let chosen = if condition.evaluate(row, spend)?.is_true() {
                    then
                } else {
                    otherwise
                };
                chosen.evaluate(row, spend)?
            }
            Expression::Call(function, arguments) => {
                let values = arguments
                    .iter()
                    .map(|argument| argument.evaluate(row, spend));
                function.call(&values.collect::<Result<Vec<_>, _>>()?)?
            }
        };
        spend(value.bytes())?;
        Ok(value)
    }
}

impl Operator {
    fn apply(
        self,
        left: &Value,
        right: impl FnOnce() -> Result<Value, Reply>,
    ) -> Result<Value, Reply> {
        Ok(match self {
            Operator::Or => (left.is_true() || right()?.is_true()).into(),
            Operator::And => (left.is_true() && right()?.is_true()).into(),
            // Values without an order are only unequal.
            Operator::Compare(holds) => {
                let is_inequality = holds(Ordering::Less) && holds(Ordering::Greater);
                compare(left, &right()?).map_or(is_inequality, holds).into()
            }
            Operator::Compute(compute) => {
                compute(functions::number(left)?, functions::number(&right()?)?).into()
            }
        })
    }
}

/// A text is compared with a number as a number.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::Number(..), _) | (_, Value::Number(..)) => {
            let number = left.number()?;
            let order = number.partial_cmp(&right.number()?)?;
            // A literal or a result is rounded already.
            let is_rounded = [left, right]
                .iter()
                .any(|it| matches!(it, Value::Number(_, None)));
            Some(if is_rounded {
                order
            } else {
                order.then_with(|| left.order_of_digits(right, number))
            })
        }
        _ => (left.is_absent() == right.is_absent()).then(|| left.cmp(right)),
    }
}

struct Parser<'a> {
    len: usize,
    rest: &'a [u8],
    scope: &'a mut dyn Scope,
    depth: usize,
    operands: usize,
}

impl<'a> Parser<'a> {
    fn chain(&mut self, level: usize) -> Result<Expression, Reply> {
        let Some(operators) = OPERATORS.get(level) else {
            return self.operand();
        };
        let first = self.chain(level + 1)?;
        let mut others = Vec::new();
        while let Some((_, operator)) = operators.iter().find(|(token, _)| self.accept(token)) {
            others.push((*operator, self.chain(level + 1)?));
        }
        Ok(if others.is_empty() {
            first
        } else {
            Expression::Chain(Box::new(first), others)
        })
    }

    fn operand(&mut self) -> Result<Expression, Reply> {
        self.depth += 1;
        self.operands += 1;
        at_most(self.depth, DEPTH_MAX, "levels of nesting in an expression")?;
        at_most(self.operands, OPERANDS_MAX, "operands in an expression")?;
        let operand = if self.accept("(") {
            let inner = self.chain(0)?;
            self.expect(")")?;
            inner
        } else if self.accept("!") {
            Expression::Not(Box::new(self.operand()?))
        } else if self.accept("-") {
            Expression::Negative(Box::new(self.operand()?))
        } else if self.accept("+") {
            self.operand()?
        } else if self.accept("@") {
            let name = self.name()?;
            Expression::Property {
                column: self.scope.column(&name)?,
                name: name.into(),
            }
        } else if self.accept("$") {
            let name = self.name()?;
            Expression::Constant(Value::Text(self.scope.parameter(&name)?))
        } else {
            match self.rest {
                [quote @ (b'"' | b'\''), ..] => self.string(*quote)?,
                [b'0'..=b'9' | b'.', ..] => self.number()?,
                _ => self.call()?,
            }
        };
        self.depth -= 1;
        Ok(operand)
    }

    fn string(&mut self, quote: u8) -> Result<Expression, Reply> {
        let mut content = Vec::new();
        self.take(1);
        loop {
            match *self.rest {
                [b'\\', byte, ..] if !byte.is_ascii_alphanumeric() => content.push(self.take(2)[1]),
                [byte, ..] if byte == quote => break,
                [_, ..] => content.push(self.take(1)[0]),
                [] => return Err(self.syntax_error()),
            }
        }
        self.take(1);
        Ok(Expression::Constant(Value::Text(content.into())))
    }

    fn number(&mut self) -> Result<Expression, Reply> {
        let goes_on = |pair: &&[u8]| {
            matches!(
                pair,
                [_, b'0'..=b'9' | b'.' | b'e' | b'E'] | [b'e' | b'E', b'+' | b'-']
            )
        };
        let len = 1 + self.rest.windows(2).take_while(goes_on).count();
        let number = parse_double(&self.rest[..len]).ok_or_else(|| self.syntax_error())?;
        self.take(len);
        Ok(Expression::Constant(number.into()))
    }

    /// A function's call, or a constant with a name.
    fn call(&mut self) -> Result<Expression, Reply> {
        let name = self.name()?;
        if !self.accept("(") {
            return match &name[..] {
                name if is(name, "NULL") => Ok(Expression::Constant(Value::Null)),
                name if is(name, "inf") => Ok(Expression::Constant(f64::INFINITY.into())),
                name => refusal(format!("Unknown symbol '{}'", shown(name))),
            };
        }
        let mut arguments = Vec::new();
        while !self.accept(")") {
            if !arguments.is_empty() {
                self.expect(",")?;
            }
            arguments.push(self.chain(0)?);
        }
        let misused = || Reply::error(format!("Invalid arguments for function '{}'", shown(&name)));
        if is(&name, "exists") {
            let [Expression::Property { column, .. }] = arguments[..] else {
                return Err(misused());
            };
            return Ok(Expression::Exists(column));
        }
        if is(&name, "case") {
            return arguments
                .try_into()
                .map(Expression::Case)
                .map_err(|_| misused());
        }
        let function = Function::find(&name)?;
        if !function.arity.contains(&arguments.len()) {
            return Err(misused());
        }
        Ok(Expression::Call(function, arguments))
    }

    fn name(&mut self) -> Result<Vec<u8>, Reply> {
        match text::word_len(self.rest) {
            0 => Err(self.syntax_error()),
            len => Ok(text::unescape(self.take(len))),
        }
    }

    fn take(&mut self, len: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        taken
    }

    /// Skips spaces, and takes `token` if it is next.
    fn accept(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        let is_next = self.rest.starts_with(token.as_bytes());
        if is_next {
            self.take(token.len());
        }
        is_next
    }

    fn expect(&mut self, token: &str) -> Result<(), Reply> {
        if self.accept(token) {
            Ok(())
        } else {
            Err(self.syntax_error())
        }
    }

    fn syntax_error(&self) -> Reply {
        let offset = self.len - self.rest.len();
        Reply::error(format!(
            "Syntax error at offset {offset} near '{}'",
            shown(self.rest)
        ))
    }
}
