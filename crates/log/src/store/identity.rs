//! The data directory's identity, and the initialization of new directories.

use std::{path::Path, sync::Arc};

use fanfare_codec::{Malformed, Reader, Writer};
use fanfare_environment::Environment;

use crate::{
    error::{Fatal, OpenError},
    fs::FileSystem,
    journal::Journal,
    store::{
        layout::{FILES_DIR, LOGS_DIR, POOL_DIR},
        sealed_file::{self, TEMPORARY_SUFFIX},
    },
};

const IDENTITY_NAME: &str = "identity";
/// The format version of the whole data directory, including the records that other crates store in it. Raise it
/// whenever existing directories become unreadable, so that they are rejected at startup.
const IDENTITY_VERSION: u32 = 3;

/// The identity of a data directory, assigned when it is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: [u8; 16],
    pub node: u64,
    pub incarnation: [u8; 16],
}

/// The cluster ID and node ID for a new node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterMember {
    pub cluster: [u8; 16],
    pub node: u64,
}

impl ClusterMember {
    /// Returns the IDs for the first node of a new cluster.
    #[must_use]
    pub fn first(environment: &Environment) -> Self {
        Self { cluster: random_id(environment), node: 1 }
    }
}

fn random_id(environment: &Environment) -> [u8; 16] {
    let mut bytes = [0; 16];
    environment.random().fill(&mut bytes);
    bytes
}

impl Identity {
    fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        out.bytes(&self.cluster).u64(self.node).bytes(&self.incarnation);
        out.finish()
    }

    fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut fields = Reader::new(bytes, "identity");
        let identity = Self { cluster: fields.array()?, node: fields.u64()?, incarnation: fields.array()? };
        fields.finish()?;
        Ok(identity)
    }
}

/// Returns the identity and journal of `dir`. If it is not a data directory yet, initializes it with the IDs from
/// `member`.
pub(super) fn open_or_create(
    environment: &Environment,
    fs: &Arc<dyn FileSystem>,
    dir: &Path,
    segment_bytes: u64,
    member: impl FnOnce() -> ClusterMember,
) -> Result<(Identity, Journal), OpenError> {
    let path = dir.join(IDENTITY_NAME);
    if let Some((version, content)) = sealed_file::load(&**fs, &path)? {
        if version != IDENTITY_VERSION {
            let path = dir.display().to_string();
            return Err(OpenError::UnsupportedFormat { path, found: version, supported: IDENTITY_VERSION });
        }
        let identity =
            Identity::decode(&content).map_err(|_| OpenError::corrupt(&path, 0, "identity is malformed"))?;
        let journal = Journal::open(environment, fs.clone(), dir, segment_bytes)?;
        return Ok((identity, journal));
    }
    for name in [LOGS_DIR, POOL_DIR, FILES_DIR] {
        let inner = dir.join(name);
        fs.create_dir(&inner).map_err(|error| Fatal::new("create directory", &inner, &error))?;
        let names = fs.list(&inner).map_err(|error| Fatal::new("list", &inner, &error))?;
        if !names.is_empty() {
            return Err(OpenError::corrupt(
                &path,
                0,
                "the identity file is missing, but the directory contains data",
            ));
        }
    }
    sync_ancestors(&**fs, dir)?;
    let journal = Journal::create(environment, fs.clone(), dir, segment_bytes)?;
    let ClusterMember { cluster, node } = member();
    let identity = Identity { cluster, node, incarnation: random_id(environment) };
    let temporary = dir.join(format!("{IDENTITY_NAME}{TEMPORARY_SUFFIX}"));
    let bytes = sealed_file::encode(IDENTITY_VERSION, &identity.encode());
    // Write the identity last. A directory without one holds no data, so initialization can be repeated after a crash.
    sealed_file::replace(&**fs, &path, &temporary, &bytes)?;
    Ok((identity, journal))
}

/// Makes the directory entries of `dir` and its ancestors durable. The last ancestor of a relative path is the empty
/// path, which means the current directory.
fn sync_ancestors(fs: &dyn FileSystem, dir: &Path) -> Result<(), Fatal> {
    for ancestor in dir.ancestors().skip(1) {
        let ancestor = if ancestor.as_os_str().is_empty() { Path::new(".") } else { ancestor };
        fs.sync_dir(ancestor).map_err(|error| Fatal::new("sync directory", ancestor, &error))?;
    }
    Ok(())
}
