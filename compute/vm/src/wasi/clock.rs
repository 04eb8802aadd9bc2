//! The clocks, which count fuel, and polling, which advances them instead of waiting.

use crate::call::Call;
use crate::descriptors::Target;
use crate::failure::{CallResult, Errno, ensure};
use crate::limits::VECTOR_MAX;
use crate::{fuel, rights};

const REALTIME: u32 = 0;
const MONOTONIC: u32 = 1;
const PROCESS_CPU_TIME: u32 = 2;
const THREAD_CPU_TIME: u32 = 3;

const EVENT_CLOCK: u8 = 0;
const EVENT_READ: u8 = 1;
const EVENT_WRITE: u8 = 2;
const ABSOLUTE_TIME: u64 = 1;

/// WASI's `subscription`: user data, event type, clock or descriptor, timeout, precision and flags.
type Subscription = [u64; 6];

/// The event that a subscription produces after `delay_ns`.
struct Event {
    delay_ns: u64,
    /// WASI's `event`: user data, error and event type, available bytes, and flags.
    record: [u64; 4],
}

pub(crate) fn clock_res_get(call: &mut Call<'_, '_>, clock: u32, result: u32) -> CallResult {
    read_clock(call, clock)?;
    Ok(call.memory.write_words(result, &[1])?)
}

pub(crate) fn clock_time_get(
    call: &mut Call<'_, '_>,
    clock: u32,
    _precision: u64,
    result: u32,
) -> CallResult {
    Ok(call.memory.write_words(result, &[read_clock(call, clock)?])?)
}

/// Advances the time to the earliest event, and reports all events that are due then. Descriptors
/// are always ready.
pub(crate) fn poll_oneoff(
    call: &mut Call<'_, '_>,
    subscriptions: u32,
    events: u32,
    count: u32,
    result: u32,
) -> CallResult {
    ensure((1..=VECTOR_MAX).contains(&count), Errno::Inval)?;
    call.meter.charge(fuel::ITEM * u64::from(count))?;
    let size = size_of::<Subscription>();
    let mut pending = Vec::new();
    for address in call.memory.range(subscriptions, count as usize * size)?.step_by(size) {
        let subscription = bytemuck::pod_read_unaligned(call.memory.bytes(address as u32, size)?);
        pending.push(event(call, subscription)?);
    }
    let delay_ns = pending.iter().map(|event| event.delay_ns).min().unwrap_or(0);
    pending.retain(|event| event.delay_ns == delay_ns);
    let records: Vec<u64> = pending.iter().flat_map(|event| event.record).collect();
    call.memory.write_words(events, &records)?;
    call.memory.write_size(result, pending.len())?;
    call.process.slept_ns = call.process.slept_ns.saturating_add(delay_ns);
    Ok(())
}

fn read_clock(call: &Call<'_, '_>, clock: u32) -> Result<u64, Errno> {
    match clock {
        REALTIME => Ok(call.realtime_ns()),
        MONOTONIC => Ok(call.monotonic_ns()),
        PROCESS_CPU_TIME | THREAD_CPU_TIME => Ok(call.meter.used()),
        _ => Err(Errno::Inval),
    }
}

fn event(call: &mut Call<'_, '_>, subscription: Subscription) -> Result<Event, Errno> {
    let [user_data, kind, id, timeout, _precision, flags] = subscription;
    let (kind, id) = (kind as u8, id as u32);
    let outcome = match kind {
        EVENT_CLOCK if !matches!(id, REALTIME | MONOTONIC) => Err(Errno::Inval),
        EVENT_CLOCK if flags & ABSOLUTE_TIME == 0 => Ok((timeout, 0)),
        EVENT_CLOCK => Ok((timeout.saturating_sub(read_clock(call, id)?), 0)),
        EVENT_READ => unread_bytes(call, id, rights::FD_READ).map(|bytes| (0, bytes)),
        EVENT_WRITE => unread_bytes(call, id, rights::FD_WRITE).map(|_| (0, 0)),
        _ => return Err(Errno::Inval),
    };
    let (delay_ns, bytes) = outcome.unwrap_or_default();
    let errno = outcome.err().map_or(0, |errno| errno as u64);
    Ok(Event { delay_ns, record: [user_data, errno | u64::from(kind) << 16, bytes, 0] })
}

fn unread_bytes(call: &mut Call<'_, '_>, fd: u32, right: u64) -> Result<u64, Errno> {
    let descriptor = call.process.descriptors.get(fd)?;
    descriptor.require(right)?;
    let size = match descriptor.target {
        Target::Stdin => call.process.stdin.len(),
        Target::Stdout | Target::Stderr => 0,
        Target::Node(inode) => call.process.fs.file(inode)?.len(),
    };
    Ok((size as u64).saturating_sub(descriptor.position))
}
