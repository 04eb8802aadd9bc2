//! Builds a job's container plan: downloads its image and files, and adds its Python environment
//! and its account's cache.

use super::{
    ContainerHost, environment, layers,
    plan::{ContainerPlan, variables},
};
use crate::{
    agent::Array,
    artifacts::blocking,
    run::{
        array::programs::{pack, prepare_error::PrepareError},
        failure::Failure,
        job::Job,
    },
};
use matrixai_container::{LayerStack, Networking, RESERVED_DIR, disk_usage, remove};
use matrixai_proto::v1;
use matrixai_protocol::array::DISK_GIB;
use rustix::io::Errno;
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

/// The parts of a job that decide where libraries cache their downloads.
#[derive(Debug, Default)]
pub(in crate::run::array::programs) struct CacheSettings {
    pub(in crate::run::array::programs) job_env: BTreeMap<String, String>,
    /// The paths at which the job's volumes are mounted, and whether each is writable.
    pub(in crate::run::array::programs) mount_points: Vec<(String, bool)>,
    pub(in crate::run::array::programs) is_workspace: bool,
}

impl CacheSettings {
    /// Returns the directory in which a library caches its downloads: its usual one below one of
    /// `roots` if a volume is mounted there, and otherwise one in the account's cache. Returns
    /// `None` if the job has chosen the location of all caches itself.
    fn location(&self, library: &str, roots: &[String]) -> Option<String> {
        if self.job_env.contains_key("XDG_CACHE_HOME") {
            return None;
        }
        let overlaps_volume = |dir: &String| {
            // A read-only volume above the cache was not meant for it, and would break downloads.
            let overlaps = |(mount, is_writable): &(String, bool)| {
                *is_writable && Path::new(dir).starts_with(mount)
                    || Path::new(mount).starts_with(dir)
            };
            self.mount_points.iter().any(overlaps)
        };
        let in_volume = roots.iter().map(|root| format!("{root}/{library}")).find(overlaps_volume);
        Some(in_volume.unwrap_or_else(|| format!("{RESERVED_DIR}/cache/{library}")))
    }

    /// Returns the directories below which the job's libraries would usually cache their downloads.
    fn roots(&self, plan: &ContainerPlan) -> Vec<String> {
        let home = self.job_env.get("HOME").map(String::as_str).or_else(|| plan.variable("HOME"));
        // The working directory of a workspace becomes its home.
        let homes = home.into_iter().chain(self.is_workspace.then_some(plan.working_dir.as_str()));
        let of_image = plan.variable("XDG_CACHE_HOME").map(str::to_owned);
        let below_homes = homes.map(|home| format!("{}/.cache", home.trim_end_matches('/')));
        of_image.into_iter().chain(below_homes).collect()
    }
}

/// Downloads a job's layers and files, and returns its plan and the number of layer bytes
/// downloaded. `has_files` says whether tasks have input or output files.
pub(in crate::run::array::programs) async fn plan(
    host: &ContainerHost,
    job: &Job,
    array: &Array,
    container: &v1::Container,
    has_files: bool,
    files: Option<pack::JobFiles>,
) -> Result<(ContainerPlan, u64), PrepareError> {
    let resources = host.resources_for(container).map_err(Failure::CannotStart)?;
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
        plan = blocking(move || with_image(plan, &job, &image, has_files)).await?;
    } else if resources.runtime.engine.is_some() {
        let reason = "this machine runs containers with Docker or Podman, which need an --image";
        return Err(Failure::CannotStart(reason.to_owned()).into());
    }
    plan.files = pack::unpack(job, files, pack::FileAccess::Overlaid(plan.owner())).await?;
    plan.networking = if container.internet { plan.internet() } else { Networking::None };
    plan.memory_bytes = array.spec.memory_bytes;
    if let Some(gib) = array.spec.form.resources.get(DISK_GIB) {
        plan.disk_bytes = u64::from(*gib) << 30;
    }
    Ok((plan, fetched))
}

