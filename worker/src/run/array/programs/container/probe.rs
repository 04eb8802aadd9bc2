//! Determines which kinds of container work on this machine by starting one of each. A probe runs
//! no job's program and sends no packet: it ends as soon as the container's init process reports
//! that it could start tasks.

use super::{plan::ContainerPlan, resources::ContainerResources};
use crate::{
    artifacts::blocking,
    config::Programs,
    run::array::programs::{
        area::RUNTIME_DIR_PREFIX, capabilities::Capabilities, dirs::OwnedDir, slot::Launcher,
        work_area::WorkArea,
    },
};
use matrixai_container::{
    HostIds, RESERVED_DIR, remedy_for_containers, remedy_for_internet, sample_layer,
};
use matrixai_protocol::sha256;
use std::{
    io::{self, Cursor},
    sync::{Arc, atomic::Ordering},
};

/// The UID used to probe images that do not run as root.
const ORDINARY_USER: u32 = 1_000;
/// The name of the probe's image in an engine. The image stays there, so that later probes need not
/// load it.
const IMAGE_NAME: &str = "probe:1";

/// Returns those of the container capabilities allowed by the owner that work on this machine.
pub(super) async fn probe(
    resources: &Arc<ContainerResources>,
    work_area: &WorkArea,
    allowed: &Capabilities,
) -> Capabilities {
    let probe = Probe { resources, work_area };
    let wants_internet = allowed.internet != Programs::None;
    let (with_image, online) = tokio::join!(probe.images(), async {
        if wants_internet { Some(probe.internet().await) } else { None }
    });
    // With crun the network probe uses no image, so its success also covers containers without one.
    let started = match (with_image, &online) {
        (Ok(()), None | Some(Err(_))) => probe.host_system(&[]).await,
        (with_image, _) => with_image,
    };
    if let Err(error) = started {
        let remedy = probe
            .has_crun()
            .then(|| remedy_for_containers(resources.ids(), &error.to_string()))
            .flatten();
        return Capabilities::unable(&error, remedy);
    }
    let mut found = allowed.clone();
    if let Some(Err(error)) = online {
        let remedy = (probe.has_crun() && resources.runtime.check_internet().is_ok())
            .then(remedy_for_internet)
            .flatten();
        let what = "Containers run, but without internet access and Python environments";
        found = Capabilities { internet: Programs::None, ..found.lacking(what, &error, remedy) };
    }
    if let Err(error) = probe.gpus().await {
        found = Capabilities {
            gpus: false,
            ..found.lacking("Containers run, but without GPUs", &error, None)
        };
    }
    found
}

#[derive(Debug, Clone, Copy)]
struct Probe<'a> {
    resources: &'a Arc<ContainerResources>,
    work_area: &'a WorkArea,
}

impl Probe<'_> {
    fn has_crun(self) -> bool {
        self.resources.runtime.engine.is_none()
    }

    /// Starts the sample image as a renter's job would, with each ID mapping that an image can get.
    async fn images(self) -> io::Result<()> {
        let ids = self.resources.ids();
        match self.image(ids, 0, |plan| plan, &[]).await {
            Err(error) if ids == HostIds::All => {
                self.image(HostIds::Fixed, 0, |plan| plan, &[]).await.map_err(|_| error)?;
                tracing::info!(
                    "this kernel's overlayfs does not support idmapped layers, so all containers \
                     share one range of IDs"
                );
                self.resources.fixed_ids.store(true, Ordering::Relaxed);
                Ok(())
            }
            Ok(()) if matches!(ids, HostIds::Subordinate(..)) => {
                self.image(ids, ORDINARY_USER, |plan| plan, &[]).await
            }
            started => started,
        }
    }

    async fn internet(self) -> io::Result<()> {
        self.resources.runtime.check_internet()?;
        let online = |plan: ContainerPlan| ContainerPlan { networking: plan.internet(), ..plan };
        if self.has_crun() {
            self.start(online(ContainerPlan::bare(self.resources)), &[]).await
        } else {
            self.image(self.resources.ids(), 0, online, &[]).await
        }
    }

    async fn gpus(self) -> io::Result<()> {
        let gpu_list = &self.resources.gpu_list;
        if gpu_list.is_empty() {
            return Ok(());
        }
        let resources = Arc::clone(self.resources);
        blocking(move || resources.read_devices()).await;
        self.image(self.resources.ids(), 0, |plan| plan, gpu_list).await?;
        self.host_system(gpu_list).await
    }

    /// Starts a container without an image, which only crun supports.
    async fn host_system(self, gpu_list: &[u32]) -> io::Result<()> {
        if self.has_crun() {
            self.start(ContainerPlan::bare(self.resources), gpu_list).await
        } else {
            Ok(())
        }
    }

    /// Unpacks the sample image and starts it, with a writable directory like an account's cache.
    async fn image(
        self,
        ids: HostIds,
        uid: u32,
        adjust: impl FnOnce(ContainerPlan) -> ContainerPlan,
        gpu_list: &[u32],
    ) -> io::Result<()> {
        let (mut plan, work_area) = (ContainerPlan::bare(self.resources), self.work_area.clone());
        let number = self.resources.jobs.fetch_add(1, Ordering::Relaxed);
        (plan.ids, plan.user.uid, plan.user.gid) = (ids.map(uid == 0, number), uid, uid);
        let prepare = move || {
            let (blob, dir) =
                (sample_layer()?, work_area.programs.create_private_dir(RUNTIME_DIR_PREFIX)?);
            let diff_id = sha256(&[&blob]);
            let layer = plan.resources.layer_cache.unpack_temporarily(
                &format!("probe-{number}"),
                &diff_id,
                plan.ids,
                &blob,
            )?;
            let unpacked = OwnedDir(layer.dir.clone());
            plan.layers.push(layer);
            plan.share(&dir.0.join("cache"), &format!("{RESERVED_DIR}/cache"), String::new())?;
            if let Some(engine) = &plan.resources.runtime.engine {
                let (records, layers) = (dir.0.join("notes"), [(diff_id, blob.len() as u64)]);
                plan.engine_image = engine.ensure_image((&records, IMAGE_NAME), &layers, |_| {
                    Ok(Box::new(Cursor::new(blob.clone())))
                })?;
            }
            Ok::<_, io::Error>((plan, [dir, unpacked]))
        };
        let (plan, _folders) = blocking(prepare).await?;
        self.start(adjust(plan), gpu_list).await
    }

    async fn start(self, plan: ContainerPlan, gpu_list: &[u32]) -> io::Result<()> {
        Launcher::start_in_container(self.work_area, Arc::new(plan), gpu_list)
            .await?
            .probe(self.work_area)
            .await
    }
}
