//! Snapshots: the whole state as a sequence of bounded chunks, which are produced one at a time
//! from a view. The loaded state has the same root as the saved one, and neither side ever holds
//! the whole state in memory twice.
//!
//! The concatenated chunks contain the magic, the header's length (u32 LE) and the postcard-encoded
//! [`Header`], which together fill the first chunk. Then follows every page of every part, as the
//! part's number (u8), the page's length (u32 LE) and its postcard-encoded rows. Chunk boundaries
//! may fall anywhere. Chunks have no checksums, because their file or transport has them and the
//! root covers all contents.

use crate::{
    former,
    genesis::{Genesis, GenesisError},
    ids::Hash,
    index::HashKey,
    part::{self, BadPage, Cursor, Part as _},
    plants::{InjectedBug, is_injected},
    state::State,
    windows::Windows,
};
use serde::{Deserialize, Serialize};

/// The maximum size of a chunk of a snapshot, in bytes.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;
/// The maximum number of bytes that a caller may attach to a snapshot.
pub const ATTACHED_BYTES_MAX: usize = 64 << 10;
/// The maximum size of a page that the loader accepts. The largest rows are those of training jobs,
/// which have four per page.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// The first bytes of every snapshot of this version and of the previous version.
const MAGIC: &[u8] = b"MatrixAI/snapshot/v7\0";
const FORMER_MAGIC: &[u8] = b"MatrixAI/snapshot/v6\0";

/// The reason that a sequence of chunks is not a valid snapshot of the state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The data is not a snapshot that this version wrote.
    #[error("not a snapshot of this version")]
    Magic,
    /// The snapshot's encoding is corrupt or truncated.
    #[error("the snapshot is damaged: {0}")]
    Damaged(String),
    /// The genesis (the cluster's initial parameters) in the snapshot is invalid.
    #[error(transparent)]
    Genesis(#[from] GenesisError),
    /// The snapshot's contents do not match the state root in its header.
    #[error("the snapshot's contents do not match the state root in its header")]
    Root,
}

impl From<BadPage> for SnapshotError {
    fn from(BadPage(reason): BadPage) -> Self {
        SnapshotError::Damaged(reason)
    }
}

/// The metadata that precedes the pages of table rows in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The cluster's genesis, in its original encoding.
    pub genesis: Vec<u8>,
    /// The index of the last applied log entry.
    pub index: u64,
    /// The ledger time, in ms since the Unix epoch.
    pub now_ms: u64,
    /// The state root, as computed by [`State::root`].
    pub root: Hash,
    /// Opaque data that the writer attached, such as the cluster's members.
    pub attached: Vec<u8>,
}

/// An iterator over the chunks of a snapshot. The first chunk requires computing the state root,
/// and each later one only encoding its pages.
#[derive(Debug)]
pub struct Chunks {
    view: State,
    /// The caller's opaque data for the snapshot's header, kept until the header has been produced.
    attached: Option<Vec<u8>>,
    part: usize,
    cursor: Cursor,
    /// Encoded snapshot bytes that have not been returned yet: less than one chunk plus one table
    /// page.
    ready: Vec<u8>,
}

impl Chunks {
    /// Creates the chunks of a view of the state. `attached` is copied into the header unchanged.
    ///
    /// # Panics
    /// Panics if more than [`ATTACHED_BYTES_MAX`] bytes are attached.
    pub fn new(view: State, attached: Vec<u8>) -> Self {
        assert!(
            attached.len() <= ATTACHED_BYTES_MAX,
            "{} bytes are attached to a snapshot",
            attached.len()
        );
        Self {
            view,
            attached: Some(attached),
            part: 0,
            cursor: Cursor::default(),
            ready: Vec::new(),
        }
    }

    fn header(&self, attached: Vec<u8>) -> Vec<u8> {
        let genesis = self.view.genesis_config().bytes.clone();
        let (index, now_ms) = (self.view.index(), self.view.now_ms());
        let header = Header { genesis, index, now_ms, root: self.view.root(), attached };
        let mut body = Vec::new();
        part::encode(&header, &mut body);
        let mut chunk = MAGIC.to_vec();
        chunk.extend(length(&body));
        chunk.extend(body);
        chunk
    }

    /// Encodes the next table page of the snapshot. Returns `false` if there are no more.
    fn page(&mut self) -> bool {
        let Some(part) = State::PARTS.get(self.part) else { return false };
        let start = self.ready.len();
        self.ready.push(u8::try_from(self.part).expect("there are at most 256 parts"));
        self.ready.extend([0; 4]);
        let body = self.ready.len();
        if part.of(&self.view).write_page(&mut self.cursor, &mut self.ready) {
            let bytes = length(self.ready.get(body..).unwrap_or_default());
            let field = self.ready.get_mut(start.saturating_add(1)..body).unwrap_or_default();
            field.copy_from_slice(&bytes);
        } else {
            self.ready.truncate(start);
            self.part = self.part.saturating_add(1);
            self.cursor = Cursor::default();
        }
        true
    }
}

impl Iterator for Chunks {
    type Item = Vec<u8>;

    /// Returns the snapshot's next chunk, of at most [`CHUNK_BYTES_MAX`] bytes.
    fn next(&mut self) -> Option<Vec<u8>> {
        if let Some(attached) = self.attached.take() {
            return Some(self.header(attached));
        }
        while self.ready.len() < CHUNK_BYTES_MAX && self.page() {}
        let rest = self.ready.split_off(self.ready.len().min(CHUNK_BYTES_MAX));
        let chunk = std::mem::replace(&mut self.ready, rest);
        (!chunk.is_empty()).then_some(chunk)
    }
}

