//! Loads the catalog's encryption keys. They are kept out of the configuration because `serve --check` prints it.

use std::{env, fs, path::Path};

use fanfare_catalog::EncryptionKeys;

use super::error::ConfigError;

/// An alternative to the key file, with commas in place of line breaks.
const VARIABLE: &str = "FANFARE_ENCRYPTION_KEYS";

/// Reads the keys from `file`, or from the environment variable if the path is empty.
pub(super) fn keys(file: &Path) -> Result<EncryptionKeys, ConfigError> {
    let setting = format!("node.encryption_keys_file = {}", file.display());
    let (origin, text) = match (env::var_os(VARIABLE), file.as_os_str().is_empty()) {
        (None, true) => return Ok(EncryptionKeys::default()),
        (None, false) => (setting, fs::read_to_string(file).map_err(|error| error.to_string())),
        (Some(keys), true) => (VARIABLE.to_owned(), Ok(keys.to_string_lossy().replace(',', "\n"))),
        (Some(_), false) => (setting, Err(format!("{VARIABLE} is also set; use only one of them"))),
    };
    text.and_then(|text| EncryptionKeys::parse(&text).map_err(|error| error.to_string()))
        .map_err(|problem| ConfigError::Parse { origin, problem })
}
