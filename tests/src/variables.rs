//! Environment variables that adjust a test run.

use std::{env, num::ParseIntError, str::FromStr};

use anyhow::Context;

/// Parses the environment variable `variable` as a number, or returns `otherwise` if it is not set.
pub fn number<N: FromStr<Err = ParseIntError>>(variable: &str, otherwise: N) -> anyhow::Result<N> {
    let given = env::var(variable).ok();
    given.map_or(Ok(otherwise), |text| text.parse().with_context(|| format!("{variable}={text}")))
}
