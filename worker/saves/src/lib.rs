//! Scans a directory and splits its files into the parts of a save. Workers and clients share this
//! code, so that the same files give the same parts wherever a volume is changed.

pub mod files;
pub mod segments;
pub mod tree;
