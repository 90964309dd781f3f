//! The page at `/ui` and its data. A browser connects only to the member that served the page, which queries the
//! others.

mod cache;
pub mod collect;
pub mod history;
pub(super) mod origin;
mod overview;
pub(super) mod page;
