//! Checks of the source tree itself: dependencies, imports, documents, the shape of files, and mutants.

mod circles;
mod dependencies;
mod documents;
mod mutants;
mod shape;
mod source;
