//! Decodes the parts of a frame that the state needs.

use fanfare_log::{Frame, FrameHeader};

use super::ApplyError;
use crate::{
    format::{entry, filler},
    state::command::{self, Command},
};

pub(super) enum FrameContent {
    Entry,
    Filler,
    Command(Command),
}

impl FrameContent {
    /// Decodes a frame. Commands are also decoded during replay, so an unknown one fails the group as soon as it is
    /// read.
    pub(super) fn decode(frame: &Frame) -> Result<Self, ApplyError> {
        let FrameHeader { kind, position, .. } = frame.header;
        let index = position.index;
        match kind {
            entry::KIND => Ok(Self::Entry),
            filler::KIND => Ok(Self::Filler),
            command::KIND => {
                let payload = frame.payload.slice(0..frame.payload.len());
                let command = Command::decode(&payload);
                command.map(Self::Command).map_err(|source| ApplyError::Decode { index, source })
            }
            kind => Err(ApplyError::UnknownKind { index, kind }),
        }
    }
}