/// Rebuilds a state from the chunks of a snapshot.
#[derive(Debug, Default)]
pub struct Loader {
    /// Whether the snapshot's table pages are converted from the previous version's format.
    former: bool,
    /// The bytes of a snapshot header or table page that has arrived only in part.
    pending: Vec<u8>,
    started: Option<(Header, State)>,
    part: usize,
}

impl Loader {
    /// Creates a loader for a snapshot of this version.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a loader for a snapshot of the previous version, which converts every row to the
    /// current format. The rules in effect do not change: see [`State::is_former`].
    pub fn of_former() -> Self {
        Self { former: true, ..Self::default() }
    }

    /// Returns the snapshot's header, once the first chunk has been loaded.
    pub fn header(&self) -> Option<&Header> {
        self.started.as_ref().map(|(header, _)| header)
    }

    /// Loads the next chunk.
    ///
    /// # Errors
    /// Fails if the bytes so far are not a prefix of a valid snapshot. The loader is unusable
    /// afterwards.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), SnapshotError> {
        self.pending.extend_from_slice(chunk);
        let mut bytes = self.pending.as_slice();
        if self.started.is_none() {
            let magic = if self.former { FORMER_MAGIC } else { MAGIC };
            let Some((header, rest)) = header(bytes, magic)? else { return Ok(()) };
            let state = State::empty(Genesis::read(&header.genesis)?);
            self.started = Some((header, state));
            bytes = rest;
        }
        let Some((_, state)) = &mut self.started else { return Ok(()) };
        while let Some((number, rest)) = bytes.split_first() {
            let Some((page, rest)) = body(rest, PAGE_BYTES_MAX)? else { break };
            let number = usize::from(*number);
            let damaged = |what: &str, BadPage(reason): BadPage| {
                SnapshotError::Damaged(format!("{what}: {reason}"))
            };
            let unknown =
                || SnapshotError::Damaged(format!("part {number} is unknown or out of order"));
            if number < self.part {
                return Err(unknown());
            }
            if self.former {
                let (name, page) = former::page(number, page)
                    .map_err(|error| damaged("a part of the previous version", error))?;
                let part =
                    State::PARTS.iter().find(|part| part.name == name).ok_or_else(unknown)?;
                part.of_mut(state).read_page(&page).map_err(|error| damaged(name, error))?;
            } else {
                let part = State::PARTS.get(number).ok_or_else(unknown)?;
                part.of_mut(state).read_page(page).map_err(|error| damaged(part.name, error))?;
            }
            self.part = number;
            bytes = rest;
        }
        let done = self.pending.len().saturating_sub(bytes.len());
        self.pending.drain(..done);
        Ok(())
    }

    /// Returns the state after the last chunk. This computes the state root.
    ///
    /// # Errors
    /// Fails if chunks are missing, or if the contents do not match the root in the header.
    pub fn finish(self) -> Result<State, SnapshotError> {
        let Some((header, state)) = self.started else { return Err(SnapshotError::Magic) };
        if !self.pending.is_empty() {
            return Err(SnapshotError::Damaged("the end is missing".to_owned()));
        }
        // Rows that were converted from the previous format have a different state root, so the
        // root in the header cannot be checked.
        let root = if self.former { header.root } else { state.root() };
        let same =
            (header.index, header.now_ms, header.root) == (state.index(), state.now_ms(), root);
        if same && is_injected(InjectedBug::SnapshotForgetsEnvelopes) {
            let windows = Windows::empty(HashKey::of(&state.cluster_id));
            return Ok(State { windows, ..state });
        }
        if same { Ok(state) } else { Err(SnapshotError::Root) }
    }
}

/// Encodes the length prefix of a snapshot's header or table page.
fn length(body: &[u8]) -> [u8; 4] {
    u32::try_from(body.len()).expect("no header and no page is over 4 GiB").to_le_bytes()
}

/// Returns the header and the bytes after it, or `None` while the header is incomplete.
fn header<'a>(bytes: &'a [u8], magic: &[u8]) -> Result<Option<(Header, &'a [u8])>, SnapshotError> {
    let seen = bytes.len().min(magic.len());
    if bytes.get(..seen) != magic.get(..seen) {
        return Err(SnapshotError::Magic);
    }
    let Some((header, rest)) = body(bytes.get(magic.len()..).unwrap_or_default(), CHUNK_BYTES_MAX)?
    else {
        return Ok(None);
    };
    Ok(Some((part::decode(header)?, rest)))
}

/// The bytes of a length-prefixed item of a snapshot, and the bytes that follow it.
type Body<'a> = (&'a [u8], &'a [u8]);

/// Returns a length-prefixed body and the bytes after it, or `None` while the body is incomplete.
fn body(bytes: &[u8], bytes_max: usize) -> Result<Option<Body<'_>>, SnapshotError> {
    let Some((length, rest)) = bytes.split_first_chunk() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length > bytes_max {
        return Err(SnapshotError::Damaged(format!(
            "a page has {length} bytes, but at most {bytes_max} are allowed"
        )));
    }
    Ok(rest.split_at_checked(length))
}
