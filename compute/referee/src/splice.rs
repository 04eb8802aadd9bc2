//! The game about a splice, which asserts that some byte strings are ranges of another one.
//!
//! The whole is divided into pieces that do not cross the ends of the parts. For each piece, a party
//! lists its hash and the SHA-256 states of the whole and of the current part after it. The hashes of
//! the splice's inputs are agreed, so their states are *anchored* at the end. Going backwards from
//! there, only one party can reveal a piece that leads from the last differing state to an agreed
//! one. If there is no such difference, the parties agree on all pieces, and the first differing state
//! of the outputs decides.

use crate::{
    chain::Chain,
    halt::{Computed, MISSING},
    value::{Bytes, Value, ranges},
};
use matrixai_protocol::{Hash, sha256};
use std::ops::Range;

/// A step that rearranges bytes. No range and no part is empty.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Splice<'a> {
    Cut(&'a Value, &'a [Range<usize>]),
    Join(&'a [Value]),
}

/// A range of the whole, and the index and range of the part in which it lies.
#[derive(Debug)]
pub(crate) struct Piece {
    range: Range<usize>,
    part: Option<(usize, Range<usize>)>,
}

/// One party's statement about a piece. A state is a digest if its string ends with the piece, and is
/// empty for the part of a piece that lies in none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Link {
    piece: Hash,
    /// The states of the whole and of the part.
    after: [Vec<u8>; 2],
}

impl Link {
    fn encode(&self) -> Vec<u8> {
        let [whole, part] = &self.after;
        [&self.piece[..], &[whole.len() as u8], whole, part].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (piece, rest) = bytes.split_first_chunk()?;
        let (length, rest) = rest.split_first()?;
        let (whole, part) = rest.split_at_checked(usize::from(*length))?;
        Some(Self { piece: *piece, after: [whole.to_vec(), part.to_vec()] })
    }

    pub(crate) const fn piece(&self) -> &Hash {
        &self.piece
    }
}

