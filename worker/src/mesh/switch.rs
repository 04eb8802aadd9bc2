//! Forwards IP packets between the containers of a private network. A packet is delivered only if
//! its source address belongs to its sender and its destination is a task of the gang.

use matrixai_container::{PACKET_BYTES_MAX, receive_device, task_at};
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _, Write as _},
    iter,
    net::Ipv4Addr,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    net::UnixDatagram,
    sync::mpsc,
    task::JoinSet,
};

/// The number of packets that may wait for one link. Further ones are dropped, which tells the
/// sending program's TCP to slow down.
const QUEUE_PACKETS: usize = 128;
/// The first byte of an IPv4 packet without options. Options could ask for source routing.
const PLAIN_IPV4: u8 = 0x45;
/// The offsets of the addresses in an IPv4 header (RFC 791).
const SOURCE_OFFSET: usize = 12;
const DESTINATION_OFFSET: usize = 16;

/// The tasks of another machine, and the packets for them.
type PacketQueue = (Range<u32>, mpsc::Receiver<Vec<u8>>);

/// This machine's part of a private network.
#[derive(Debug)]
pub(super) struct Switch {
    own: Range<u32>,
    peers: Vec<(Range<u32>, mpsc::Sender<Vec<u8>>)>,
    /// The newest device of each task on this machine.
    devices: Mutex<BTreeMap<u32, Arc<AsyncFd<File>>>>,
}

impl Switch {
    /// Creates the switch of the machine whose tasks end at `own_end`, and a queue for each other
    /// machine.
    pub(super) fn new(ends: &[u32], own_end: u32) -> (Arc<Self>, Vec<PacketQueue>) {
        let (mut own, mut peers, mut queues) = (0..0, Vec::new(), Vec::new());
        for (&start, &end) in iter::once(&0).chain(ends).zip(ends) {
            if end == own_end {
                own = start..end;
            } else {
                let (sender, receiver) = mpsc::channel(QUEUE_PACKETS);
                peers.push((start..end, sender));
                queues.push((start..end, receiver));
            }
        }
        (Arc::new(Self { own, peers, devices: Mutex::default() }), queues)
    }

    /// Attaches each device that arrives on the socket, and forwards what its container sends.
    pub(super) async fn serve(self: Arc<Self>, socket: UnixDatagram) {
        let mut readers = JoinSet::new();
        loop {
            let received = socket.async_io(Interest::READABLE, || receive_device(&socket)).await;
            match received.and_then(|(task, device)| Ok((task, register(device)?))) {
                Ok((task, device)) => {
                    self.devices().insert(task, Arc::clone(&device));
                    readers.spawn(Arc::clone(&self).read_from(task, device));
                }
                Err(error) => tracing::warn!(%error, "cannot attach a container to its gang"),
            }
        }
    }

    async fn read_from(self: Arc<Self>, task: u32, device: Arc<AsyncFd<File>>) -> io::Result<()> {
        let mut packet = vec![0; PACKET_BYTES_MAX];
        loop {
            let read = device.async_io(Interest::READABLE, |mut file| file.read(&mut packet));
            let length = read.await?;
            self.forward(&packet[..length], &(task..task + 1));
            // Reading a device never yields by itself, and the links must empty their queues.
            tokio::task::yield_now().await;
        }
    }

    /// Forwards a packet from one of the tasks in `senders`, or drops it.
    pub(super) fn forward(&self, packet: &[u8], senders: &Range<u32>) {
        let Some(to) = destination(packet, senders) else { return };
        if self.own.contains(&to) {
            let device = self.devices().get(&to).cloned();
            // The kernel refuses a malformed packet, which is then lost like any other.
            device.inspect(|device| drop(device.get_ref().write(packet)));
        } else if self.own.contains(&senders.start)
            && let Some((_, queue)) = self.peers.iter().find(|(tasks, _)| tasks.contains(&to))
        {
            queue.try_send(packet.to_vec()).ok();
        }
    }

    fn devices(&self) -> MutexGuard<'_, BTreeMap<u32, Arc<AsyncFd<File>>>> {
        self.devices.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn register(device: File) -> io::Result<Arc<AsyncFd<File>>> {
    #[expect(unsafe_code, reason = "Tokio has no safe way to poll a device")]
    // SAFETY: the file owns its descriptor, and is never replaced or borrowed mutably.
    let registered = unsafe { AsyncFd::register(device) };
    Ok(Arc::new(registered?))
}

/// Returns the task to which a packet is addressed, if it comes from one of `senders`.
fn destination(packet: &[u8], senders: &Range<u32>) -> Option<u32> {
    let task = |offset: usize| task_at(Ipv4Addr::from(*packet.get(offset..)?.first_chunk::<4>()?));
    let is_genuine = packet.first() == Some(&PLAIN_IPV4) && senders.contains(&task(SOURCE_OFFSET)?);
    task(DESTINATION_OFFSET).filter(|_| is_genuine)
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_container::address_of;
    use std::os::{fd::OwnedFd, unix::net};

    fn packet(from: Ipv4Addr, to: Ipv4Addr) -> Vec<u8> {
        [&[PLAIN_IPV4; 12][..], &from.octets(), &to.octets()].concat()
    }

    #[tokio::test]
    async fn only_genuine_packets_between_tasks_are_forwarded() -> io::Result<()> {
        let (switch, mut queues) = Switch::new(&[1, 3, 4], 3);
        // A datagram socket stands in for the TUN device of task 1.
        let (device, container) = net::UnixDatagram::pair()?;
        container.set_nonblocking(true)?;
        switch.devices().insert(1, register(OwnedFd::from(device).into())?);
        let between = |from, to| packet(address_of(from), address_of(to));
        let with_options = [&[0x46], &between(0, 1)[1..]].concat();
        let to_the_lan = packet(address_of(0), Ipv4Addr::new(192, 168, 1, 1));
        let cut_short = between(0, 1)[..19].to_vec();
        for dropped in [between(3, 1), between(0, 3), with_options, to_the_lan, cut_short, vec![]] {
            switch.forward(&dropped, &(0..1));
        }
        [between(2, 0), between(1, 4)].iter().for_each(|sent| switch.forward(sent, &(1..2)));
        assert!(container.recv(&mut [0; 20]).is_err());
        assert!(queues.iter().all(|(_, packets)| packets.is_empty()));

        switch.forward(&between(0, 1), &(0..1));
        switch.forward(&between(1, 3), &(1..2));
        assert_eq!(container.recv(&mut [0; 32])?, 20);
        assert_eq!((queues[1].0.clone(), queues[1].1.try_recv()), (3..4, Ok(between(1, 3))));
        Ok(())
    }
}
