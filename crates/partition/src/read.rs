//! The read path.
//!
//! [`positions`] defines the range of offsets that can be read. The [`reader`] returns committed events in that range:
//! forwards, backwards, by account or by event id.

pub(crate) mod positions;
pub(crate) mod reader;
