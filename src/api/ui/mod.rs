//! The page at `/ui` and its data. A browser talks only to the member that served the page; that member asks the others.

mod cache;
pub(super) mod collect;
pub mod history;
pub(super) mod origin;
mod overview;
pub(super) mod page;
