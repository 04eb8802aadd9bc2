//! All that the containers of one job have in common.

use super::{
    super::{
        super::{Failure, Job, tenants::Tenant},
        bundle::Setback,
        folder::Owner,
        pack::{self, Unpacked},
    },
    ContainerHost, Equipment, environment, layers,
};
use crate::{agent::Array, artifacts::blocking};
use matrixai_container::{Bind, ContainerUser, DiskQuota, IdMap, Networking, OWN, Shelved, Stack, bytes_of, remove};
use matrixai_proto::v1::{self, Variable};
use matrixai_protocol::array::DISK_GIB;
use rustix::io::Errno;
use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// The working folder where an image names none but its root, which cannot be an overlay of its own.
const WORK: &str = "/work";

#[derive(Debug, Clone)]
pub(in crate::run::array) struct ContainerPlan {
    pub(super) equipment: Arc<Equipment>,
    pub(super) ids: IdMap,
    pub(super) user: ContainerUser,
    /// None: the machine's system folders.
    pub(super) layers: Vec<Shelved>,
    /// What its engine calls the image, if one runs it, and the job's checkpoint folder, which that must leave on the host.
    pub(super) lent: String,
    pub(in crate::run::array) checkpoint: String,
    pub(super) files: Option<Arc<Unpacked>>,
    /// Where the job's files are, and where its tasks begin.
    pub(super) working_dir: String,
    pub(super) start_dir: String,
    pub(super) binds: Vec<Bind>,
    /// Of what outlives tasks.
    pub(super) quotas: Vec<DiskQuota>,
    pub(super) networking: Networking,
    /// Later ones count.
    pub(super) env: Vec<Variable>,
    /// What a task may take, bytes; of memory 0 for all.
    pub(super) memory_bytes: u64,
    pub(super) disk_bytes: u64,
    pub(super) tenant: Option<Arc<Tenant>>,
    /// Whether code of the job has run in one of its containers, or in the one that built its environment.
    pub(super) has_run: Arc<AtomicBool>,
}

impl ContainerHost {
    /// Fetches a job's layers and files; answers also how many bytes of layers had to come. `has_files`: whether tasks find or leave any.
    pub(in crate::run::array) async fn plan(
        &self,
        job: &Job,
        array: &Array,
        container: &v1::Container,
        has_files: bool,
        files: Option<v1::Pack>,
    ) -> Result<(ContainerPlan, u64), Setback> {
        let equipment = self.equipment_for(container).map_err(Failure::CannotStart)?;
        let (mut plan, mut fetched) = (ContainerPlan::bare(equipment), 0);
        plan.tenant.clone_from(&job.tenant);
        if let Some(image) = &container.image {
            let as_root = matches!(image.user.split(':').next(), Some("" | "0" | "root"));
            plan.ids = equipment.ids().map(as_root, equipment.jobs.fetch_add(1, Ordering::Relaxed));
            (plan.layers, fetched) = layers::fetch(job, equipment, image, plan.ids).await.map_err(blame_disk)?;
            let has_files = has_files || array.program.each_of.is_some() || !array.program.files_of.is_empty();
            let (job, image) = (job.clone(), image.clone());
            plan = blocking(move || plan.with_image(&job, &image, has_files)).await?;
        } else if equipment.runtime.engine.is_some() {
            let why = "this machine runs containers with Docker or Podman, which need an --image";
            return Err(Failure::CannotStart(why.to_owned()).into());
        }
        plan.files = pack::unpack(job, files, pack::Use::Overlaid(plan.owner())).await?;
        plan.networking = match (array.spec.gang, container.internet) {
            (true, _) => Networking::Host,
            (false, true) => plan.internet(),
            (false, false) => Networking::None,
        };
        plan.memory_bytes = array.spec.memory_bytes;
        if let Some(gib) = array.spec.form.resources.get(DISK_GIB) {
            plan.disk_bytes = u64::from(*gib) << 30;
        }
        Ok((plan, fetched))
    }
}

impl ContainerPlan {
    /// Root in the machine's system folders, with nothing else.
    pub(super) fn bare(equipment: &Arc<Equipment>) -> Self {
        let mut plan = Self {
            equipment: Arc::clone(equipment),
            ids: equipment.ids().map(true, equipment.jobs.fetch_add(1, Ordering::Relaxed)),
            user: ContainerUser { home: "/root".to_owned(), ..ContainerUser::default() },
            layers: Vec::new(),
            lent: String::new(),
            checkpoint: String::new(),
            files: None,
            working_dir: WORK.to_owned(),
            start_dir: WORK.to_owned(),
            binds: Vec::new(),
            quotas: Vec::new(),
            networking: Networking::None,
            env: Vec::new(),
            memory_bytes: 0,
            disk_bytes: equipment.settings.disk_bytes_max,
            tenant: None,
            has_run: Arc::default(),
        };
        plan.set("HOME", "/root");
        // Into a pipe Python writes only every 8 KiB.
        plan.set("PYTHONUNBUFFERED", "1");
        plan.env.extend(variables(&equipment.settings.env));
        plan
    }

    /// How a lease ends when one of these containers does not start through the machine's fault. [`Failure::CannotStart`] refunds the renter, and
    /// code of the job that has run could have caused the failure.
    pub(in crate::run::array) fn failure(&self, error: &io::Error) -> Failure {
        let why = format!("its container cannot be started here: {error}");
        if self.has_run.load(Ordering::Relaxed) { Failure::Internal(why) } else { Failure::CannotStart(why) }
    }

