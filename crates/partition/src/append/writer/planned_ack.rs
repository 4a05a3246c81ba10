//! Acknowledgements that are waiting for their entry to be applied.

use fanfare_model::Offset;

use crate::{
    AppendError, Appended,
    append::{admission::AdmissionPermit, completion::AppendCompletion},
};

/// The result to return for one append once its entry and all earlier entries are applied.
pub(super) struct PlannedAck {
    pub(super) completion: AppendCompletion,
    /// Index in the entry of the batch's first new event.
    pub(super) delta: u32,
    pub(super) has_new: bool,
    pub(super) duplicates: Vec<(u32, Offset)>,
    pub(super) conflicts: Vec<(u32, Offset)>,
    /// A duplicate or conflict refers to an event that is itself in flight, at its predicted offset.
    pub(super) refers_to_inflight: bool,
    pub(super) _permit: AdmissionPermit,
}

impl PlannedAck {
    pub(super) fn succeed(self, base: Offset) {
        let Self { completion, delta, duplicates, conflicts, .. } = self;
        completion.complete(Ok(Appended { base: base.plus(delta.into()), duplicates, conflicts }));
    }

    pub(super) fn fail(self, error: &AppendError) {
        self.completion.complete(Err(error.clone()));
    }
}
