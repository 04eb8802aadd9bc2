//! The configuration that all containers of one job share.

use super::{
    super::{
        super::{Failure, Job, tenants::Tenant},
        bundle::PrepareError,
        pack::{self, Unpacked},
        workspace::Owner,
    },
    ContainerHost, ContainerResources, environment, layers,
};
use crate::{agent::Array, artifacts::blocking};
use matrixai_container::{
    Bind, CachedLayer, ContainerUser, DiskQuota, IdMap, LayerStack, Networking, RESERVED_DIR,
    disk_usage, remove,
};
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

/// The working directory if the image specifies none or `/`, which cannot have its own overlay.
const WORK: &str = "/work";

#[derive(Debug, Clone)]
pub(in crate::run::array) struct ContainerPlan {
    pub(super) resources: Arc<ContainerResources>,
    pub(super) ids: IdMap,
    pub(super) user: ContainerUser,
    /// The image's layers. If empty, the host's system directories are used.
    pub(super) layers: Vec<CachedLayer>,
    /// The image's name in Docker or Podman, if one is used, and the job's checkpoint directory,
    /// which the engine must bind-mount from the host.
    pub(super) engine_image: String,
    pub(in crate::run::array) checkpoint: String,
    pub(super) files: Option<Arc<Unpacked>>,
    /// The directory with the job's files, and the directory in which its tasks start.
    pub(super) working_dir: String,
    pub(super) start_dir: String,
    pub(super) binds: Vec<Bind>,
    /// The quotas of the directories that outlive tasks.
    pub(super) quotas: Vec<DiskQuota>,
    pub(super) networking: Networking,
    /// The environment variables. Later entries override earlier ones.
    pub(super) env: Vec<Variable>,
    /// A task's memory limit (0 for none) and disk limit, in bytes.
    pub(super) memory_bytes: u64,
    pub(super) disk_bytes: u64,
    pub(super) tenant: Option<Arc<Tenant>>,
    /// Whether the job's code has run in one of its containers, or in the one that built its
    /// environment.
    pub(super) has_run: Arc<AtomicBool>,
}

impl ContainerHost {
    /// Downloads a job's layers and files, and returns its plan and the number of layer bytes
    /// downloaded. `has_files` says whether tasks have input or output files.
    pub(in crate::run::array) async fn plan(
        &self,
        job: &Job,
        array: &Array,
        container: &v1::Container,
        has_files: bool,
        files: Option<v1::Pack>,
    ) -> Result<(ContainerPlan, u64), PrepareError> {
        let resources = self.resources_for(container).map_err(Failure::CannotStart)?;
        let (mut plan, mut fetched) = (ContainerPlan::bare(resources), 0);
        plan.tenant.clone_from(&job.tenant);
        if let Some(image) = &container.image {
            let as_root = matches!(image.user.split(':').next(), Some("" | "0" | "root"));
            plan.ids = resources.ids().map(as_root, resources.jobs.fetch_add(1, Ordering::Relaxed));
            (plan.layers, fetched) =
                layers::fetch(job, resources, image, plan.ids).await.map_err(blame_disk)?;
            let has_files =
                has_files || array.program.each_of.is_some() || !array.program.files_of.is_empty();
            let (job, image) = (job.clone(), image.clone());
            plan = blocking(move || plan.with_image(&job, &image, has_files)).await?;
        } else if resources.runtime.engine.is_some() {
            let reason =
                "this machine runs containers with Docker or Podman, which need an --image";
            return Err(Failure::CannotStart(reason.to_owned()).into());
        }
        plan.files = pack::unpack(job, files, pack::FileAccess::Overlaid(plan.owner())).await?;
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
    /// Returns a minimal plan: root in the host's system directories, with no files and no network.
    pub(super) fn bare(resources: &Arc<ContainerResources>) -> Self {
        let mut plan = Self {
            resources: Arc::clone(resources),
            ids: resources.ids().map(true, resources.jobs.fetch_add(1, Ordering::Relaxed)),
            user: ContainerUser { home: "/root".to_owned(), ..ContainerUser::default() },
            layers: Vec::new(),
            engine_image: String::new(),
            checkpoint: String::new(),
            files: None,
            working_dir: WORK.to_owned(),
            start_dir: WORK.to_owned(),
            binds: Vec::new(),
            quotas: Vec::new(),
            networking: Networking::None,
            env: Vec::new(),
            memory_bytes: 0,
            disk_bytes: resources.settings.disk_bytes_max,
            tenant: None,
            has_run: Arc::default(),
        };
        plan.set("HOME", "/root");
        // Without this, Python buffers 8 KiB of output when writing to a pipe.
        plan.set("PYTHONUNBUFFERED", "1");
        plan.env.extend(variables(&resources.settings.env));
        plan
    }

    /// Returns the lease's failure when a container does not start through the machine's fault.
    /// [`Failure::CannotStart`] refunds the renter, so it is not used once the job's code has run
    /// and could have caused the failure.
    pub(in crate::run::array) fn failure(&self, error: &io::Error) -> Failure {
        let reason = format!("the job's container cannot be started on this machine: {error}");
        if self.has_run.load(Ordering::Relaxed) {
            Failure::Internal(reason)
        } else {
            Failure::CannotStart(reason)
        }
    }

    /// Applies the image's user, working directory and environment. This call blocks.
    fn with_image(
        mut self,
        job: &Job,
        image: &v1::Image,
        has_files: bool,
    ) -> Result<Self, PrepareError> {
        if let Some(engine) = &self.resources.runtime.engine {
            self.engine_image = layers::load_into_engine(job, &self.resources, engine, image)?;
        }
        let dirs = self.layer_dirs();
        self.user = LayerStack(&dirs).user(&image.user).map_err(PrepareError::Tasks)?;
        self.set("HOME", &self.user.home.clone());
        self.env.extend(variables(&image.env));
        let names: Vec<&str> =
            image.working_dir.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
        if names.contains(&"..")
            || names
                .first()
                .is_some_and(|first| ["proc", "sys", "dev", &RESERVED_DIR[1..]].contains(first))
        {
            return Err(PrepareError::Tasks(format!(
                "{} cannot be a working directory",
                image.working_dir
            )));
        }
        if names.is_empty() {
            // Start in `/` as Docker does, unless the job has files and the entrypoint does not use
            // a path relative to `/`.
            let in_root = |word: &String| {
                !word.starts_with(['/', '-'])
                    && word.contains(['/', '.'])
                    && LayerStack(&dirs).contains(word)
            };
            if !has_files || image.entrypoint.iter().any(in_root) {
                "/".clone_into(&mut self.start_dir);
            }
        } else {
            self.working_dir = format!("/{}", names.join("/"));
            self.start_dir.clone_from(&self.working_dir);
        }
        Ok(self)
    }

    /// Adds the job's Python environment, building it if necessary, and its account's cache
    /// directory.
    pub(in crate::run::array) async fn completed(
        mut self,
        job: &Job,
        container: &v1::Container,
    ) -> Result<Arc<Self>, PrepareError> {
        if let Some(wanted) = &container.environment {
            self = environment::provide(job, self, container.image.as_ref(), wanted).await?;
        }
        let before = self.clone();
        Ok(Arc::new(
            blocking(move || self.with_cache()).await.map_err(|error| before.failure(&error))?,
        ))
    }

    /// Mounts the account's cache directory, emptying it first if it exceeds its quota. This call
    /// blocks.
    fn with_cache(mut self) -> io::Result<Self> {
        // Use one cache per UID, because a user cannot write to directories that another user
        // created.
        let (name, target) = (format!("cache-{}", self.user.uid), format!("{RESERVED_DIR}/cache"));
        let (dir, bytes) = (self.tenant_dir()?.join(name), self.resources.settings.cache_bytes_max);
        if disk_usage(&dir) > bytes {
            remove(&dir)?;
        }
        let complaint = format!("its cache has more than {} MiB and will be emptied", bytes >> 20);
        self.share(&dir, &target, complaint)?;
        self.set("MATRIXAI_CACHE", &target);
        for (name, within) in [("HF_HOME", "huggingface"), ("TORCH_HOME", "torch")] {
            // Keep the image's own setting, because the image may ship models there.
            if self.variable(name).is_none() {
                self.set(name, &format!("{target}/{within}"));
            }
        }
        Ok(self)
    }

    /// Mounts a writable directory that outlives tasks, with a quota.
    pub(super) fn share(&mut self, dir: &Path, target: &str, complaint: String) -> io::Result<()> {
        fs::create_dir_all(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o777))?;
        self.binds.push(Bind {
            source: dir.to_owned(),
            target: target.to_owned(),
            writable: true,
            shifted: true,
        });
        self.quotas.push(DiskQuota {
            folders: vec![dir.to_owned()],
            bytes: self.resources.settings.cache_bytes_max,
            complaint,
        });
        Ok(())
    }

