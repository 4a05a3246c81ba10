//! The stream `dead-letters`: events that subscriptions could not deliver, with the reason.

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
