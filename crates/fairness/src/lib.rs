//! Fair sharing of a node's resources among tenants.
//!
//! A resource is divided among families first, and then among the accounts of each family. A family is a top-level
//! account with its subaccounts, including deleted ones, so a tenant gains nothing by creating accounts.
//!
//! [`Usage::fits`] is the rule, and a [`Ledger`] does the accounting for it. [`FairLimiter`] combines the two into a
//! semaphore. [`ConnectionSlots`] limits connections whose owner is not known yet, and [`TokenBucket`] limits rates.

mod connection_slots;
mod limiter;
mod share;
mod token_bucket;

pub use self::{
    connection_slots::{ConnectionSlot, ConnectionSlots},
    limiter::{FairLimiter, FairPermit},
    share::{FAMILY_RATE_FACTOR, Ledger, Owner, Usage},
    token_bucket::TokenBucket,
};
