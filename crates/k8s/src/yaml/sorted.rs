//! The order in which go-yaml writes keys: digits compare by numeric value, and letters sort last.

use serde_json::{Map, Value};

pub(super) fn sorted_keys(map: &Map<String, Value>) -> Vec<(&String, &Value)> {
    merge_sorted(map.iter().collect())
}

/// A merge sort. The order is not transitive (`2`, `12` and `1a` form a cycle), and the standard
/// library's sorts may panic on such an order.
fn merge_sorted<T>(mut all: Vec<(&String, T)>) -> Vec<(&String, T)> {
    if all.len() < 2 {
        return all;
    }
    let second = merge_sorted(all.split_off(all.len() / 2));
    let mut merged = Vec::with_capacity(all.len() + second.len());
    let (mut first, mut second) =
        (merge_sorted(all).into_iter().peekable(), second.into_iter().peekable());
    while let (Some(a), Some(b)) = (first.peek(), second.peek()) {
        merged.extend(if is_less(b.0, a.0) { second.next() } else { first.next() });
    }
    merged.extend(first.chain(second));
    merged
}

fn is_less(a: &str, b: &str) -> bool {
    let same =
        a.chars().zip(b.chars()).take_while(|(a, b)| a == b).map(|(a, _)| a.len_utf8()).sum();
    let (before, rest_a) = a.split_at(same);
    let (_, rest_b) = b.split_at(same);
    let (Some(x), Some(y)) = (rest_a.chars().next(), rest_b.chars().next()) else {
        return rest_a.is_empty() && !rest_b.is_empty();
    };
    match (x.is_alphabetic(), y.is_alphabetic()) {
        (true, true) => return x < y,
        (false, false) => {}
        (_, y_is_letter) => return y_is_letter,
    }
    // A zero is significant unless it is a leading zero of the number.
    let digits_before = before.chars().rev().take_while(char::is_ascii_digit);
    let counts = (x == '0' || y == '0') && digits_before.into_iter().any(|digit| digit != '0');
    let (value_a, len_a) = leading_number(rest_a, counts);
    let (value_b, len_b) = leading_number(rest_b, counts);
    (value_a, len_a, x) < (value_b, len_b, y)
}

/// The value and the number of the leading digits of `text`.
fn leading_number(text: &str, after_digits: bool) -> (i64, usize) {
    let digits = text.bytes().take_while(u8::is_ascii_digit);
    digits.fold((i64::from(after_digits), 0), |(value, len), digit| {
        (value.wrapping_mul(10).wrapping_add(i64::from(digit - b'0')), len + 1)
    })
}
