//! Images and compose demos, built from the working tree on a Docker engine: `make test-image`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods, reason = "a test may fail and may wait")]

#[path = "image/demo.rs"]
mod demo;
#[path = "image/engine.rs"]
mod engine;
#[path = "image/load.rs"]
mod load;
#[path = "image/package.rs"]
mod package;
#[path = "image/single.rs"]
mod single;