    pub(super) fn tenant_dir(&self) -> io::Result<&Path> {
        self.tenant
            .as_ref()
            .map(|tenant| tenant.dir.as_path())
            .ok_or_else(|| io::Error::other("the job has no tenant on this worker"))
    }

    pub(super) fn internet(&self) -> Networking {
        Networking::Internet(
            self.resources.settings.open_networks.iter().map(ToString::to_string).collect(),
        )
    }

    pub(super) fn layer_dirs(&self) -> Vec<PathBuf> {
        self.layers.iter().map(|layer| layer.dir.clone()).collect()
    }

    /// Returns the host UID and GID that own the container user's files.
    pub(in crate::run::array) const fn owner(&self) -> Owner {
        self.ids.on_host(&self.user)
    }

    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.env
            .iter()
            .rfind(|variable| variable.name == name)
            .map(|variable| variable.value.as_str())
    }

    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.env.push(Variable { name: name.to_owned(), value: value.to_owned() });
    }
}

/// Attributes a layer failure to the machine if its disk is full or faulty. Unpacking errors are
/// matched as text, since they may come from another process.
fn blame_disk(failure: PrepareError) -> PrepareError {
    let disk_errors = [Errno::NOSPC, Errno::DQUOT, Errno::IO, Errno::ROFS]
        .map(|errno| io::Error::from(errno).to_string());
    match failure {
        // Drop the rest of the message, which names the image and its files and must not reach the
        // public ledger.
        PrepareError::Tasks(reason) => {
            match disk_errors.iter().find(|error| reason.ends_with(*error)) {
                Some(error) => Failure::CannotStart(format!(
                    "the job's image cannot be stored on this machine: {error}"
                ))
                .into(),
                None => PrepareError::Tasks(reason),
            }
        }
        lease @ PrepareError::Lease(_) => lease,
    }
}

/// Parses `NAME=VALUE` strings, skipping invalid ones.
pub(super) fn variables(parameters: &[String]) -> impl Iterator<Item = Variable> {
    let pairs = parameters
        .iter()
        .filter(|text| !text.contains('\0'))
        .filter_map(|text| text.split_once('='));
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
            matches!(blame_disk(PrepareError::Tasks(full)), PrepareError::Lease(Failure::CannotStart(reason)) if !reason.contains("private"))
        );
        assert!(matches!(
            blame_disk(PrepareError::Tasks("it is not a valid tar archive".to_owned())),
            PrepareError::Tasks(_)
        ));
    }
}
