//! Restricts new files to the current user.
//!
//! The logs, checkpoints and catalog can contain events and sink secrets in plaintext.

use rustix::{fs::Mode, process::umask};

/// Makes new files and directories accessible only to the current user, regardless of the inherited umask.
pub(crate) fn restrict_umask() {
    umask(Mode::RWXG | Mode::RWXO);
}

#[cfg(test)]
mod tests;
