//! Configuration errors.

/// The reason why a configuration is rejected. The message names the key and the remedy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("cannot read the configuration file {path}")]
    Read {
        path: String,
        #[source]
        source: std::io::Error,
    },
    #[error("{origin}: {problem}")]
    Parse { origin: String, problem: String },
    #[error("{key} = {value}: {problem}")]
    Value { key: &'static str, value: String, problem: &'static str },
}
