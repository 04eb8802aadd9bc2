//! The catalog of models, data sets and applications (`docs/use/catalog.md`).
//!
//! | Task | Items |
//! |---|---|
//! | Sell | [`Publication`] |
//! | Browse | [`Client::catalog`](crate::Client::catalog), [`Client::find_listing`](crate::Client::find_listing) |
//! | Download | [`Client::buy_listing`](crate::Client::buy_listing), [`Client::download_listing`](crate::Client::download_listing) |
//! | Use in a job | [`Client::resolve_listing`](crate::Client::resolve_listing), [`Client::open_listed_model`](crate::Client::open_listed_model) |

mod contents;
mod download;
mod hosts;
pub(crate) mod lookup;
pub(crate) mod model;
mod publish;
mod truncation;
mod verdict;

pub use hosts::HostCount;
pub use lookup::{is_reference, royalty_limit};
pub use matrixai_state::catalog::ListingKind;
pub use matrixai_views::{CatalogListing, royalty_cost};
pub use model::ListedModel;
pub use publish::Publication;
