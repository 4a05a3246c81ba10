//! Variables of the environment that make another run of a suite.

use std::{env, num::ParseIntError, str::FromStr};

use anyhow::Context;

/// The number that `variable` has, or `otherwise` if it is not set.
///
/// # Errors
/// If the value is no number.
pub fn number<N: FromStr<Err = ParseIntError>>(variable: &str, otherwise: N) -> anyhow::Result<N> {
    let given = env::var(variable).ok();
    given.map_or(Ok(otherwise), |text| text.parse().with_context(|| format!("{variable}={text}")))
}