impl Splice<'_> {
    /// Computes the outputs.
    pub(crate) fn run(self) -> Computed<Vec<Value>> {
        Ok(match self {
            Self::Cut(whole, ranges) => {
                let whole = whole.bytes().ok_or(MISSING)?;
                ranges.iter().map(|range| whole.slice(range.clone()).into()).collect()
            }
            Self::Join(parts) => {
                let parts: Option<Vec<&[u8]>> =
                    parts.iter().map(|of| Some(of.bytes()?.bytes())).collect();
                vec![parts.ok_or(MISSING)?.concat().into()]
            }
        })
    }

    /// Returns the length of the whole and the ranges of the parts.
    fn shape(self) -> (usize, Vec<Range<usize>>) {
        match self {
            Self::Cut(whole, ranges) => (whole.len(), ranges.to_vec()),
            Self::Join(parts) => {
                let mut end = 0;
                let mut ranges = Vec::new();
                for part in parts {
                    ranges.push(end..end + part.len());
                    end += part.len();
                }
                (end, ranges)
            }
        }
    }

    /// Returns the index in [`Link::after`] of the anchored state.
    const fn anchored(self) -> usize {
        matches!(self, Self::Join(_)) as usize
    }

    pub(crate) fn pieces(self, piece_bytes: usize) -> Vec<Piece> {
        let ((length, parts), mut pieces, mut end) = (self.shape(), Vec::new(), 0);
        let mut divide = |span: Range<usize>, part: Option<usize>| {
            for range in ranges(span.len(), piece_bytes) {
                let range = span.start + range.start..span.start + range.end;
                pieces.push(Piece { range, part: part.map(|index| (index, span.clone())) });
            }
        };
        for (index, part) in parts.into_iter().enumerate() {
            divide(std::mem::replace(&mut end, part.end)..part.start, None);
            divide(part, Some(index));
        }
        divide(end..length, None);
        pieces
    }

    /// Returns the bytes of a piece, taken from a player's outputs where these have them.
    pub(crate) fn contents(self, outputs: &[Value], piece: &Piece) -> Computed<Bytes> {
        let (source, offset) = match (self, &piece.part) {
            (Self::Cut(..), Some((index, part))) => (&outputs[*index], part.start),
            (Self::Cut(whole, _), None) => (whole, 0),
            (Self::Join(_), _) => (&outputs[0], 0),
        };
        Ok(source
            .bytes()
            .ok_or(MISSING)?
            .slice(piece.range.start - offset..piece.range.end - offset))
    }

    /// Returns the agreed digest of the input that ends with a piece, if one does.
    fn anchor(self, piece: &Piece) -> Option<Hash> {
        match (self, &piece.part) {
            (Self::Cut(whole, _), _) if piece.range.end == whole.len() => Some(whole.hash()),
            (Self::Join(parts), Some((index, part))) if piece.range.end == part.end => {
                Some(parts[*index].hash())
            }
            _ => None,
        }
    }

    /// Returns a player's list. `tick` is called after each piece.
    pub(crate) fn list(
        self,
        (outputs, pieces): (&[Value], &[Piece]),
        tick: &mut dyn FnMut() -> Computed<()>,
    ) -> Computed<Vec<Vec<u8>>> {
        let (mut states, mut list) = ([Chain::new(), Chain::new()], Vec::new());
        for (index, piece) in pieces.iter().enumerate() {
            if piece.starts_part() {
                states[1] = Chain::new();
            }
            let contents = self.contents(outputs, piece)?;
            let mut link = piece.absorb(&mut states, contents.bytes(), index + 1 == pieces.len());
            if let Some(anchor) = self.anchor(piece) {
                link.after[self.anchored()] = anchor.into();
            }
            list.push(link.encode());
            tick()?;
        }
        Ok(list)
    }

    /// Reads a party's list, and returns it with the outputs that it implies. Returns `None` if the
    /// list is malformed or does not lead to the agreed inputs.
    pub(crate) fn read(
        self,
        pieces: &[Piece],
        list: &[Vec<u8>],
    ) -> Option<(Vec<Link>, Vec<Value>)> {
        let links: Vec<Link> = list.iter().map(|link| Link::decode(link)).collect::<Option<_>>()?;
        let mut outputs = Vec::new();
        let digest =
            |state: &[u8], length| Some(Value::named(state.try_into().ok()?, length, None));
        (links.len() == pieces.len()).then_some(())?;
        for (piece, link) in pieces.iter().zip(&links) {
            let is_anchored = self.anchor(piece).is_none_or(|of| link.after[self.anchored()] == of);
            (is_anchored && (piece.part.is_some() || link.after[1].is_empty())).then_some(())?;
            if let (Self::Cut(..), Some((_, part))) = (self, &piece.part)
                && piece.range.end == part.end
            {
                outputs.push(digest(&link.after[1], part.len())?);
            }
        }
        if let Self::Join(_) = self {
            outputs.push(digest(&links.last()?.after[0], pieces.last()?.range.end)?);
        }
        Some((links, outputs))
    }

    /// Returns the piece on which two lists with different outputs cannot both be right.
    pub(crate) fn select(self, pieces: &[Piece], [one, other]: [&[Link]; 2]) -> Option<usize> {
        let anchored = self.anchored();
        let differs = |index: &usize| {
            let before = |links| pieces[*index].before(links, *index)[anchored];
            one[*index].piece != other[*index].piece || before(one) != before(other)
        };
        (0..pieces.len())
            .rev()
            .find(differs)
            .or_else(|| one.iter().zip(other).position(|(a, b)| a != b))
    }
}

impl Piece {
    pub(crate) fn range(&self) -> Range<usize> {
        self.range.clone()
    }

    fn starts_part(&self) -> bool {
        self.part.as_ref().is_none_or(|(_, part)| part.start == self.range.start)
    }

    /// Returns the states before the piece at `index` of a list, or `None` for an initial state.
    fn before<'l>(&self, links: &'l [Link], index: usize) -> [Option<&'l [u8]>; 2] {
        let previous = index.checked_sub(1).map(|index| &links[index].after);
        let part = previous.filter(|_| !self.starts_part());
        [previous.map(|after| &after[0][..]), part.map(|after| &after[1][..])]
    }

    fn absorb(&self, [whole, part]: &mut [Chain; 2], contents: &[u8], is_last: bool) -> Link {
        let advance = |chain: &mut Chain, ends: bool| {
            chain.absorb(contents);
            if ends { chain.digest().into() } else { chain.encode() }
        };
        let of_part = self.part.as_ref().map(|(_, of)| advance(part, of.end == self.range.end));
        let after = [advance(whole, is_last), of_part.unwrap_or_default()];
        Link { piece: sha256(&[contents]), after }
    }

    /// Returns whether `contents` lead from a list's states before the piece at `index` to those
    /// after it.
    pub(crate) fn confirms(&self, links: &[Link], index: usize, contents: &[u8]) -> bool {
        let offsets = [0, self.part.as_ref().map_or(self.range.start, |(_, part)| part.start)];
        let state = |side: usize| {
            let chain = self.before(links, index)[side].map_or(Some(Chain::new()), Chain::decode);
            chain.filter(|chain| chain.length() == (self.range.start - offsets[side]) as u64)
        };
        let (Some(whole), Some(part)) = (state(0), state(1)) else { return false };
        contents.len() == self.range.len()
            && self.absorb(&mut [whole, part], contents, index + 1 == links.len()) == links[index]
    }
}
