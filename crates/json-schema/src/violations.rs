//! Locates the fields that make data invalid.
//!
//! For `anyOf` and `oneOf`, the library reports only that no alternative matched, which is often at the root of the
//! data. This module reports an error from the alternative that the producer most likely intended.

use jsonschema::{ValidationError, Validator, error::ValidationErrorKind as Kind};

use crate::{
    VIOLATIONS_MAX,
    error::{MESSAGE_CHARS_MAX, Violation, one_line},
    tree::{Borrowed, Tree, is_past_error_limit, with_error_limit},
};

/// The library collects the errors of every alternative, so their number grows exponentially with a recursive schema.
pub(crate) const ERRORS_MAX: usize = 10_000;

/// Returns one to [`VIOLATIONS_MAX`] violations for data that is invalid.
pub(crate) fn violations(validator: &Validator<Borrowed>, data: &Tree<'_>) -> Vec<Violation> {
    let errors: Vec<_> = with_error_limit(ERRORS_MAX, || validator.iter_errors(data).collect());
    let mut violations: Vec<_> =
        errors.iter().filter_map(cause).take(VIOLATIONS_MAX).map(violation).collect();
    if violations.is_empty() {
        let pointer = errors.first().map(pointer).unwrap_or_default();
        violations.push(Violation { pointer, message: "the value does not match the schema".to_owned() });
    }
    violations
}

/// How well an alternative fits a value, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// The alternative describes another type or constant.
    OtherType,
    /// The alternative requires another value for one of the members, as in a tagged union.
    OtherTag,
    Plausible,
}

/// Returns the most specific error that explains `error`, or `None` if there is no reliable one.
fn cause<'a, 'data>(error: &'a ValidationError<'data>) -> Option<&'a ValidationError<'data>> {
    let own = (!is_past_error_limit(error)).then_some(error);
    let (Kind::AnyOf { context } | Kind::OneOfNotValid { context }) = error.kind() else { return own };
    let alternatives = context.iter().filter_map(|errors| {
        let causes: Vec<_> = errors.iter().filter_map(cause).collect();
        let fit = causes.iter().map(|cause| fit(cause, depth(error))).min()?;
        // `max_by_key` returns the last of several maxima, so iterate in reverse to prefer the first.
        let deepest = causes.iter().rev().max_by_key(|cause| depth(cause))?;
        Some(((fit, depth(deepest), std::cmp::Reverse(causes.len())), *deepest))
    });
    match alternatives.rev().max_by_key(|(rank, _)| *rank) {
        Some(((Fit::OtherTag | Fit::Plausible, ..), deepest)) => Some(deepest),
        Some(((Fit::OtherType, ..), _)) | None => own,
    }
}

/// Returns what `error` implies about an alternative for the value at `value_depth`.
fn fit(error: &ValidationError<'_>, value_depth: usize) -> Fit {
    let is_constant = match error.kind() {
        Kind::Constant { .. } => true,
        Kind::Enum { options } => options.as_array().is_some_and(|options| options.len() == 1),
        _ => false,
    };
    let is_type = matches!(
        error.kind(),
        Kind::Type { .. } | Kind::FalseSchema | Kind::AnyOf { .. } | Kind::OneOfNotValid { .. }
    );
    match depth(error).saturating_sub(value_depth) {
        0 if is_type || is_constant => Fit::OtherType,
        1 if is_constant => Fit::OtherTag,
        _ => Fit::Plausible,
    }
}

fn depth(error: &ValidationError<'_>) -> usize {
    error.instance_path().as_str().matches('/').count()
}

fn pointer(error: &ValidationError<'_>) -> String {
    one_line(&error.instance_path().as_str())
}

fn violation(error: &ValidationError<'_>) -> Violation {
    let mut message = one_line(error);
    // A message starts by quoting the value, so a long value would displace the reason.
    if message.chars().count() > MESSAGE_CHARS_MAX {
        message = one_line(&error.masked_with("the value"));
    }
    Violation { pointer: pointer(error), message }
}
