//! Parses the expression of an `APPLY` or a `FILTER` into instructions for a stack, so that nothing recurses later.
//!
//! From the weakest to the strongest: `||`, `&&`, `!`, comparisons, `+ -`, `* / %`, `^`, signs. Only `^` groups to the
//! right. As in Redis, a sign belongs to its number, so `-2^2` is 4.

use super::functions::ExpressionFunction;
use super::limits::{MAX_DEPTH, check_count};
use super::value::{PropertyValue, parse_number};
use crate::SearchError;
use crate::error::shown;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpressionOperator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
    Equal,
    Unequal,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

/// Jumps name the index of an instruction, and only go forward.
#[derive(Clone, Debug)]
pub(super) enum ExpressionInstruction {
    Constant(PropertyValue),
    /// Pushes the value of the row's property with this index.
    Property(usize),
    Binary(ExpressionOperator),
    /// Replaces so many arguments by the result.
    Call(ExpressionFunction, usize),
    /// Replaces a value by 1 if its truth is this one, and otherwise by 0.
    Is(bool),
    /// Pops a value. If its truth is this one, it pushes that truth and jumps.
    ShortCut(bool, usize),
    /// Pops a value, and jumps if that is false.
    JumpUnless(usize),
    Jump(usize),
}

const OR: u8 = 1;
const AND: u8 = 2;
const COMPARISON: u8 = 3;
const POWER: u8 = 6;
const SIGN: u8 = 7;

/// Each operator with its strength. One that begins with another comes first.
const OPERATORS: [(&str, u8, Option<ExpressionOperator>); 14] = [
    ("||", OR, None),
    ("&&", AND, None),
    ("==", COMPARISON, Some(ExpressionOperator::Equal)),
    ("!=", COMPARISON, Some(ExpressionOperator::Unequal)),
    ("<=", COMPARISON, Some(ExpressionOperator::AtMost)),
    (">=", COMPARISON, Some(ExpressionOperator::AtLeast)),
    ("<", COMPARISON, Some(ExpressionOperator::Less)),
    (">", COMPARISON, Some(ExpressionOperator::Greater)),
    ("+", 4, Some(ExpressionOperator::Add)),
    ("-", 4, Some(ExpressionOperator::Subtract)),
    ("*", 5, Some(ExpressionOperator::Multiply)),
    ("/", 5, Some(ExpressionOperator::Divide)),
    ("%", 5, Some(ExpressionOperator::Remainder)),
    ("^", POWER, Some(ExpressionOperator::Power)),
];

/// Gives the index of the property with a name.
type PropertyFinder<'a> = &'a mut dyn FnMut(&[u8]) -> Result<usize, SearchError>;

/// The instructions leave one value on the stack.
pub(super) fn parse_expression(text: &[u8], find: PropertyFinder) -> Result<Vec<ExpressionInstruction>, SearchError> {
    let mut parser = ExpressionParser { length: text.len(), rest: text, code: Vec::new(), find };
    parser.expression(OR, 0)?;
    if !parser.rest.trim_ascii_start().is_empty() {
        return Err(parser.syntax_error());
    }
    Ok(parser.code)
}

struct ExpressionParser<'a, 'b> {
    length: usize,
    rest: &'a [u8],
    code: Vec<ExpressionInstruction>,
    find: PropertyFinder<'b>,
}

