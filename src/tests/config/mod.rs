//! The tests of `src/config` that need the DCS back ends, which are in a higher layer.

mod change;
mod controller;
mod ctl;
mod layers;
mod manual;
mod protection;
mod store;
#[path = "../../config/testing/mod.rs"]
mod testing;
mod validate;
mod written;
