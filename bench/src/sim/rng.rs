//! The simulator's only source of randomness, which is xoshiro256++ (Blackman and Vigna, "Scrambled
//! linear pseudorandom number generators", 2019) seeded by SplitMix64. The stream depends only on
//! the seed and never on the host.

/// A stream of pseudorandom numbers.
#[derive(Debug, Clone)]
pub struct Rng([u64; 4]);

impl Rng {
    /// Creates the stream of pseudorandom numbers for a seed.
    pub fn new(seed: u64) -> Self {
        let mut word = seed;
        Self(std::array::from_fn(|_| {
            word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
            mix(word)
        }))
    }

    /// Forks an independent stream for one component, so that an extra sample in one component does
    /// not affect the others.
    pub fn fork(&mut self, part: u64) -> Self {
        Self::new(self.word() ^ mix(part))
    }

    /// Returns the next 64 random bits.
    pub fn word(&mut self) -> u64 {
        let [a, b, c, d] = self.0;
        let result = a.wrapping_add(d).rotate_left(23).wrapping_add(a);
        let (c, d) = (c ^ a, d ^ b);
        self.0 = [a ^ d, b ^ c, c ^ (b << 17), d.rotate_left(45)];
        result
    }

    /// Returns a number below `end`, or 0 if `end` is 0. The multiplication's bias is below 2^-32
    /// for every range used here.
    pub fn below(&mut self, end: u64) -> u64 {
        ((u128::from(self.word()) * u128::from(end)) >> 64) as u64
    }

    /// Returns a number from `low` to `high`, inclusive.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// Returns true with probability `1 / of`.
    pub fn one_in(&mut self, of: u64) -> bool {
        self.below(of) == 0
    }

    /// Returns true with the given probability in parts per million.
    pub fn chance(&mut self, ppm: u32) -> bool {
        self.below(1_000_000) < u64::from(ppm)
    }

    /// Returns a random element of the slice.
    ///
    /// # Panics
    /// Panics if the slice is empty.
    pub fn pick<'a, T>(&mut self, of: &'a [T]) -> &'a T {
        &of[self.below(of.len() as u64) as usize]
    }
}

/// The finaliser of SplitMix64 (Steele, Lea and Flood, "Fast splittable pseudorandom number
/// generators", 2014).
pub fn mix(value: u64) -> u64 {
    let z = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// A running hash of all simulation events. Equal seeds must produce equal traces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trace(pub u64);

impl Trace {
    /// Adds a number to the hash that fingerprints a simulation run.
    pub fn add(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(5) ^ word).wrapping_mul(0x517c_c1b7_2722_0a95);
    }

    /// Adds bytes to the hash that fingerprints a simulation run.
    pub fn add_bytes(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        words.iter().for_each(|word| self.add(u64::from_le_bytes(*word)));
        let tail = rest.iter().fold(rest.len() as u64, |word, byte| word << 8 | u64::from(*byte));
        self.add(tail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_a_stream_and_ranges_hold() {
        let (mut a, mut b) = (Rng::new(7), Rng::new(7));
        for _ in 0..1_000 {
            let drawn = a.between(3, 9);
            assert_eq!(drawn, b.between(3, 9));
            assert!((3..=9).contains(&drawn));
        }
        assert_ne!(Rng::new(1).word(), Rng::new(2).word());
        assert_eq!(a.below(0), 0);
    }

    #[test]
    fn a_trace_depends_on_order_and_length() {
        let of = |parts: &[&[u8]]| {
            let mut trace = Trace(0);
            parts.iter().for_each(|part| trace.add_bytes(part));
            trace
        };
        assert_ne!(of(&[b"a", b"b"]), of(&[b"b", b"a"]));
        assert_ne!(of(&[b"\0"]), of(&[b"\0\0"]));
    }
}
