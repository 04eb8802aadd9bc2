//! The user's activity and the cost of the network connection on Windows.

#![allow(unsafe_code)]

use std::{ptr, sync::LazyLock, time::Duration};
use windows_sys::{
    Win32::{
        Foundation::RECT,
        Graphics::Gdi::{GetMonitorInfoW, MONITOR_DEFAULTTONULL, MONITORINFO, MonitorFromWindow},
        System::{
            LibraryLoader::{GetProcAddress, LOAD_LIBRARY_SEARCH_SYSTEM32, LoadLibraryExW},
            SystemInformation::GetTickCount,
        },
        UI::{
            Input::KeyboardAndMouse::{GetLastInputInfo, LASTINPUTINFO},
            Shell::{
                QUNS_BUSY, QUNS_PRESENTATION_MODE, QUNS_RUNNING_D3D_FULL_SCREEN,
                SHQueryUserNotificationState,
            },
            WindowsAndMessaging::{GetClassNameW, GetForegroundWindow, GetWindowRect},
        },
    },
    s, w,
};

/// A program that injects input chooses its time, which can be ahead of the tick count. Input that is
/// ahead by at most this many ms counts as current.
const AHEAD_MS_MAX: u32 = 60_000;
/// `NetworkConnectivityCostHintFixed` and `NetworkConnectivityCostHintVariable`.
const METERED_COSTS: [i32; 2] = [2, 3];
/// The window classes of the desktop's background, which also fills the screen.
const DESKTOP_CLASSES: [&str; 2] = ["Progman", "WorkerW"];
/// The number of pixels by which display scaling may move an edge. The frame of a maximised window
/// extends further beyond the screen.
const EDGE_PIXELS_MAX: u32 = 2;

/// `NL_NETWORK_CONNECTIVITY_HINT`.
#[repr(C)]
#[derive(Default)]
struct ConnectivityHint {
    level: i32,
    cost: i32,
    flags: [u8; 3],
}

type GetConnectivityHint = unsafe extern "system" fn(*mut ConnectivityHint) -> u32;

/// `GetNetworkConnectivityHint`. An import would keep the program from starting where it is missing.
static GET_CONNECTIVITY_HINT: LazyLock<Option<GetConnectivityHint>> = LazyLock::new(|| {
    // SAFETY: The names are null-terminated, the library is never unloaded, and the type is the
    // function's documented signature.
    unsafe {
        let library =
            LoadLibraryExW(w!("iphlpapi.dll"), ptr::null_mut(), LOAD_LIBRARY_SEARCH_SYSTEM32);
        if library.is_null() {
            return None;
        }
        let function = GetProcAddress(library, s!("GetNetworkConnectivityHint"))?;
        Some(std::mem::transmute::<unsafe extern "system" fn() -> isize, GetConnectivityHint>(
            function,
        ))
    }
});

pub(super) fn idle_time() -> Option<Duration> {
    let mut input = LASTINPUTINFO { cbSize: size_of::<LASTINPUTINFO>() as u32, dwTime: 0 };
    // SAFETY: The structure is valid, and states its own size.
    let (is_known, now_ms) = unsafe { (GetLastInputInfo(&mut input) != 0, GetTickCount()) };
    is_known.then(|| ticks_between(input.dwTime, now_ms))
}

/// Returns the time between two tick counts, which wrap around every 49.7 days.
fn ticks_between(input_ms: u32, now_ms: u32) -> Duration {
    if input_ms.wrapping_sub(now_ms) <= AHEAD_MS_MAX {
        return Duration::ZERO;
    }
    Duration::from_millis(now_ms.wrapping_sub(input_ms).into())
}

pub(super) fn is_desktop_busy() -> bool {
    let mut state = 0;
    // SAFETY: The reference is valid.
    let result = unsafe { SHQueryUserNotificationState(&mut state) };
    // An invisible overlay, such as NVIDIA's, can keep the state at `QUNS_BUSY` permanently.
    result >= 0
        && ([QUNS_RUNNING_D3D_FULL_SCREEN, QUNS_PRESENTATION_MODE].contains(&state)
            || state == QUNS_BUSY && is_foreground_full_screen())
}

fn is_foreground_full_screen() -> bool {
    let (mut class, mut bounds) = ([0_u16; 64], RECT::default());
    let mut monitor = MONITORINFO { cbSize: size_of::<MONITORINFO>() as u32, ..Default::default() };
    // SAFETY: The buffers are valid and have the stated sizes. The calls fail for a handle that is
    // null or whose window has been closed.
    let length = unsafe {
        let window = GetForegroundWindow();
        let screen = MonitorFromWindow(window, MONITOR_DEFAULTTONULL);
        if GetWindowRect(window, &mut bounds) == 0 || GetMonitorInfoW(screen, &mut monitor) == 0 {
            return false;
        }
        GetClassNameW(window, class.as_mut_ptr(), class.len() as i32)
    };
    let class = String::from_utf16_lossy(&class[..usize::try_from(length).unwrap_or(0)]);
    is_full_screen(&class, bounds, monitor.rcMonitor)
}

/// Whether a window belongs to a program and has the bounds of its screen.
fn is_full_screen(class: &str, window: RECT, screen: RECT) -> bool {
    let edges = |of: RECT| [of.left, of.top, of.right, of.bottom].into_iter();
    !DESKTOP_CLASSES.contains(&class)
        && edges(window).zip(edges(screen)).all(|(a, b)| a.abs_diff(b) <= EDGE_PIXELS_MAX)
}

pub(super) const fn is_gpu_used_by_others() -> bool {
    false
}

pub(super) fn is_network_metered() -> bool {
    let mut hint = ConnectivityHint::default();
    // SAFETY: The structure is valid, and has the layout that the function expects.
    let is_known = GET_CONNECTIVITY_HINT.is_some_and(|get| unsafe { get(&mut hint) } == 0);
    is_known && METERED_COSTS.contains(&hint.cost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_idle_time_survives_the_wrap_of_the_tick_count() {
        let idle_ms = |(input_ms, now_ms)| ticks_between(input_ms, now_ms).as_millis();
        let cases = [(1_000, 4_000), (u32::MAX - 999, 2_000), (4_016, 4_000), (5, u32::MAX)];
        assert_eq!(cases.map(idle_ms), [3_000, 3_000, 0, 0]);
    }

    #[test]
    fn neither_the_desktop_nor_a_maximised_window_is_a_full_screen_program() {
        let grown = |by: i32| RECT { left: -by, top: -by, right: 1_920 + by, bottom: 1_080 + by };
        let is_full = |(class, by): (&str, i32)| is_full_screen(class, grown(by), grown(0));
        assert_eq!([("Game", 0), ("Game", -1)].map(is_full), [true; 2]);
        assert_eq!([("Progman", 0), ("Editor", 8), ("Editor", -200)].map(is_full), [false; 3]);
    }
}
