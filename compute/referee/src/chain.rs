//! The intermediate states of SHA-256 (FIPS 180-4, §6.2), over which a dispute about the contents of
//! a file is bisected. Nobody can find a second state and piece that lead to a given state.

use matrixai_protocol::Hash;
use sha2::block_api::compress256;

const BLOCK_BYTES: usize = 64;
const INITIAL: [u32; 8] = [
    0x6a09_e667,
    0xbb67_ae85,
    0x3c6e_f372,
    0xa54f_f53a,
    0x510e_527f,
    0x9b05_688c,
    0x1f83_d9ab,
    0x5be0_cd19,
];

/// The state after a prefix of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chain {
    words: [u32; 8],
    length: u64,
    /// The bytes after the last whole block.
    tail: Vec<u8>,
}

impl Chain {
    pub(crate) const fn new() -> Self {
        Self { words: INITIAL, length: 0, tail: Vec::new() }
    }

    pub(crate) const fn length(&self) -> u64 {
        self.length
    }

    pub(crate) fn absorb(&mut self, bytes: &[u8]) {
        self.length += bytes.len() as u64;
        let (head, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - self.tail.len()));
        self.tail.extend_from_slice(head);
        if let Some(block) = self.tail.first_chunk() {
            let (blocks, tail) = rest.as_chunks::<BLOCK_BYTES>();
            compress256(&mut self.words, &[*block]);
            compress256(&mut self.words, blocks);
            self.tail = tail.to_vec();
        }
    }

    /// Returns the SHA-256 of the bytes so far.
    pub(crate) fn digest(&self) -> Hash {
        let (mut padded, zeros) =
            (self.clone(), (2 * BLOCK_BYTES - 9 - self.tail.len()) % BLOCK_BYTES);
        padded.absorb(&[&[0x80][..], &vec![0; zeros], &(self.length * 8).to_be_bytes()].concat());
        padded
            .words
            .map(u32::to_be_bytes)
            .as_flattened()
            .try_into()
            .expect("eight words are a hash")
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let words = self.words.map(u32::to_le_bytes);
        [words.as_flattened(), &self.length.to_le_bytes(), &self.tail].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        /// The longest message, which keeps its length in bits from overflowing.
        const LENGTH_MAX: u64 = 1 << 48;
        let (words, rest) = bytes.split_first_chunk::<32>()?;
        let (length, tail) = rest.split_first_chunk()?;
        let (words, length) = (words.as_chunks().0, u64::from_le_bytes(*length));
        let words = std::array::from_fn(|index| u32::from_le_bytes(words[index]));
        let is_valid = length <= LENGTH_MAX && tail.len() as u64 == length % BLOCK_BYTES as u64;
        is_valid.then(|| Self { words, length, tail: tail.to_vec() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_gives_the_sha256_of_any_division() {
        let message: Vec<u8> = (0..300u32).map(|index| (index * 7) as u8).collect();
        for length in 0..message.len() {
            for cut in [0, 1, 55, 63, 64, 65, 128].map(|cut: usize| cut.min(length)) {
                let mut chain = Chain::new();
                chain.absorb(&message[..cut]);
                let mut chain = Chain::decode(&chain.encode()).expect("the state is valid");
                chain.absorb(&message[cut..length]);
                assert_eq!(chain.digest(), matrixai_protocol::sha256(&[&message[..length]]));
            }
        }
    }
}
