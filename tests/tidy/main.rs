//! Checks of the source tree itself: dependencies, imports, documents, the shape of files, mutants, and its size.

mod circles;
mod dependencies;
mod documents;
mod mutants;
mod shape;
mod source;
mod weight;
