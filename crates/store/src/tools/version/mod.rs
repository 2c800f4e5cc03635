//! Finds the format version of a store without opening it.

mod objects;
mod volume;
