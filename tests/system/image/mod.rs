//! Images and compose demos, built from the working tree on a Docker engine: `make test-image`.

mod demo;
mod engine;
mod load;
mod package;
mod scripts;
mod single;