    /// With what the image says of user, folder and environment. Blocks.
    fn with_image(mut self, job: &Job, image: &v1::Image, has_files: bool) -> Result<Self, Setback> {
        if let Some(engine) = &self.equipment.runtime.engine {
            self.lent = layers::lend(job, &self.equipment, engine, image)?;
        }
        let folders = self.folders();
        self.user = Stack(&folders).user(&image.user).map_err(Setback::Tasks)?;
        self.set("HOME", &self.user.home.clone());
        self.env.extend(variables(&image.env));
        let names: Vec<&str> = image.working_dir.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
        if names.contains(&"..") || names.first().is_some_and(|first| ["proc", "sys", "dev", &OWN[1..]].contains(first))
        {
            return Err(Setback::Tasks(format!("{} cannot be a working folder", image.working_dir)));
        }
        if names.is_empty() {
            // As in Docker, unless the job needs a folder and the image's entrypoint can do without the root.
            let in_root =
                |word: &String| !word.starts_with(['/', '-']) && word.contains(['/', '.']) && Stack(&folders).has(word);
            if !has_files || image.entrypoint.iter().any(in_root) {
                "/".clone_into(&mut self.start_dir);
            }
        } else {
            self.working_dir = format!("/{}", names.join("/"));
            self.start_dir.clone_from(&self.working_dir);
        }
        Ok(self)
    }

    /// With its Python environment, which is built if it is not there, and its account's cache.
    pub(in crate::run::array) async fn completed(
        mut self,
        job: &Job,
        container: &v1::Container,
    ) -> Result<Arc<Self>, Setback> {
        if let Some(wanted) = &container.environment {
            self = environment::provide(job, self, container.image.as_ref(), wanted).await?;
        }
        let before = self.clone();
        Ok(Arc::new(blocking(move || self.with_cache()).await.map_err(|error| before.failure(&error))?))
    }

    /// Blocks.
    fn with_cache(mut self) -> io::Result<Self> {
        // Another user could not write into the folders that this one has made.
        let (name, target) = (format!("cache-{}", self.user.uid), format!("{OWN}/cache"));
        let (folder, bytes) = (self.tenants_folder()?.join(name), self.equipment.settings.cache_bytes_max);
        if bytes_of(&folder) > bytes {
            remove(&folder)?;
        }
        let complaint = format!("its cache has more than {} MiB, and is emptied", bytes >> 20);
        self.share(&folder, &target, complaint)?;
        self.set("MATRIXAI_CACHE", &target);
        for (name, within) in [("HF_HOME", "huggingface"), ("TORCH_HOME", "torch")] {
            // An image may have models in its own.
            if self.variable(name).is_none() {
                self.set(name, &format!("{target}/{within}"));
            }
        }
        Ok(self)
    }

    /// Lets tasks write to a folder that outlives them.
    pub(super) fn share(&mut self, folder: &Path, target: &str, complaint: String) -> io::Result<()> {
        fs::create_dir_all(folder)?;
        fs::set_permissions(folder, Permissions::from_mode(0o777))?;
        self.binds.push(Bind { source: folder.to_owned(), target: target.to_owned(), writable: true, shifted: true });
        self.quotas.push(DiskQuota {
            folders: vec![folder.to_owned()],
            bytes: self.equipment.settings.cache_bytes_max,
            complaint,
        });
        Ok(())
    }

    pub(super) fn tenants_folder(&self) -> io::Result<&Path> {
        self.tenant
            .as_ref()
            .map(|tenant| tenant.folder.as_path())
            .ok_or_else(|| io::Error::other("this is nobody's job"))
    }

    pub(super) fn internet(&self) -> Networking {
        Networking::Internet(self.equipment.settings.open_networks.iter().map(ToString::to_string).collect())
    }

    pub(super) fn folders(&self) -> Vec<PathBuf> {
        self.layers.iter().map(|layer| layer.folder.clone()).collect()
    }

    /// Whose the files of its user are on the host.
    pub(in crate::run::array) const fn owner(&self) -> Owner {
        self.ids.on_host(&self.user)
    }

    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.env.iter().rfind(|variable| variable.name == name).map(|variable| variable.value.as_str())
    }

    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.env.push(Variable { name: name.to_owned(), value: value.to_owned() });
    }
}

/// Makes it the machine's fault when a layer could not be stored for want of a working disk. Errors of unpacking are texts, since they may come
/// from another process.
fn blame_disk(setback: Setback) -> Setback {
    let of_disk = [Errno::NOSPC, Errno::DQUOT, Errno::IO, Errno::ROFS].map(|errno| io::Error::from(errno).to_string());
    match setback {
        // The rest of the text names the image and its files, which the ledger must not learn.
        Setback::Tasks(why) => match of_disk.iter().find(|error| why.ends_with(*error)) {
            Some(error) => Failure::CannotStart(format!("its image cannot be stored here: {error}")).into(),
            None => Setback::Tasks(why),
        },
        lease @ Setback::Lease(_) => lease,
    }
}

/// Of texts `NAME=VALUE`.
pub(super) fn variables(texts: &[String]) -> impl Iterator<Item = Variable> {
    let pairs = texts.iter().filter(|text| !text.contains('\0')).filter_map(|text| text.split_once('='));
    pairs
        .filter(|(name, _)| !name.is_empty())
        .map(|(name, value)| Variable { name: name.to_owned(), value: value.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_the_machines_fault_and_a_malformed_layer_is_the_jobs() {
        let full = format!("image private: at \"a\", {}", io::Error::from(Errno::NOSPC));
        assert!(
            matches!(blame_disk(Setback::Tasks(full)), Setback::Lease(Failure::CannotStart(why)) if !why.contains("private"))
        );
        assert!(matches!(blame_disk(Setback::Tasks("it is no sound tar archive".to_owned())), Setback::Tasks(_)));
    }
}
