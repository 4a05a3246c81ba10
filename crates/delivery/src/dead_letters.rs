//! The `dead-letters` stream, which stores undeliverable events and the reason each one failed.

mod page;
mod record;
mod stream;

pub(crate) use self::{
    page::{LetterPage, StoredLetter},
    record::DeadLetterRecord,
};
pub use self::{
    record::{DeadLetter, DeadLetterKey},
    stream::{DeadLetterError, DeadLetterStream},
};
