//! YAML compatible with PyYAML's `safe_load` and `safe_dump`: YAML 1.1 scalars (`on`, `0600`, `1_000`, `12:30`) and
//! merge keys. The last duplicate key wins. Key order is preserved.

mod analysis;
mod emitter;
mod indentation;
mod reader;
mod scalar;
mod surrogates;

pub use emitter::{dump, dump_narrow};
pub use reader::{KeyLocation, MAX_DEPTH, YamlError, load, load_as_written, load_with_places};

#[cfg(test)]
mod corpus_tests;
