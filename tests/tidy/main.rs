//! Checks of the source tree itself: dependencies, imports, documents, the shape of files, and mutants.
//!
//! Tables of exceptions here may only shrink.

mod circles;
mod dependencies;
mod documents;
mod mutants;
mod shape;
mod source;
