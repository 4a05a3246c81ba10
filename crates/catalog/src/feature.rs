//! The version gate for rolling upgrades.
//!
//! A cluster has one format version, which `fanfare cluster upgrade` raises once every node runs the new binary. Until
//! then, nodes must not write or send anything that the previous binary cannot read. To add such a thing, add a
//! [`Feature`] with the next version, point [`FORMAT_VERSION`] at it, and return it from `Change::requires`. Code
//! outside the catalog checks [`ClusterView::supports`](crate::ClusterView::supports). A new sink kind or sink setting
//! declares the version with the `format_version` option in `sink.proto` instead.

/// The highest cluster format version that this binary supports.
#[cfg(not(test))]
pub const FORMAT_VERSION: u32 = Feature::Baseline.version();
/// Unit tests act as a binary that is one version ahead of a new cluster, so that they can exercise the gate.
#[cfg(test)]
pub const FORMAT_VERSION: u32 = Feature::Future.version();

/// A capability that every node must have before any node may use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Everything that the first release supports.
    Baseline,
    /// Stands in for a feature of a later release.
    #[cfg(test)]
    Future,
}

impl Feature {
    /// Returns the cluster format version that introduces the feature. A released number never changes.
    #[must_use]
    pub const fn version(self) -> u32 {
        match self {
            Self::Baseline => 1,
            #[cfg(test)]
            Self::Future => 2,
        }
    }
}
