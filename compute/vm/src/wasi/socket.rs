//! The socket functions. A guest has no network, so none of its descriptors is a socket.

use crate::call::Call;
use crate::failure::{CallResult, Errno};

pub(crate) fn sock_accept(call: &mut Call<'_, '_>, fd: u32, _: u32, _: u32) -> CallResult {
    refuse(call, fd)
}

pub(crate) fn sock_recv(
    call: &mut Call<'_, '_>,
    fd: u32,
    _: u32,
    _: u32,
    _: u32,
    _: u32,
    _: u32,
) -> CallResult {
    refuse(call, fd)
}

pub(crate) fn sock_send(
    call: &mut Call<'_, '_>,
    fd: u32,
    _: u32,
    _: u32,
    _: u32,
    _: u32,
) -> CallResult {
    refuse(call, fd)
}

pub(crate) fn sock_shutdown(call: &mut Call<'_, '_>, fd: u32, _: u32) -> CallResult {
    refuse(call, fd)
}

fn refuse(call: &mut Call<'_, '_>, fd: u32) -> CallResult {
    call.process.descriptors.get(fd)?;
    Err(Errno::Notsock.into())
}
