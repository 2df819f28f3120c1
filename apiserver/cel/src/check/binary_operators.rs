//! Type rules of the binary operators: equality, ordering, `in` and arithmetic.

use super::{CompileIssues, report_no_overload};
use crate::ast::BinaryOperator;
use crate::types::CelType;

fn is_number(kind: &CelType<'_>) -> bool {
    matches!(kind, CelType::Int | CelType::Uint | CelType::Double)
}

pub(super) fn binary<'s>(
    offset: usize,
    operator: BinaryOperator,
    left: CelType<'s>,
    right: CelType<'s>,
    problems: &mut CompileIssues,
) -> CelType<'s> {
    let unknown = left == CelType::Dyn || right == CelType::Dyn;
    let given = match operator {
        BinaryOperator::Equal | BinaryOperator::NotEqual
            if left.is_assignable_to(&right, &mut Vec::new()) =>
        {
            Some(CelType::Bool)
        }
        BinaryOperator::Less
        | BinaryOperator::LessEqual
        | BinaryOperator::Greater
        | BinaryOperator::GreaterEqual
            if unknown || are_comparable(&left, &right) =>
        {
            Some(CelType::Bool)
        }
        BinaryOperator::In => may_contain(&left, &right).then_some(CelType::Bool),
        BinaryOperator::Add
        | BinaryOperator::Subtract
        | BinaryOperator::Multiply
        | BinaryOperator::Divide
        | BinaryOperator::Modulo => arithmetic(operator, &left, &right),
        BinaryOperator::Equal
        | BinaryOperator::NotEqual
        | BinaryOperator::Less
        | BinaryOperator::LessEqual
        | BinaryOperator::Greater
        | BinaryOperator::GreaterEqual => None,
    };
    given.unwrap_or_else(|| {
        report_no_overload(offset, operator.name(), &[left, right], false, problems)
    })
}

fn are_comparable(left: &CelType<'_>, right: &CelType<'_>) -> bool {
    let orderly = matches!(
        left,
        CelType::Bool | CelType::String | CelType::Bytes | CelType::Timestamp | CelType::Duration
    );
    (is_number(left) && is_number(right)) || (orderly && left == right)
}

fn may_contain(left: &CelType<'_>, right: &CelType<'_>) -> bool {
    match right {
        CelType::Dyn => true,
        CelType::List(item) => left.is_assignable_to(item, &mut Vec::new()),
        CelType::Map(parts) => left.is_assignable_to(&parts[0], &mut Vec::new()),
        _ => false,
    }
}

fn arithmetic<'s>(
    operator: BinaryOperator,
    left: &CelType<'s>,
    right: &CelType<'s>,
) -> Option<CelType<'s>> {
    let add = operator == BinaryOperator::Add;
    let additive = add || operator == BinaryOperator::Subtract;
    Some(match (left, right) {
        (CelType::Dyn, CelType::Dyn) => CelType::Dyn,
        // Timestamps and durations can be combined with either of the two.
        (CelType::Dyn, CelType::Duration) | (CelType::Duration, CelType::Dyn) if additive => {
            CelType::Dyn
        }
        (CelType::Timestamp, CelType::Dyn) if !add && additive => CelType::Dyn,
        (CelType::Timestamp, CelType::Dyn) if add => CelType::Timestamp,
        (CelType::Dyn, CelType::Timestamp) if add => CelType::Timestamp,
        (CelType::Dyn, CelType::Timestamp) if additive => CelType::Duration,
        // Any other type only combines with itself.
        (CelType::Dyn, known) | (known, CelType::Dyn) => return arithmetic(operator, known, known),
        (CelType::Int, CelType::Int) => CelType::Int,
        (CelType::Uint, CelType::Uint) => CelType::Uint,
        (CelType::Double, CelType::Double) if operator != BinaryOperator::Modulo => CelType::Double,
        (CelType::String, CelType::String) if add => CelType::String,
        (CelType::Bytes, CelType::Bytes) if add => CelType::Bytes,
        (CelType::List(a), CelType::List(b)) if add && a.is_assignable_to(b, &mut Vec::new()) => {
            CelType::List(if **a == CelType::Dyn {
                b.clone()
            } else {
                a.clone()
            })
        }
        (CelType::Duration, CelType::Duration) if additive => CelType::Duration,
        (CelType::Timestamp, CelType::Duration) if additive => CelType::Timestamp,
        (CelType::Duration, CelType::Timestamp) if add => CelType::Timestamp,
        (CelType::Timestamp, CelType::Timestamp) if !add && additive => CelType::Duration,
        _ => return None,
    })
}
