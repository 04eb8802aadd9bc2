//! Connects the machines of a gang to each other (`docs/decisions/0048-private-networks.md`).
//!
//! Every pair of machines has one link (`links.rs`), which a coordinator authorises. Over these
//! links the machines announce what they can offer, test whether their hosts reach each other
//! (`reachability.rs`), and each derive the same network from that (`choice.rs`). In a private
//! network the links then carry the containers' packets (`switch.rs`).

mod choice;
mod links;
mod reachability;
mod switch;

pub(crate) use choice::{Announcement, ChosenNetwork};

use crate::{
    agent::Array,
    caller::{Caller, CallerKey, LinkInbox},
    coordinators::Coordinators,
    sealer::Sealer,
};
use futures::future::{join_all, try_join_all};
use links::{LinkSource, Peer, PeerStatus};
use reachability::Responder;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use switch::Switch;
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
    task::JoinSet,
};

/// The time for which the links outlive their lease. The other machines may still need this one's
/// announcement, and the kernel may still be sending what a task wrote before it exited.
const LINGER: Duration = Duration::from_secs(20);
/// The number of failed attempts after which a machine counts as unreachable.
const ATTEMPTS_MAX: u32 = 2;

/// The meshes of the gangs that run on this machine.
#[derive(Debug)]
pub(crate) struct Meshes {
    coordinators: Arc<Coordinators>,
    sealer: Arc<Sealer>,
    inboxes: Mutex<BTreeMap<CallerKey, LinkInbox>>,
}

impl Meshes {
    pub(crate) fn new(coordinators: Arc<Coordinators>, sealer: Arc<Sealer>) -> Arc<Self> {
        Arc::new(Self { coordinators, sealer, inboxes: Mutex::default() })
    }

    /// Returns the inbox for the links of a calling machine, once this machine is ready for them.
    pub(crate) fn inbox(&self, caller: &CallerKey) -> Option<LinkInbox> {
        self.inboxes().get(caller).cloned()
    }

    /// Starts to connect to the other machines of a gang. `ends` are the ends of all machines'
    /// ranges of tasks. Of two machines, the one with the later tasks calls the other.
    pub(crate) async fn join(
        &self,
        (array, cipher): (&Array, &matrixai_encryption::Cipher),
        ends: &[u32],
        mut own: Announcement,
    ) -> Mesh {
        let mut tasks = JoinSet::new();
        if own.allows_host && ends.len() > 1 {
            match Responder::bind(&own.host).await {
                Ok(responder) => {
                    (own.port, own.token) = (responder.port.into(), responder.token.into());
                    tasks.spawn(responder.serve());
                }
                Err(error) => tracing::warn!(%error, "cannot listen for the machines of a gang"),
            }
        }
        let (own, (switch, queues)) = (watch::Sender::new(own), Switch::new(ends, array.end));
        let (mut peers, mut inboxes) = (Vec::new(), self.inboxes());
        inboxes.retain(|_, inbox| !inbox.is_closed());
        for (range, packets) in queues {
            let source = if range.end < array.end {
                LinkSource::Outgoing(Caller {
                    coordinators: Arc::clone(&self.coordinators),
                    sealer: Arc::clone(&self.sealer),
                    job: array.job,
                    attempt: array.attempt,
                    task: range.end - 1,
                    peer: None,
                    cipher: cipher.clone(),
                })
            } else {
                let (inbox, links) = mpsc::channel(1);
                inboxes.insert((array.job, array.attempt, range.end), inbox);
                LinkSource::Incoming(links)
            };
            let status = watch::Sender::new(PeerStatus::default());
            peers.push((range.start, status.subscribe()));
            let (switch, own) = (Arc::clone(&switch), own.subscribe());
            tasks.spawn(Peer { tasks: range, own, status, packets, switch }.maintain(source));
        }
        Mesh { own, peers, switch, tasks }
    }

    fn inboxes(&self) -> MutexGuard<'_, BTreeMap<CallerKey, LinkInbox>> {
        self.inboxes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// This machine's links to the other machines of one gang.
#[derive(Debug)]
pub(crate) struct Mesh {
    own: watch::Sender<Announcement>,
    /// The first task and the status of each other machine.
    peers: Vec<(u32, watch::Receiver<PeerStatus>)>,
    switch: Arc<Switch>,
    tasks: JoinSet<()>,
}

impl Mesh {
    /// Waits until all machines are ready, and returns the network on which they agree.
    ///
    /// # Errors
    /// Returns the reason why the machines have no network in common.
    pub(crate) async fn agree(&self) -> Result<ChosenNetwork, String> {
        let chosen = self.exchange().await.map(|all| choice::choose(&all));
        chosen.unwrap_or_else(|task| choice::without_links(&self.own.borrow(), task))
    }

    /// Returns all machines' announcements, or the first task of one that cannot be reached.
    async fn exchange(&self) -> Result<Vec<Announcement>, u32> {
        let mut others = self.announcements(|_| true).await?;
        if self.own.borrow().allows_host && others.iter().all(|other| other.allows_host) {
            let reached = join_all(others.iter().map(reachability::reaches)).await;
            self.own.send_modify(|own| own.reaches_all = Some(!reached.contains(&false)));
            others = self.announcements(|other| other.reaches_all.is_some()).await?;
        }
        others.push(self.own.borrow().clone());
        Ok(others)
    }

    async fn announcements(
        &self,
        is_complete: fn(&Announcement) -> bool,
    ) -> Result<Vec<Announcement>, u32> {
        try_join_all(self.peers.iter().cloned().map(|(task, mut status)| async move {
            let known = |status: &PeerStatus| status.announcement.clone().filter(is_complete);
            let settled = status.wait_for(|of| known(of).is_some() || of.failures >= ATTEMPTS_MAX);
            settled.await.ok().and_then(|status| known(&status)).ok_or(task)
        }))
        .await
    }

    /// Forwards the packets of the devices that shims send to this socket.
    pub(crate) fn carry_packets(&mut self, devices: tokio::net::UnixDatagram) {
        self.tasks.spawn(Switch::serve(Arc::clone(&self.switch), devices));
    }
}

impl Drop for Mesh {
    fn drop(&mut self) {
        let kept = (std::mem::take(&mut self.tasks), self.own.clone());
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move {
                tokio::time::sleep(LINGER).await;
                drop(kept);
            });
        }
    }
}
