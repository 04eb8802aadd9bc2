//! The `Part` trait, which every part of the state implements so that it is included in the state
//! root and in snapshots, and the macro that declares a subsystem's parts.

use crate::{ids::Hash, index::HashKey};
use matrixai_protocol::sha256;
use serde::{Serialize, de::DeserializeOwned};
use std::ops::{Deref, DerefMut};

/// The reason that a page of rows in a snapshot is invalid for the part of the state, such as a
/// table, that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BadPage(pub(crate) String);

impl BadPage {
    pub(crate) fn new(reason: &str) -> Self {
        Self(reason.to_owned())
    }
}

/// The position of an iteration over the pages of rows that make up one part of the state, such as
/// a table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) group: usize,
    pub(crate) page: usize,
}

/// A part of the state: a table of any structure, or a singleton value.
pub(crate) trait Part {
    /// Creates an empty part of the state, such as a table, whose hash indexes use the given secret
    /// key.
    fn empty(hash_key: HashKey) -> Self
    where
        Self: Sized;
    /// Returns the root hash over all the pages of rows in this part of the state.
    fn root(&self) -> Hash;
    /// Returns the hash that the part contributes to the state root under this name.
    fn named_hash(&self, name: &str) -> Hash {
        sha256(&[name.as_bytes(), &[0], &self.root()])
    }
    /// Appends the encoding of the page at the cursor and advances the cursor. Returns `false`
    /// after the last page.
    fn write_page(&self, cursor: &mut Cursor, out: &mut Vec<u8>) -> bool;
    /// Loads the next page from a snapshot.
    ///
    /// # Errors
    /// Fails if this part could not have written the page.
    fn read_page(&mut self, bytes: &[u8]) -> Result<(), BadPage>;
    /// Adds the rows of a record, except those whose keys are present.
    ///
    /// # Errors
    /// Fails if the bytes are not rows of this part, or if its rows never retire.
    fn restore_rows(&mut self, _: &[u8]) -> Result<(), BadPage> {
        Err(BadPage::new("the rows of this part never retire"))
    }
}

/// A single value that is not a table. It is stored as one page and hashed as a whole.
#[derive(Debug, Clone, Default)]
pub(crate) struct Singleton<T>(T);

impl<T> Deref for Singleton<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Singleton<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T: Default + Serialize + DeserializeOwned> Part for Singleton<T> {
    fn empty(_: HashKey) -> Self {
        Self::default()
    }

    fn root(&self) -> Hash {
        sha256(&[&self.encoded()])
    }

    fn named_hash(&self, name: &str) -> Hash {
        sha256(&[name.as_bytes(), &[0], &self.encoded()])
    }

    fn write_page(&self, cursor: &mut Cursor, out: &mut Vec<u8>) -> bool {
        let first = *cursor == Cursor::default();
        if first {
            encode(&self.0, out);
            cursor.page = 1;
        }
        first
    }

    fn read_page(&mut self, bytes: &[u8]) -> Result<(), BadPage> {
        self.0 = decode(bytes)?;
        Ok(())
    }
}

impl<T: Serialize> Singleton<T> {
    fn encoded(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(&self.0, &mut bytes);
        bytes
    }
}

/// Defines a subsystem: a struct of parts, each with the name under which it is stored. A subsystem
/// is declared in its own file beside the code that changes it. Its fields are visible only to that
/// module, and other code calls its methods. A table that is marked `=> by_job` has keys that begin
/// with a job's id, and its rows retire with that job. `state.rs` lists the subsystems and the
/// order of all parts.
macro_rules! subsystem {
    ($(#[$doc:meta])* $subsystem:ident { $($(#[$about:meta])* $visible:vis $field:ident: $type:ty = $part:literal $(=> $by_job:ident)?,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone)]
        pub(crate) struct $subsystem {
            $($(#[$about])* $visible $field: $type,)*
        }

        impl $subsystem {
            /// The names under which the subsystem's tables and other parts of the state are
            /// stored.
            pub(crate) const PARTS: &'static [&'static str] = &[$($part,)*];

            /// Creates the subsystem with all of its tables and other parts empty.
            pub(crate) fn empty(hash_key: $crate::index::HashKey) -> Self {
                Self { $($field: $crate::part::Part::empty(hash_key),)* }
            }

            /// Returns the table or other part of the state whose name is at this position in
            /// `PARTS`.
            pub(crate) fn part(&self, number: usize) -> Option<&dyn $crate::part::Part> {
                let parts: [&dyn $crate::part::Part; Self::PARTS.len()] = [$(&self.$field,)*];
                parts.get(number).copied()
            }

            /// Returns the part at this position in `PARTS`, for loading from a snapshot.
            pub(crate) fn part_mut(&mut self, number: usize) -> Option<&mut dyn $crate::part::Part> {
                let parts: [&mut dyn $crate::part::Part; Self::PARTS.len()] = [$(&mut self.$field,)*];
                parts.into_iter().nth(number)
            }

            /// Visits the tables whose rows belong to jobs, with their names.
            #[allow(unused_variables, reason = "some subsystems have no such table")]
            pub(crate) fn visit_job_tables(
                &mut self,
                visit: &mut dyn FnMut(&'static str, &mut dyn $crate::job_rows::JobRows),
            ) {
                $($(let $by_job = &mut self.$field; visit($part, $by_job);)?)*
            }

            /// Works like `visit_job_tables`, but only reads the tables.
            #[allow(unused_variables, reason = "some subsystems have no such table")]
            pub(crate) fn read_job_tables(
                &self,
                read: &mut dyn FnMut(&'static str, &dyn $crate::job_rows::JobRows),
            ) {
                $($(let $by_job = &self.$field; read($part, $by_job);)?)*
            }
        }
    };
}
pub(crate) use subsystem;

/// Appends the postcard encoding of a value.
pub(crate) fn encode<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) {
    // `to_extend` would append each byte of an id through an iterator.
    postcard::serialize_with_flavor(value, out)
        .expect("rows are plain data, which postcard always encodes");
}

/// Decodes a postcard value that must consume all of the bytes.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BadPage> {
    match postcard::take_from_bytes(bytes).map_err(|error| BadPage(error.to_string()))? {
        (value, []) => Ok(value),
        _ => Err(BadPage::new("bytes are left over")),
    }
}
