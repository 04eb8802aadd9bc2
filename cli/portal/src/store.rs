//! The portal's SQLite database, which the service and the operator's commands may open at the same time.
//!
//! The database uses a rollback journal and `secure_delete`. A write-ahead log would be faster, but
//! would keep copies of erased personal data.

mod database;
mod outbox;
mod people;
mod subscriptions;

pub(crate) use database::{Store, private_file};
pub(crate) use outbox::{Message, Queued};
pub use people::{Membership, MembershipStatus, Person};
pub(crate) use subscriptions::{Subscription, SubscriptionRecord, Warnings};
