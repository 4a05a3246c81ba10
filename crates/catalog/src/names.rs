//! Validation of names and text fields. These rules run when commands are applied, so they are part of the log format:
//! tightening one would make replicas on different versions diverge.

use crate::{ChangeError, ObjectKind};

const NAME_BYTES_MAX: usize = 63;
const EVENT_TYPE_BYTES_MAX: usize = 255;
const SCHEMA_ID_BYTES_MAX: usize = 128;
const ACCOUNT_NAME_BYTES_MAX: usize = 128;
const DESCRIPTION_BYTES_MAX: usize = 1024;

pub(crate) fn check_event_type(field: &str, name: &str) -> Result<(), ChangeError> {
    check(field, name, EVENT_TYPE_BYTES_MAX, "._-/:")
}

pub(crate) fn check_schema_id(field: &str, id: &str) -> Result<(), ChangeError> {
    check(field, id, SCHEMA_ID_BYTES_MAX, "._-")
}

/// Returns whether `text` is a valid sink or subscription name.
#[must_use]
pub fn is_valid_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    text.len() <= NAME_BYTES_MAX
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && text.bytes().all(is_allowed)
        && !looks_like_id(text)
}

/// Returns whether `text` is two letters followed by 32 hex digits, in either case.
fn looks_like_id(text: &str) -> bool {
    text.as_bytes().split_at_checked(2).is_some_and(|(prefix, digits)| {
        prefix.iter().all(u8::is_ascii_alphabetic)
            && digits.len() == 32
            && digits.iter().all(u8::is_ascii_hexdigit)
    })
}

/// Checks the optional name of a sink or subscription. `taken` yields the names of the account's other objects of that
/// kind.
pub(crate) fn check_unique_name<'a>(
    kind: ObjectKind,
    name: Option<&str>,
    mut taken: impl Iterator<Item = &'a str>,
) -> Result<(), ChangeError> {
    let Some(name) = name else { return Ok(()) };
    if !is_valid_name(name) {
        let problem = format!(
            "must start with a lowercase letter, contain at most {NAME_BYTES_MAX} lowercase letters, digits, \
             hyphens, underscores and periods, and not look like an ID"
        );
        return Err(ChangeError::invalid(format!("{kind}.name"), problem));
    }
    if taken.any(|other| other == name) {
        return Err(ChangeError::NameTaken { kind, name: name.to_owned() });
    }
    Ok(())
}

/// Accepts any text that prints on one line and cannot be mistaken for an ID.
pub(crate) fn check_account_name(field: &str, name: &str) -> Result<(), ChangeError> {
    if name.is_empty() || name.len() > ACCOUNT_NAME_BYTES_MAX {
        return Err(ChangeError::invalid(field, format!("must be 1 to {ACCOUNT_NAME_BYTES_MAX} bytes long")));
    }
    if name.trim() != name || name.chars().any(char::is_control) {
        let problem = "must not start or end with whitespace, or contain control characters";
        return Err(ChangeError::invalid(field, problem));
    }
    if looks_like_id(name) {
        return Err(ChangeError::invalid(field, "must not look like an ID (two letters and 32 hex digits)"));
    }
    Ok(())
}

pub(crate) fn check_description(field: &str, text: &str) -> Result<(), ChangeError> {
    check_bytes(field, text, DESCRIPTION_BYTES_MAX)
}

pub(crate) fn check_bytes(field: &str, text: &str, bytes_max: usize) -> Result<(), ChangeError> {
    if text.len() > bytes_max {
        let problem = format!("is {} bytes long, but the limit is {bytes_max} bytes", text.len());
        return Err(ChangeError::invalid(field, problem));
    }
    Ok(())
}

fn check(field: &str, name: &str, bytes_max: usize, punctuation: &str) -> Result<(), ChangeError> {
    if name.is_empty() || name.len() > bytes_max {
        return Err(ChangeError::invalid(field, format!("must have 1 to {bytes_max} characters")));
    }
    match name
        .chars()
        .find(|&character| !character.is_ascii_alphanumeric() && !punctuation.contains(character))
    {
        Some(character) => {
            let problem =
                format!("must not contain {character:?}: use letters, digits and any of {punctuation}");
            Err(ChangeError::invalid(field, problem))
        }
        None => Ok(()),
    }
}
