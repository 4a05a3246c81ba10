//! Schema settings that the catalog stores and the compatibility check applies.

use serde::{Deserialize, Serialize};

/// The compatibility rule for new versions of a schema. The names match those of Confluent Schema Registry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Compatibility {
    /// The new version accepts all data of the previous version.
    #[default]
    Backward,
    /// The previous version accepts all data of the new version.
    Forward,
    /// Both backward and forward compatible.
    Full,
    /// New versions are not checked.
    None,
}
