//! Console events on Windows. A named event stands in for SIGTERM, because a console event cannot be
//! sent to one process, nor to a process without a console.

#![allow(unsafe_code)]

use super::{Hangup, Stop};
use crate::win32::{self, security::PrivateDescriptor, wide};
use std::{
    io,
    os::windows::io::AsRawHandle as _,
    process, ptr,
    sync::{Mutex, PoisonError},
    thread,
};
use tokio::{
    signal::windows::{self, CtrlBreak, CtrlC, CtrlClose, CtrlShutdown},
    sync::watch,
};
use windows_sys::Win32::{
    Foundation::WAIT_OBJECT_0,
    System::Threading::{CreateEventW, INFINITE, WaitForSingleObject},
};

#[derive(Debug)]
pub(super) struct Listener {
    interrupt: CtrlC,
    breaking: CtrlBreak,
    shutdown: CtrlShutdown,
    close: Option<CtrlClose>,
    requests: watch::Receiver<()>,
}

impl Listener {
    pub(super) fn new(hangup: Hangup) -> io::Result<Self> {
        Ok(Self {
            interrupt: windows::ctrl_c()?,
            breaking: windows::ctrl_break()?,
            shutdown: windows::ctrl_shutdown()?,
            close: (hangup != Hangup::Leave).then(windows::ctrl_close).transpose()?,
            requests: subscribe()?,
        })
    }

    pub(super) async fn recv(&mut self) -> Stop {
        tokio::select! {
            _ = self.interrupt.recv() => Stop::Interrupt,
            _ = self.breaking.recv() => Stop::Terminate,
            _ = self.shutdown.recv() => Stop::Terminate,
            Ok(()) = self.requests.changed() => Stop::Terminate,
            Some(()) = async { self.close.as_mut()?.recv().await } => Stop::Hangup,
        }
    }
}

/// Returns the name of the event that asks a process to stop. It is global, so that a remote session
/// of the same user reaches it too. Its access list admits no other user.
pub(crate) fn stop_event_name(pid: u32) -> Vec<u16> {
    wide(format!(r"Global\matrixai-stop-{pid}"))
}

/// Subscribes to this process's event. The first call creates it, with a thread that waits for it.
fn subscribe() -> io::Result<watch::Receiver<()>> {
    static REQUESTS: Mutex<Option<watch::Sender<()>>> = Mutex::new(None);
    let mut requests = REQUESTS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(sender) = &*requests {
        return Ok(sender.subscribe());
    }
    let name = stop_event_name(process::id());
    // SAFETY: The name ends with a zero, and the new handle has no other owner.
    let event = unsafe { win32::owned(CreateEventW(ptr::null(), 0, 0, name.as_ptr()))? };
    // The default list of an elevated process admits the administrators instead of the user, whose
    // ordinary commands could then not stop it. If this fails, the default list still protects it.
    PrivateDescriptor::new().and_then(|private| private.apply(&event)).ok();
    let (sender, receiver) = watch::channel(());
    let notify = sender.clone();
    thread::Builder::new().name("stop-requests".to_owned()).spawn(move || {
        // SAFETY: This thread owns the handle.
        while unsafe { WaitForSingleObject(event.as_raw_handle(), INFINITE) } == WAIT_OBJECT_0 {
            notify.send_replace(());
        }
    })?;
    *requests = Some(sender);
    Ok(receiver)
}
