//! Tests of reading and writing bbolt's files.

mod common;
mod damage;
mod real_files;
mod round_trip;
mod writer;
