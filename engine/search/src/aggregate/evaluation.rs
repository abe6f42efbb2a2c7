//! Runs the instructions of an expression on a row, and defines the operators. It can pause after each instruction.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::expression::{ExpressionInstruction, ExpressionOperator};
use super::limits::{MAX_ROW_BYTES, MAX_VALUE_BYTES, check_size, units_for};
use super::value::{PropertyScalar, PropertyValue};
use crate::{SearchError, SearchMeter};

const BALANCED: &str = "the parser puts operands before their instruction";

pub(super) async fn evaluate<'a>(
    code: &'a [ExpressionInstruction],
    row: &'a [PropertyValue],
    meter: &mut SearchMeter,
) -> Result<Cow<'a, PropertyValue>, SearchError> {
    let mut stack: Vec<Cow<PropertyValue>> = Vec::new();
    let (mut next, mut made_bytes) = (0, 0);
    while let Some(instruction) = code.get(next) {
        next += 1;
        let mut units = 1;
        match instruction {
            ExpressionInstruction::Constant(value) => stack.push(Cow::Borrowed(value)),
            ExpressionInstruction::Property(index) => stack.push(Cow::Borrowed(&row[*index])),
            ExpressionInstruction::Binary(operator) => {
                let (right, left) = (stack.pop().expect(BALANCED), stack.pop().expect(BALANCED));
                units = units_for(left.memory_bytes() + right.memory_bytes());
                stack.push(Cow::Owned(operate(*operator, &left, &right)?));
            }
            ExpressionInstruction::Call(function, count) => {
                let first = stack.len() - count;
                let result = function.call(&stack[first..])?;
                let bytes = result.memory_bytes();
                made_bytes += bytes;
                check_size(made_bytes, MAX_ROW_BYTES, "the results inside an expression")?;
                units = 16 + (bytes + stack.drain(first..).map(|value| value.memory_bytes()).sum::<usize>()) / 2;
                stack.push(Cow::Owned(result));
            }
            ExpressionInstruction::Is(truth) => {
                let is_so = stack.pop().expect(BALANCED).is_true() == *truth;
                stack.push(Cow::Owned(PropertyValue::truth(is_so)));
            }
            ExpressionInstruction::ShortCut(truth, target) => {
                if stack.pop().expect(BALANCED).is_true() == *truth {
                    stack.push(Cow::Owned(PropertyValue::truth(*truth)));
                    next = *target;
                }
            }
            ExpressionInstruction::JumpUnless(target) => {
                if !stack.pop().expect(BALANCED).is_true() {
                    next = *target;
                }
            }
            ExpressionInstruction::Jump(target) => next = *target,
        }
        meter.work(units).await?;
    }
    Ok(stack.pop().expect(BALANCED))
}

/// The result of an `APPLY` as the value of a property, and its bytes.
pub(super) fn applied(result: Cow<PropertyValue>) -> Result<(PropertyValue, usize), SearchError> {
    let bytes = result.memory_bytes();
    check_size(bytes, MAX_VALUE_BYTES, "the result of an expression")?;
    Ok((if result.is_absent() { PropertyValue::NULL } else { result.into_owned() }, bytes))
}

fn not_a_number() -> SearchError {
    SearchError::new("ERR Could not convert a value to a number")
}

fn operate(
    operator: ExpressionOperator,
    left: &PropertyValue,
    right: &PropertyValue,
) -> Result<PropertyValue, SearchError> {
    use ExpressionOperator as Operator;
    let arithmetic = |compute: fn(f64, f64) -> f64| {
        if left.is_absent() || right.is_absent() {
            return Ok(PropertyValue::NULL);
        }
        let (left, right) = left.as_number().zip(right.as_number()).ok_or_else(not_a_number)?;
        Ok(PropertyValue::number(compute(left, right)))
    };
    let ordered = |holds: fn(Ordering) -> bool| Ok(PropertyValue::truth(compare(left, right)?.is_some_and(holds)));
    let is_equal = || left.is_absent() && right.is_absent() || compare(left, right) == Ok(Some(Ordering::Equal));
    match operator {
        Operator::Add => arithmetic(|a, b| a + b),
        Operator::Subtract => arithmetic(|a, b| a - b),
        Operator::Multiply => arithmetic(|a, b| a * b),
        // As in Redis, a division by zero gives no infinity.
        Operator::Divide => arithmetic(|a, b| if b == 0.0 { f64::NAN } else { a / b }),
        Operator::Remainder => arithmetic(|a, b| a % b),
        Operator::Power => arithmetic(f64::powf),
        Operator::Equal => Ok(PropertyValue::truth(is_equal())),
        Operator::Unequal => Ok(PropertyValue::truth(!is_equal())),
        Operator::Less => ordered(Ordering::is_lt),
        Operator::AtMost => ordered(Ordering::is_le),
        Operator::Greater => ordered(Ordering::is_gt),
        Operator::AtLeast => ordered(Ordering::is_ge),
    }
}

/// Absent values and NaN have no order. A text beside a number must be a number.
fn compare(left: &PropertyValue, right: &PropertyValue) -> Result<Option<Ordering>, SearchError> {
    use PropertyValue::{List, One};
    match (left, right) {
        _ if left.is_absent() || right.is_absent() => Ok(None),
        (One(PropertyScalar::Text(left)), One(PropertyScalar::Text(right))) => Ok(Some(left.cmp(right))),
        (List(_), _) | (_, List(_)) => Ok(Some(left.items().cmp(right.items()))),
        _ => left.as_number().zip(right.as_number()).map(|(a, b)| a.partial_cmp(&b)).ok_or_else(not_a_number),
    }
}
