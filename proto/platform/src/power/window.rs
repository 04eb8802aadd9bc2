//! The hidden window to which Windows announces sleep and the end of the session.
//!
//! The window is top-level, because a message-only window receives no broadcasts. Windows proceeds as
//! soon as a message has been answered, so the window delays its answer while the process reacts.

#![allow(unsafe_code)]

use super::{PowerState, STATE};
use std::{
    io, ptr,
    sync::{LazyLock, mpsc},
    thread,
    time::Duration,
};
use windows_sys::{
    Win32::{
        Foundation::{HWND, LPARAM, LRESULT, WPARAM},
        System::{
            LibraryLoader::GetModuleHandleW, Power::RegisterSuspendResumeNotification,
            Threading::SetProcessShutdownParameters,
        },
        UI::WindowsAndMessaging::{
            CreateWindowExW, DEVICE_NOTIFY_WINDOW_HANDLE, DefWindowProcW, DispatchMessageW,
            GetMessageW, MSG, PBT_APMRESUMEAUTOMATIC, PBT_APMRESUMESUSPEND, PBT_APMSUSPEND,
            RegisterClassW, WM_CLOSE, WM_ENDSESSION, WM_POWERBROADCAST, WNDCLASSW,
        },
    },
    w,
};

/// The delays of the answers. Windows allows two seconds before sleep, and five at the end of a session.
const SUSPEND_DELAY: Duration = Duration::from_millis(1_500);
const SESSION_END_DELAY: Duration = Duration::from_secs(4);
/// Windows ends the processes of a session from the highest level down, and the default is 0x280. A
/// worker exits at once when its supervisor is ended, so it must get the announcement before that.
const SHUTDOWN_LEVEL: u32 = 0x300;

/// Starts the window's thread at the first call.
pub(crate) fn listen() -> io::Result<()> {
    static STARTED: LazyLock<io::Result<()>> = LazyLock::new(start);
    STARTED.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string()))
}

fn start() -> io::Result<()> {
    let (sender, created) = mpsc::channel();
    thread::Builder::new().name("power".to_owned()).spawn(move || {
        let window = create_window();
        let exists = window.is_ok();
        sender.send(window).ok();
        let mut message = MSG::default();
        // SAFETY: The reference is valid.
        while exists && unsafe { GetMessageW(&mut message, ptr::null_mut(), 0, 0) } > 0 {
            // SAFETY: `GetMessageW` has filled in the message.
            unsafe { DispatchMessageW(&message) };
        }
    })?;
    created.recv().map_err(io::Error::other)?
}

fn create_window() -> io::Result<()> {
    let (name, none) = (w!("MatrixAI power"), ptr::null_mut());
    // SAFETY: The name is static and null-terminated, and the procedure has the required signature.
    unsafe {
        let module = GetModuleHandleW(ptr::null());
        let class = WNDCLASSW {
            lpfnWndProc: Some(on_message),
            hInstance: module,
            lpszClassName: name,
            ..WNDCLASSW::default()
        };
        if RegisterClassW(&class) == 0 {
            return Err(io::Error::last_os_error());
        }
        let window = CreateWindowExW(0, name, name, 0, 0, 0, 0, 0, none, none, module, none);
        if window.is_null() {
            return Err(io::Error::last_os_error());
        }
        // Modern Standby is announced only to the windows that have asked for it.
        RegisterSuspendResumeNotification(window, DEVICE_NOTIFY_WINDOW_HANDLE);
        SetProcessShutdownParameters(SHUTDOWN_LEVEL, 0);
    }
    Ok(())
}

unsafe extern "system" fn on_message(
    window: HWND,
    message: u32,
    wparam: WPARAM,
    lparam: LPARAM,
) -> LRESULT {
    match (message, wparam as u32) {
        (WM_POWERBROADCAST, PBT_APMSUSPEND) => announce(PowerState::Suspending, SUSPEND_DELAY),
        (WM_POWERBROADCAST, PBT_APMRESUMEAUTOMATIC | PBT_APMRESUMESUSPEND) => {
            announce(PowerState::Awake, Duration::ZERO);
        }
        // The parameter is 0 if the end of the session has been cancelled. `taskkill` sends `WM_CLOSE`,
        // which would otherwise destroy the window and leave the process running.
        (WM_ENDSESSION, 1..) | (WM_CLOSE, _) => {
            announce(PowerState::SessionEnding, SESSION_END_DELAY);
        }
        _ => {}
    }
    // SAFETY: The arguments are those that Windows has passed.
    unsafe { DefWindowProcW(window, message, wparam, lparam) }
}

/// Publishes a state, and waits for `delay` if it is new. The end of the session is final.
fn announce(state: PowerState, delay: Duration) {
    let is_new = STATE.send_if_modified(|known| {
        *known != PowerState::SessionEnding && std::mem::replace(known, state) != state
    });
    if is_new {
        thread::sleep(delay);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use windows_sys::Win32::System::Threading::GetProcessShutdownParameters;

    #[test]
    fn a_listener_is_ended_before_ordinary_processes() {
        listen().unwrap();
        let (mut level, mut flags) = (0, 0);
        // SAFETY: Both references are valid.
        unsafe { GetProcessShutdownParameters(&mut level, &mut flags) };
        assert_eq!(level, SHUTDOWN_LEVEL);
    }
}
