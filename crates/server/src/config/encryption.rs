//! The keys that encrypt the catalog. They are no part of the configuration, which `serve --check` prints.

use std::{env, fs, path::Path};

use fanfare_catalog::EncryptionKeys;

use super::error::ConfigError;

/// Holds the lines of the file, separated by commas.
const VARIABLE: &str = "FANFARE_ENCRYPTION_KEYS";

/// The keys of `file`, or of the variable if the path is empty.
pub(super) fn keys(file: &Path) -> Result<EncryptionKeys, ConfigError> {
    let setting = format!("node.encryption_keys_file = {}", file.display());
    let (origin, text) = match (env::var_os(VARIABLE), file.as_os_str().is_empty()) {
        (None, true) => return Ok(EncryptionKeys::default()),
        (None, false) => (setting, fs::read_to_string(file).map_err(|error| error.to_string())),
        (Some(keys), true) => (VARIABLE.to_owned(), Ok(keys.to_string_lossy().replace(',', "\n"))),
        (Some(_), false) => (setting, Err(format!("{VARIABLE} is set, too: give one of them"))),
    };
    text.and_then(|text| EncryptionKeys::parse(&text).map_err(|error| error.to_string()))
        .map_err(|problem| ConfigError::Parse { origin, problem })
}
