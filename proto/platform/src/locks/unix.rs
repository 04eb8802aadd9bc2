//! Locks with flock(2).

use std::{
    fs::{File, TryLockError},
    io,
    path::Path,
};

pub(super) type Held = File;

pub(super) fn try_acquire(directory: &Path) -> io::Result<Option<Held>> {
    let opened = File::open(directory)?;
    match opened.try_lock() {
        Ok(()) => Ok(Some(opened)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

pub(super) fn acquire(directory: &Path) -> io::Result<Held> {
    let opened = File::open(directory)?;
    opened.lock().map(|()| opened)
}