/// Applies the image's user, working directory and environment. This call blocks.
fn with_image(
    mut plan: ContainerPlan,
    job: &Job,
    image: &v1::Image,
    has_files: bool,
) -> Result<ContainerPlan, PrepareError> {
    if let Some(engine) = &plan.resources.runtime.engine {
        plan.engine_image = layers::load_into_engine(job, &plan.resources, engine, image)?;
    }
    let dirs = plan.layer_dirs();
    plan.user = LayerStack(&dirs).user(&image.user).map_err(PrepareError::Tasks)?;
    plan.set("HOME", &plan.user.home.clone());
    plan.env.extend(variables(&image.env));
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
            "/".clone_into(&mut plan.start_dir);
        }
    } else {
        plan.working_dir = format!("/{}", names.join("/"));
        plan.start_dir.clone_from(&plan.working_dir);
    }
    Ok(plan)
}

/// Adds the job's Python environment, building it if necessary, and its account's cache
/// directory.
pub(in crate::run::array::programs) async fn complete(
    mut plan: ContainerPlan,
    job: &Job,
    container: &v1::Container,
    caches: CacheSettings,
) -> Result<Arc<ContainerPlan>, PrepareError> {
    if let Some(wanted) = &container.environment {
        plan = environment::provide(job, plan, container.image.as_ref(), wanted).await?;
    }
    let before = plan.clone();
    let plan = blocking(move || with_cache(plan, &caches)).await;
    Ok(Arc::new(plan.map_err(|error| before.failure(&error))?))
}

/// Mounts the account's cache directory, emptying it first if it exceeds its quota. This call
/// blocks.
fn with_cache(mut plan: ContainerPlan, caches: &CacheSettings) -> io::Result<ContainerPlan> {
    // Use one cache per UID, because a user cannot write to directories that another user
    // created.
    let (name, target) = (format!("cache-{}", plan.user.uid), format!("{RESERVED_DIR}/cache"));
    let (dir, bytes) = (plan.tenant_dir()?.join(name), plan.resources.settings.cache_bytes_max);
    if disk_usage(&dir) > bytes {
        remove(&dir)?;
    }
    let complaint = format!("its cache has more than {} MiB and will be emptied", bytes >> 20);
    plan.share(&dir, &target, complaint)?;
    plan.set("MATRIXAI_CACHE", &target);
    let roots = caches.roots(&plan);
    for (name, library) in [("HF_HOME", "huggingface"), ("TORCH_HOME", "torch")] {
        // Keep the image's own setting, because the image may ship models there.
        if plan.variable(name).is_none()
            && let Some(location) = caches.location(library, &roots)
        {
            plan.set(name, &location);
        }
    }
    Ok(plan)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_cache_in_a_volume_at_their_usual_location() {
        let roots = ["/root/.cache".to_owned()];
        let (usual, shared) = ("/root/.cache/huggingface", "/.matrixai/cache/huggingface");
        for (mount_point, expected) in [
            ("/root/.cache/huggingface", usual),
            ("/root/.cache/huggingface/hub", usual),
            ("/root", usual),
            ("/root/.cache/torch", shared),
            ("/data", shared),
        ] {
            let mount_points = vec![(mount_point.to_owned(), true)];
            let caches = CacheSettings { mount_points, ..CacheSettings::default() };
            assert_eq!(caches.location("huggingface", &roots).as_deref(), Some(expected));
        }
        let mount_points = vec![("/root".to_owned(), false)];
        let caches = CacheSettings { mount_points, ..CacheSettings::default() };
        assert_eq!(caches.location("huggingface", &roots).as_deref(), Some(shared));
        let job_env = BTreeMap::from([("XDG_CACHE_HOME".to_owned(), "/data".to_owned())]);
        let caches = CacheSettings { job_env, ..CacheSettings::default() };
        assert_eq!(caches.location("torch", &roots), None);
    }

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
