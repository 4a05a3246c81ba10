//! The `dead-letters` stream, which stores undeliverable events and the reason each one failed.

mod page;
mod record;
mod stream;

pub(crate) use self::{
    page::{StoredDeadLetter, StoredDeadLetterPage},
    record::DeadLetterRecord,
};
pub use self::{
    record::{DeadLetter, DeadLetterKey},
    stream::{DeadLetterError, DeadLetterStream},
};
