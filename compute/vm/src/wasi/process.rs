//! The process's arguments, environment, random numbers and exit.

use sha2::{Digest, Sha256};

use crate::call::Call;
use crate::ending::Ending;
use crate::failure::{CallResult, Errno};
use crate::fuel::{self, Meter};
use crate::memory::{GuestMemory, copy_prefix};

pub(crate) fn args_sizes_get(call: &mut Call<'_, '_>, count: u32, size: u32) -> CallResult {
    call.memory.write_size(count, call.process.args.len())?;
    Ok(call.memory.write_size(size, total_size(&call.process.args, call.meter)?)?)
}

pub(crate) fn args_get(call: &mut Call<'_, '_>, pointers: u32, buffer: u32) -> CallResult {
    write_strings(&call.process.args, &mut call.memory, call.meter, pointers, buffer)
}

pub(crate) fn environ_sizes_get(call: &mut Call<'_, '_>, count: u32, size: u32) -> CallResult {
    call.memory.write_size(count, call.process.environment.len())?;
    Ok(call.memory.write_size(size, total_size(&call.process.environment, call.meter)?)?)
}

pub(crate) fn environ_get(call: &mut Call<'_, '_>, pointers: u32, buffer: u32) -> CallResult {
    write_strings(&call.process.environment, &mut call.memory, call.meter, pointers, buffer)
}

/// Fills a buffer with the next blocks SHA-256(seed ‖ counter), and discards the rest of the last.
pub(crate) fn random_get(call: &mut Call<'_, '_>, buffer: u32, length: u32) -> CallResult {
    for chunk in call.memory.bytes_mut(buffer, length as usize)?.chunks_mut(32) {
        call.meter.charge(fuel::RANDOM_BLOCK)?;
        let counter = call.process.random_blocks.to_le_bytes();
        let block = Sha256::new_with_prefix(call.process.seed).chain_update(counter).finalize();
        copy_prefix(chunk, &block);
        call.process.random_blocks += 1;
    }
    Ok(())
}

pub(crate) fn proc_exit(_: &mut Call<'_, '_>, status: u32) -> CallResult {
    Err(Ending::Exit(status).into())
}

/// Refuses to raise a signal. The C library emulates `raise` without this function.
pub(crate) fn proc_raise(_: &mut Call<'_, '_>, _signal: u32) -> CallResult {
    Err(Errno::Notsup.into())
}

pub(crate) fn sched_yield(_: &mut Call<'_, '_>) -> CallResult {
    Ok(())
}

/// Returns the size of the strings with their terminating NUL characters.
fn total_size(strings: &[String], meter: &mut Meter<'_>) -> CallResult<usize> {
    meter.charge(fuel::ITEM * strings.len() as u64)?;
    Ok(strings.iter().map(|string| string.len() + 1).sum())
}

fn write_strings(
    strings: &[String],
    memory: &mut GuestMemory<'_>,
    meter: &mut Meter<'_>,
    pointers: u32,
    buffer: u32,
) -> CallResult {
    let buffer = memory.range(buffer, total_size(strings, meter)?)?;
    let pointers = memory.range(pointers, 4 * strings.len())?;
    meter.charge_bytes(buffer.len() as u64)?;
    let mut address = buffer.start;
    for (string, pointer) in strings.iter().zip(pointers.step_by(4)) {
        memory.write_size(pointer as u32, address)?;
        memory.write(address as u32, string.as_bytes())?;
        memory.write((address + string.len()) as u32, &[0])?;
        address += string.len() + 1;
    }
    Ok(())
}
