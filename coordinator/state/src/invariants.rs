//! Invariants that must hold after every command. Tests and the simulator check them after each log
//! entry.

mod all;

pub(crate) fn ensure(holds: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(message()) }
}