impl<'a> ExpressionParser<'a, '_> {
    fn syntax_error(&self) -> SearchError {
        let offset = self.length - self.rest.len();
        SearchError::new(format!("ERR Syntax error at offset {offset} of an expression, near '{}'", shown(self.rest)))
    }

    fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, token: &str) -> Result<(), SearchError> {
        if self.take(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    /// Leaves room for a jump whose target is not known yet.
    fn reserve_jump(&mut self) -> usize {
        self.code.push(ExpressionInstruction::Jump(usize::MAX));
        self.code.len() - 1
    }

    /// Reads operands as long as the operators between them have at least this strength.
    fn expression(&mut self, weakest: u8, depth: usize) -> Result<(), SearchError> {
        check_count(depth, MAX_DEPTH, "levels in an expression")?;
        self.operand(depth + 1)?;
        while let Some((_, strength, operator)) =
            OPERATORS.into_iter().find(|&(token, strength, _)| strength >= weakest && self.take(token))
        {
            if let Some(operator) = operator {
                self.expression((strength + 1).min(POWER), depth + 1)?;
                self.code.push(ExpressionInstruction::Binary(operator));
            } else {
                let jump = self.reserve_jump();
                self.expression(strength + 1, depth + 1)?;
                self.code.push(ExpressionInstruction::Is(true));
                self.code[jump] = ExpressionInstruction::ShortCut(strength == OR, self.code.len());
            }
        }
        Ok(())
    }

    fn operand(&mut self, depth: usize) -> Result<(), SearchError> {
        if self.take("(") {
            self.expression(OR, depth)?;
            return self.expect(")");
        }
        if self.take("!") {
            self.expression(COMPARISON, depth)?;
            self.code.push(ExpressionInstruction::Is(false));
            return Ok(());
        }
        if let Some((_, factor)) = [("-", -1.0), ("+", 1.0)].into_iter().find(|(sign, _)| self.take(sign)) {
            self.expression(SIGN, depth)?;
            self.code.push(ExpressionInstruction::Constant(PropertyValue::number(factor)));
            self.code.push(ExpressionInstruction::Binary(ExpressionOperator::Multiply));
            return Ok(());
        }
        let instruction = match self.rest {
            [b'@', rest @ ..] => {
                self.rest = rest;
                let name = self.name()?;
                ExpressionInstruction::Property((self.find)(&name)?)
            }
            [quote @ (b'"' | b'\''), rest @ ..] => {
                self.rest = rest;
                let text = self.unescaped(|byte| byte != *quote);
                self.rest = self.rest.get(1..).ok_or_else(|| self.syntax_error())?;
                ExpressionInstruction::Constant(PropertyValue::text(text))
            }
            [b'0'..=b'9' | b'.', ..] => ExpressionInstruction::Constant(PropertyValue::number(self.number()?)),
            _ => match &*String::from_utf8_lossy(&self.name()?).to_ascii_lowercase() {
                name if self.take("(") => return self.call(name, depth),
                "inf" => ExpressionInstruction::Constant(PropertyValue::number(f64::INFINITY)),
                "null" => ExpressionInstruction::Constant(PropertyValue::NULL),
                name => {
                    let name = shown(name.as_bytes());
                    return Err(SearchError::new(format!("ERR Unknown symbol '{name}': a property begins with @")));
                }
            },
        };
        self.code.push(instruction);
        Ok(())
    }

    /// Reads what follows the opening bracket.
    fn call(&mut self, name: &str, depth: usize) -> Result<(), SearchError> {
        if name == "case" {
            return self.case(depth);
        }
        let mut count = 0;
        while !self.take(")") {
            if count > 0 {
                self.expect(",")?;
            }
            self.expression(OR, depth)?;
            count += 1;
        }
        self.code.push(ExpressionInstruction::Call(ExpressionFunction::named(name, count)?, count));
        Ok(())
    }

    /// Only the chosen branch is evaluated, so the other one cannot fail.
    fn case(&mut self, depth: usize) -> Result<(), SearchError> {
        self.expression(OR, depth)?;
        self.expect(",")?;
        let to_second = self.reserve_jump();
        self.expression(OR, depth)?;
        self.expect(",")?;
        let to_end = self.reserve_jump();
        self.expression(OR, depth)?;
        self.code[to_second] = ExpressionInstruction::JumpUnless(to_end + 1);
        self.code[to_end] = ExpressionInstruction::Jump(self.code.len());
        self.expect(")")
    }

    fn name(&mut self) -> Result<Vec<u8>, SearchError> {
        let name = self.unescaped(|byte| byte.is_ascii_alphanumeric() || b"_\\".contains(&byte) || !byte.is_ascii());
        if name.is_empty() { Err(self.syntax_error()) } else { Ok(name) }
    }

    /// Reads bytes while they belong. A backslash makes the punctuation or space behind it belong.
    fn unescaped(&mut self, belongs: impl Fn(u8) -> bool) -> Vec<u8> {
        let mut text = Vec::new();
        loop {
            let (byte, rest) = match self.rest {
                [b'\\', byte, rest @ ..] if byte.is_ascii_punctuation() || byte.is_ascii_whitespace() => (byte, rest),
                [byte, rest @ ..] if belongs(*byte) => (byte, rest),
                _ => return text,
            };
            text.push(*byte);
            self.rest = rest;
        }
    }

    fn number(&mut self) -> Result<f64, SearchError> {
        let text: &'a [u8] = self.rest;
        let belongs = |index: &usize| match text[*index] {
            b'+' | b'-' => text[index - 1].eq_ignore_ascii_case(&b'e'),
            byte => byte.is_ascii_digit() || b".eE".contains(&byte),
        };
        let (number, rest) = text.split_at((0..text.len()).take_while(belongs).count());
        let number = parse_number(number).ok_or_else(|| self.syntax_error())?;
        self.rest = rest;
        Ok(number)
    }
}
