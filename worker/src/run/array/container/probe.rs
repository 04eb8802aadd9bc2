//! Finds out which kinds of container work on this machine, by starting one of each. A probe runs no program of a job and sends no packet:
//! it ends as soon as the container's first process reports that it could start tasks.

use super::{
    super::{
        folder::{RUNTIME, TaskFolder, Workplace},
        slot::Launcher,
    },
    ContainerPlan, Equipment,
};
use crate::{artifacts::blocking, config::Programs};
use matrixai_container::{HostIds, OWN, remedy_for_containers, remedy_for_internet, sample_layer};
use matrixai_protocol::sha256;
use std::{
    io::{self, Cursor},
    sync::{Arc, atomic::Ordering},
};

/// The user of an image that does not run as root.
const ORDINARY_USER: u32 = 1_000;
/// The name of the probe's image in an engine. The image stays there, so that later probes need not load it.
const IMAGE_NAME: &str = "probe:1";

/// The capabilities of containers on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Capabilities {
    /// The accounts whose containers run.
    pub(crate) containers: Programs,
    /// The accounts whose containers can reach the internet.
    pub(crate) internet: Programs,
    /// Whether they get the GPUs that tasks may use. Also true where there are none.
    pub(super) gpus: bool,
    /// The features that the settings allow but that do not work, with reasons and remedies, in complete sentences.
    pub(crate) missing: Option<String>,
}

impl Capabilities {
    pub(super) const NONE: Self =
        Self { containers: Programs::None, internet: Programs::None, gpus: false, missing: None };

    /// Of a machine on which no container starts.
    pub(super) fn unable(error: &io::Error, remedy: Option<String>) -> Self {
        Self::NONE.lacking("Containers cannot run on this machine", error, remedy)
    }

    /// Adds a sentence on what is missing and why, and the remedy if one is known.
    pub(super) fn lacking(self, what: &str, why: &impl ToString, remedy: Option<String>) -> Self {
        let why = why.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
        let sentence = format!("{what}: {}.", why.trim_end_matches('.'));
        let sentences: Vec<String> = self.missing.into_iter().chain([sentence]).chain(remedy).collect();
        Self { missing: Some(sentences.join(" ")), ..self }
    }
}

/// Returns what works of the capabilities that the settings allow.
pub(super) async fn probe(equipment: &Arc<Equipment>, workplace: &Workplace, allowed: &Capabilities) -> Capabilities {
    let probe = Probe { equipment, workplace };
    let wants_internet = allowed.internet != Programs::None;
    let (with_image, online) =
        tokio::join!(probe.images(), async { if wants_internet { Some(probe.internet().await) } else { None } });
    // With crun the network's probe has no image, so its success covers containers without one.
    let started = match (with_image, &online) {
        (Ok(()), None | Some(Err(_))) => probe.host_system(&[]).await,
        (with_image, _) => with_image,
    };
    if let Err(error) = started {
        let remedy = probe.has_crun().then(|| remedy_for_containers(equipment.ids(), &error.to_string())).flatten();
        return Capabilities::unable(&error, remedy);
    }
    let mut found = allowed.clone();
    if let Some(Err(error)) = online {
        let remedy =
            (probe.has_crun() && equipment.runtime.check_internet().is_ok()).then(remedy_for_internet).flatten();
        let what = "Containers run, but without internet access and Python environments";
        found = Capabilities { internet: Programs::None, ..found.lacking(what, &error, remedy) };
    }
    if let Err(error) = probe.gpus().await {
        found = Capabilities { gpus: false, ..found.lacking("Containers run, but without GPUs", &error, None) };
    }
    found
}

#[derive(Debug, Clone, Copy)]
struct Probe<'a> {
    equipment: &'a Arc<Equipment>,
    workplace: &'a Workplace,
}

impl Probe<'_> {
    fn has_crun(self) -> bool {
        self.equipment.runtime.engine.is_none()
    }

    /// Starts images as renters' jobs do, with each mapping of ids that an image can get.
    async fn images(self) -> io::Result<()> {
        let ids = self.equipment.ids();
        match self.image(ids, 0, |plan| plan, &[]).await {
            Err(error) if ids == HostIds::All => {
                self.image(HostIds::Fixed, 0, |plan| plan, &[]).await.map_err(|_| error)?;
                tracing::info!("overlays take no idmapped layers here, so all containers share one range of ids");
                self.equipment.fixed_ids.store(true, Ordering::Relaxed);
                Ok(())
            }
            Ok(()) if matches!(ids, HostIds::Subordinate(..)) => self.image(ids, ORDINARY_USER, |plan| plan, &[]).await,
            started => started,
        }
    }

    async fn internet(self) -> io::Result<()> {
        self.equipment.runtime.check_internet()?;
        let online = |plan: ContainerPlan| ContainerPlan { networking: plan.internet(), ..plan };
        if self.has_crun() {
            self.start(online(ContainerPlan::bare(self.equipment)), &[]).await
        } else {
            self.image(self.equipment.ids(), 0, online, &[]).await
        }
    }

    async fn gpus(self) -> io::Result<()> {
        let cards = &self.equipment.cards;
        if cards.is_empty() {
            return Ok(());
        }
        let equipment = Arc::clone(self.equipment);
        blocking(move || equipment.read_devices()).await;
        self.image(self.equipment.ids(), 0, |plan| plan, cards).await?;
        self.host_system(cards).await
    }

    /// Starts a container without an image, which only crun can.
    async fn host_system(self, cards: &[u32]) -> io::Result<()> {
        if self.has_crun() { self.start(ContainerPlan::bare(self.equipment), cards).await } else { Ok(()) }
    }

    /// Unpacks the sample image and starts it, with a writable folder like an account's cache.
    async fn image(
        self,
        ids: HostIds,
        uid: u32,
        adjust: impl FnOnce(ContainerPlan) -> ContainerPlan,
        cards: &[u32],
    ) -> io::Result<()> {
        let (mut plan, workplace) = (ContainerPlan::bare(self.equipment), self.workplace.clone());
        let number = self.equipment.jobs.fetch_add(1, Ordering::Relaxed);
        (plan.ids, plan.user.uid, plan.user.gid) = (ids.map(uid == 0, number), uid, uid);
        let prepare = move || {
            let (blob, folder) = (sample_layer()?, workplace.closed_folder(RUNTIME)?);
            let diff_id = sha256(&[&blob]);
            let layer =
                plan.equipment.shelf.unpack_temporarily(&format!("probe-{number}"), &diff_id, plan.ids, &blob)?;
            let unpacked = TaskFolder(layer.folder.clone());
            plan.layers.push(layer);
            plan.share(&folder.0.join("cache"), &format!("{OWN}/cache"), String::new())?;
            if let Some(engine) = &plan.equipment.runtime.engine {
                let (notes, layers) = (folder.0.join("notes"), [(diff_id, blob.len() as u64)]);
                plan.lent =
                    engine.provide((&notes, IMAGE_NAME), &layers, |_| Ok(Box::new(Cursor::new(blob.clone()))))?;
            }
            Ok::<_, io::Error>((plan, [folder, unpacked]))
        };
        let (plan, _folders) = blocking(prepare).await?;
        self.start(adjust(plan), cards).await
    }

    async fn start(self, plan: ContainerPlan, cards: &[u32]) -> io::Result<()> {
        Launcher::contain(self.workplace, Arc::new(plan), cards).await?.try_out(self.workplace).await
    }
}
