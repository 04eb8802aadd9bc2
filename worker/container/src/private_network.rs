//! A container's interface to the private network of its gang
//! (`docs/decisions/0048-private-networks.md`). The shim creates a TUN device in the container's
//! network namespace and passes it to the worker, which carries its packets.

use crate::error_context;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use std::{
    ffi::c_char,
    fs::{File, OpenOptions},
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    net::{Ipv4Addr, UdpSocket},
    os::{
        fd::{AsFd, AsRawFd as _},
        unix::{fs::OpenOptionsExt as _, net::UnixDatagram},
    },
    path::{Path, PathBuf},
};

/// The name of the interface in the container.
pub const INTERFACE: &str = "gang0";
/// The size of the largest packet in bytes. Links carry packets in a byte stream, so the size of an
/// Ethernet frame is no limit, and larger packets need fewer system calls.
pub const PACKET_BYTES_MAX: usize = 16 << 10;
/// The network, which lies in the range that RFC 2544 reserves, so that it hides no real host.
const NETWORK: Ipv4Addr = Ipv4Addr::new(198, 19, 0, 0);
const NETMASK: Ipv4Addr = Ipv4Addr::new(255, 255, 0, 0);
const CLONE_DEVICE: &str = "/dev/net/tun";
/// The name of the socket on which a worker receives devices.
const SOCKET: &str = "devices";

/// A container's place in a private network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateNetwork {
    /// The index of the container's task, which determines its address and host name.
    pub task: u32,
    /// The number of tasks in the gang.
    pub tasks: u32,
    /// The directory that was passed to [`listen_for_devices`].
    pub socket_dir: PathBuf,
}

/// Returns the address of a task.
pub const fn address_of(task: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(NETWORK.to_bits() + 1 + task)
}

/// Returns the index of the task that would have this address.
pub const fn task_at(address: Ipv4Addr) -> Option<u32> {
    address.to_bits().checked_sub(address_of(0).to_bits())
}

/// Returns whether this user may create TUN devices.
pub fn has_tun_devices() -> bool {
    open_clone_device().is_ok()
}

/// Opens the socket to which shims send their devices, in a directory that only this user can
/// enter.
///
/// # Errors
/// Fails if the socket cannot be created.
pub fn listen_for_devices(dir: &Path) -> io::Result<UnixDatagram> {
    let dir = File::open(dir)?;
    let socket = UnixDatagram::bind(socket_path(&dir))?;
    socket.set_nonblocking(true).map(|()| socket)
}

/// Receives a task's index and its non-blocking device, which reads and writes whole IP packets.
///
/// # Errors
/// Fails with `WouldBlock` if no shim has sent a device.
pub fn receive_device(socket: impl AsFd) -> io::Result<(u32, File)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let (mut task, mut control) = ([0; 4], RecvAncillaryBuffer::new(&mut space));
    recvmsg(socket, &mut [IoSliceMut::new(&mut task)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let device = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    let device = device.ok_or_else(|| io::Error::other("a shim's message has no device"))?;
    Ok((u32::from_le_bytes(task), device.into()))
}

/// Returns a short path of the socket, because a socket's path has at most 107 bytes.
fn socket_path(dir: &File) -> String {
    format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd())
}

fn open_clone_device() -> io::Result<File> {
    OpenOptions::new().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(CLONE_DEVICE)
}

impl PrivateNetwork {
    /// Returns the container's host name. Libraries such as Gloo resolve it to find their address.
    pub(crate) fn host_name(&self) -> String {
        host_name(self.task)
    }

    /// Returns the lines of `/etc/hosts` that name the gang's tasks.
    pub(crate) fn hosts(&self) -> String {
        (0..self.tasks).map(|task| format!("{} {}\n", address_of(task), host_name(task))).collect()
    }

    /// Creates the interface in the calling thread's network namespace, and sends it to the worker.
    pub(crate) fn attach(&self) -> io::Result<()> {
        let device = open_clone_device().map_err(error_context(CLONE_DEVICE))?;
        let flags = |flags| Setting::Flags(flags as libc::c_short);
        configure(
            &device,
            libc::TUNSETIFF as _,
            INTERFACE,
            flags(libc::IFF_TUN | libc::IFF_NO_PI),
        )?;
        let control = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        for (request, interface, setting) in [
            (libc::SIOCSIFFLAGS, "lo", flags(libc::IFF_UP)),
            (libc::SIOCSIFADDR, INTERFACE, Setting::Address(address_of(self.task))),
            (libc::SIOCSIFNETMASK, INTERFACE, Setting::Address(NETMASK)),
            (libc::SIOCSIFMTU, INTERFACE, Setting::Mtu(PACKET_BYTES_MAX as libc::c_int)),
            (libc::SIOCSIFFLAGS, INTERFACE, flags(libc::IFF_UP)),
        ] {
            configure(&control, request as _, interface, setting)?;
        }
        let (dir, socket) = (File::open(&self.socket_dir)?, UnixDatagram::unbound()?);
        socket.connect(socket_path(&dir))?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let (descriptors, mut control) = ([device.as_fd()], SendAncillaryBuffer::new(&mut space));
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        let task = self.task.to_le_bytes();
        sendmsg(socket, &[IoSlice::new(&task)], &mut control, SendFlags::empty())?;
        Ok(())
    }
}

fn host_name(task: u32) -> String {
    format!("task-{task}")
}

/// The value that a request of netdevice(7) sets.
#[derive(Debug, Clone, Copy)]
enum Setting {
    Flags(libc::c_short),
    Address(Ipv4Addr),
    Mtu(libc::c_int),
}

fn configure(on: impl AsFd, request: libc::Ioctl, interface: &str, to: Setting) -> io::Result<()> {
    let mut ifr_name = [0; libc::IFNAMSIZ];
    ifr_name.iter_mut().zip(interface.bytes()).for_each(|(to, byte)| *to = byte as c_char);
    let ifr_ifru = match to {
        Setting::Flags(ifru_flags) => libc::__c_anonymous_ifr_ifru { ifru_flags },
        Setting::Mtu(ifru_mtu) => libc::__c_anonymous_ifr_ifru { ifru_mtu },
        Setting::Address(address) => {
            // An IPv4 socket address has the port in its first two bytes, and then the address.
            let mut sa_data = [0; 14];
            sa_data[2..6].copy_from_slice(&address.octets().map(|byte| byte as c_char));
            let sa_family = libc::AF_INET as libc::sa_family_t;
            libc::__c_anonymous_ifr_ifru { ifru_addr: libc::sockaddr { sa_family, sa_data } }
        }
    };
    let mut argument = libc::ifreq { ifr_name, ifr_ifru };
    #[expect(unsafe_code, reason = "rustix has no safe wrapper for these requests")]
    // SAFETY: the descriptor is open, and each request takes an `ifreq`, which outlives the call.
    let status = unsafe { libc::ioctl(on.as_fd().as_raw_fd(), request, &raw mut argument) };
    if status == 0 {
        return Ok(());
    }
    Err(error_context(format!("configure the interface {interface}"))(io::Error::last_os_error()))
}
