//! Bounds-checked access to the guest's linear memory. A bad address gives the error `fault`.

use std::ops::Range;

use crate::failure::{Errno, ensure};
use crate::limits::PATH_BYTES_MAX;

pub(crate) struct GuestMemory<'a>(pub(crate) &'a mut [u8]);

impl GuestMemory<'_> {
    pub(crate) fn range(&self, address: u32, length: usize) -> Result<Range<usize>, Errno> {
        let range = address as usize..length.saturating_add(address as usize);
        ensure(range.end <= self.0.len(), Errno::Fault)?;
        Ok(range)
    }

    pub(crate) fn bytes(&self, address: u32, length: usize) -> Result<&[u8], Errno> {
        Ok(&self.0[self.range(address, length)?])
    }

    pub(crate) fn bytes_mut(&mut self, address: u32, length: usize) -> Result<&mut [u8], Errno> {
        let range = self.range(address, length)?;
        Ok(&mut self.0[range])
    }

    pub(crate) fn path(&self, address: u32, length: u32) -> Result<&str, Errno> {
        ensure(length as usize <= PATH_BYTES_MAX, Errno::Nametoolong)?;
        let bytes = self.bytes(address, length as usize)?;
        ensure(!bytes.contains(&0), Errno::Inval)?;
        str::from_utf8(bytes).map_err(|_| Errno::Ilseq)
    }

    pub(crate) fn write(&mut self, address: u32, bytes: &[u8]) -> Result<(), Errno> {
        self.bytes_mut(address, bytes.len())?.copy_from_slice(bytes);
        Ok(())
    }

    /// Writes WASI's `size`, which has 32 bits.
    pub(crate) fn write_size(&mut self, address: u32, size: usize) -> Result<(), Errno> {
        self.write(address, &u32::try_from(size).map_err(|_| Errno::Overflow)?.to_le_bytes())
    }

    /// Writes a WASI record as little-endian 64-bit words, which also zeroes its padding.
    pub(crate) fn write_words(&mut self, address: u32, words: &[u64]) -> Result<(), Errno> {
        self.write(address, bytemuck::cast_slice(words))
    }
}

/// Copies as many bytes as both slices have, and returns their number.
pub(crate) fn copy_prefix(to: &mut [u8], from: &[u8]) -> usize {
    let length = to.len().min(from.len());
    to[..length].copy_from_slice(&from[..length]);
    length
}
