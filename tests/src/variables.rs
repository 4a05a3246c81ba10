//! Environment variables that adjust a test run.

use std::{env, num::ParseIntError, str::FromStr};

use anyhow::Context;

/// Parses the environment variable `variable` as a number, or returns `default` if it is not set.
pub fn number<N: FromStr<Err = ParseIntError>>(variable: &str, default: N) -> anyhow::Result<N> {
    let value = env::var(variable).ok();
    value.map_or(Ok(default), |text| text.parse().with_context(|| format!("{variable}={text}")))
}
