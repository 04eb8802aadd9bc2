//! The fuel schedule, and the meter that counts fuel and lets the caller throttle or cancel.
//!
//! Most WebAssembly instructions cost one unit. The other costs are chosen so that a unit takes
//! about as long as it does in interpreted code, which `bench/vm.py speed` measures.

use crate::ending::{Ending, Interrupted};
use crate::failure::Halt;

/// The cost of compiling one byte of the code section.
pub(crate) const CODE_BYTE: u64 = 128;
/// The most fuel that a metering point charges for basic blocks that may not be reached.
pub(crate) const ADVANCE_MAX: usize = 32;
/// The base cost of every host call.
pub(crate) const HOST_CALL: u64 = 300;
/// The cost of an I/O buffer, an argument, an environment variable or a poll subscription.
pub(crate) const ITEM: u64 = 50;
/// The cost of looking up, listing or moving a directory entry.
pub(crate) const ENTRY: u64 = 500;
/// The cost of generating 32 random bytes.
pub(crate) const RANDOM_BLOCK: u64 = 200;
/// The number of bytes that are copied, zeroed or allocated for one unit.
pub(crate) const BYTES_PER_UNIT: u32 = 4;
/// The number of multiply-adds that a matrix product does for one unit.
pub(crate) const MULTIPLY_ADDS_PER_UNIT: u64 = 16;

/// The work between two calls of `proceed`, which takes 1 to 2 ms. It has no effect on results.
pub(crate) const SLICE: u64 = 5_000_000;

pub(crate) struct Meter<'a> {
    limit: u64,
    used: u64,
    slice: u64,
    /// The work that may still be done before `proceed` is called.
    slice_left: u64,
    proceed: &'a mut dyn FnMut() -> bool,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(limit: u64, slice: u64, proceed: &'a mut dyn FnMut() -> bool) -> Self {
        Self { limit, used: 0, slice, slice_left: slice, proceed }
    }

    pub(crate) fn used(&self) -> u64 {
        self.used
    }

    /// Charges for a short piece of work.
    pub(crate) fn charge(&mut self, fuel: u64) -> Result<(), Halt> {
        self.prepay(fuel)?;
        Ok(self.record_work(fuel)?)
    }

    pub(crate) fn charge_bytes(&mut self, bytes: u64) -> Result<(), Halt> {
        self.charge(bytes / u64::from(BYTES_PER_UNIT))
    }

    /// Charges for a long piece of work, during which the caller calls `record_work`.
    pub(crate) fn prepay(&mut self, fuel: u64) -> Result<(), Halt> {
        self.require(fuel)?;
        self.used += fuel;
        Ok(())
    }

    /// Counts work towards the current slice without charging for it.
    pub(crate) fn record_work(&mut self, fuel: u64) -> Result<(), Interrupted> {
        self.slice_left = self.slice_left.saturating_sub(fuel);
        if self.slice_left > 0 {
            return Ok(());
        }
        self.slice_left = self.slice;
        if (self.proceed)() { Ok(()) } else { Err(Interrupted::Cancelled) }
    }

    /// Returns the fuel that the interpreter may use before it pauses, which is at least
    /// `required`. It never exceeds the remaining fuel, so a guest runs out at the same instruction
    /// with any slice length.
    pub(crate) fn allowance(&mut self, required: u64) -> Result<u64, Halt> {
        self.require(required)?;
        Ok(self.slice_left.max(required).min(self.limit - self.used))
    }

    fn require(&mut self, fuel: u64) -> Result<(), Halt> {
        if fuel > self.limit - self.used {
            self.used = self.limit;
            return Err(Ending::OutOfFuel.into());
        }
        Ok(())
    }
}
